//! `x-auto-update`: the cluster asks what the tag of a service's image means, and rolls out a new image.

use std::collections::BTreeMap;

use crate::code;
use crate::model::{Data, HealthTest, PullPolicy, ServiceSpec, StackSpec};
use crate::node::Node;
use crate::problem::{Problem, Report};
use crate::schedule::Schedule;
use crate::snapshot::{When, milliseconds};

/// The key of a service.
pub const KEY: &str = crate::model::LIVE_KEYS[2];
const MIN_INTERVAL_MS: u64 = 1_000;
/// Checks by a cron expression are spread over this time.
const CRON_JITTER_MS: u64 = 10_000;
const FORMS: &str = "write a time from `1s`, `{every: 15m, login: SECRET}` or `{cron: \"0 4 * * *\", time_zone: NAME}`";

/// The value of the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AutoUpdate {
    when: When,
    /// The key of a secret with a `config.json`.
    pub login: Option<String>,
}

impl AutoUpdate {
    fn parse(value: &Data) -> Result<Self, String> {
        let mut keys = match value {
            Data::Map(map) => map.clone(),
            time => BTreeMap::from([("every".to_owned(), time.clone())]),
        };
        if let Some(key) = keys.keys().find(|key| !["every", "cron", "time_zone", "login"].contains(&key.as_str())) {
            return Err(format!("unknown key `{key}`; {FORMS}"));
        }
        let login = match keys.remove("login") {
            None => None,
            Some(Data::Text(secret)) => Some(secret),
            Some(_) => return Err("`login` names a secret".to_owned()),
        };
        let when = match keys.remove("every") {
            Some(time) => {
                When::Every(milliseconds(&time).filter(|ms| *ms >= MIN_INTERVAL_MS && keys.is_empty()).ok_or(FORMS)?)
            }
            None if keys.contains_key("cron") => When::At(Box::new(Schedule::parse(&Data::Map(keys))?)),
            None => return Err(FORMS.to_owned()),
        };
        Ok(Self { when, login })
    }

    /// The first check after a time, in milliseconds since the epoch. It depends on no start, so a restart postpones none.
    /// `jitter`: any number that stays the same.
    pub fn next(&self, after: u64, jitter: u64) -> Option<u64> {
        match &self.when {
            When::Every(interval) => after.checked_add(interval - (after + jitter % interval) % interval),
            When::At(schedule) => {
                let delay = jitter % CRON_JITTER_MS;
                Some(schedule.next(after.saturating_sub(delay))? + delay)
            }
        }
    }
}

impl ServiceSpec {
    /// Its automatic updates.
    ///
    /// # Errors
    /// The mistake in the key.
    pub fn auto_update(&self) -> Result<Option<AutoUpdate>, String> {
        let is_on = |value: &&Data| **value != Data::Bool(false) && **value != Data::Text("false".to_owned());
        let Some(value) = self.extensions.get(KEY).filter(is_on) else { return Ok(None) };
        // An invalid route has an error of its own.
        let is_checked =
            self.healthcheck.as_ref().is_some_and(|it| !matches!(it.test, HealthTest::Disabled | HealthTest::Inherit))
                || self.ready().is_some()
                || self.routes().map_or(true, |all| all.iter().any(|it| it.redirect.is_none()));
        let conflicts = [
            (self.build.is_some(), "it cannot be combined with `build`"),
            (self.image.contains('@'), "an image with a digest never changes"),
            (self.pull_policy == Some(PullPolicy::Never), "it cannot be combined with `pull_policy: never`"),
            (self.deploy.mode.is_job(), "it is not for jobs"),
            (
                !is_checked,
                "the service needs a `healthcheck` with a `test`, `x-ready` or `x-ingress`, which tells a broken image",
            ),
        ];
        let conflict = conflicts.into_iter().find_map(|(holds, why)| holds.then(|| why.to_owned()));
        AutoUpdate::parse(value)
            .and_then(|it| conflict.map_or(Ok(Some(it)), Err))
            .map_err(|why| format!("`{KEY}`: {why}"))
    }
}

/// Reports the mistakes in the key of all services.
pub(crate) fn check(report: &mut Report, tree: &Node, spec: &StackSpec) {
    for (name, service) in &spec.services {
        let Some(node) = tree.get("services").and_then(|it| it.get(name)?.get(KEY)) else { continue };
        let text = match service.auto_update() {
            Err(why) => why,
            Ok(Some(AutoUpdate { login: Some(key), .. })) if !spec.secrets.contains_key(&key) => {
                format!("`{KEY}`: the file defines no secret `{key}`")
            }
            Ok(_) => continue,
        };
        report.add(Problem::error(code::BAD_VALUE, format!("service `{name}`: {text}")).at(node.span, ""));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_come_at_fixed_times_with_their_jitter() {
        let with = |key: &str, text: &str| {
            AutoUpdate::parse(&Data::Map([(key.into(), Data::Text(text.into()))].into())).unwrap()
        };
        assert_eq!([0, 9_992, 9_993].map(|now| with("every", "10s").next(now, 7).unwrap()), [9_993, 9_993, 19_993]);
        assert_eq!(
            [0, 60_006, 60_007].map(|now| with("cron", "* * * * *").next(now, 7).unwrap()),
            [60_007, 60_007, 120_007]
        );
    }
}
