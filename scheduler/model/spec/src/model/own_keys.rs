//! What orch's own `x-` keys mean for a stack, a service or a volume, together with its other keys.
//!
//! The loader refuses a file with a mistake in them, and the API a stack, by [`StackSpec::check_own_keys`]. Only the state and the log of an
//! earlier version can have one. The methods without a `Result` then leave the invalid part out, as that version did.

use std::collections::BTreeSet;

use super::{HealthTest, NetworkMode, Protocol, PullPolicy, ServiceSpec, StackSpec, VolumeSpec};
use crate::extension::auto_update::{self, AutoUpdate};
use crate::extension::egress::{self, Destination};
use crate::extension::ingress::{self, MAX_PAGES_BYTES, MAX_ROUTES, Mistake, PAGE_KEY, Route, mistake};
use crate::extension::job::JobSettings;
use crate::extension::ready::{self, Ready};
use crate::extension::replicate::{self, Replication};
use crate::extension::schedule::{self, Overlap, Schedule};
use crate::extension::snapshot::{Policy, StoredPolicy};
use crate::extension::{lease, swarm};
use crate::syntax::value::Data;

impl StackSpec {
    /// Checks the values of orch's own keys in the stack, its services and its volumes.
    ///
    /// # Errors
    /// The first mistake, with the service or volume that has it.
    pub fn check_own_keys(&self) -> Result<(), String> {
        if let Some(mistake) = self.stored_policy().and_then(StoredPolicy::mistake) {
            return Err(mistake.to_owned());
        }
        for (name, service) in &self.services {
            service.check_own_keys().map_err(|why| format!("service {name}: {why}"))?;
        }
        for (key, volume) in &self.volumes {
            volume.check_own_keys().map_err(|why| format!("volume {key}: {why}"))?;
        }
        Ok(())
    }

    /// The stack's `x-snapshots`, if it has the key.
    pub fn stored_policy(&self) -> Option<&StoredPolicy> {
        self.extensions.own().snapshots.as_ref()
    }

    /// The stack's `x-snapshots`, or the defaults without the key.
    pub fn snapshot_policy(&self) -> Policy {
        self.stored_policy().map(|stored| Policy::clone(stored)).unwrap_or_default()
    }

    /// Whether the file has `x-snapshots`. The loader also makes that key for its list of excluded folders.
    pub fn sets_snapshots(&self) -> bool {
        let Some(stored) = self.stored_policy() else { return false };
        let only_exclusions = Policy { exclude: stored.exclude.clone(), ..Policy::default() };
        stored.exclude.is_empty() || **stored != only_exclusions
    }
}

impl VolumeSpec {
    fn check_own_keys(&self) -> Result<(), String> {
        let own = self.extensions.own();
        own.is_in_snapshots?;
        check_value(replicate::KEY, &own.replication)
    }

    /// Whether snapshots leave the volume out.
    pub fn is_excluded(&self) -> bool {
        self.extensions.own().is_in_snapshots == Ok(Some(false))
    }

    /// How the volume is replicated; `None` = it is not.
    pub fn replication(&self) -> Option<Replication> {
        *self.extensions.own().replication.as_ref().ok()?
    }
}

fn check_value<T>(key: &str, parsed: &Result<T, impl std::fmt::Display>) -> Result<(), String> {
    match parsed {
        Ok(_) => Ok(()),
        Err(why) => Err(format!("`{key}` is not valid: {why}")),
    }
}

impl ServiceSpec {
    /// Checks the values of orch's own keys in the service and its `deploy`, each alone. The planner checks them against the other keys.
    ///
    /// # Errors
    /// The first mistake.
    pub fn check_own_keys(&self) -> Result<(), String> {
        let own = self.extensions.own();
        for route in &own.routes {
            route.as_ref().map_err(Mistake::to_string)?;
        }
        own.auto_update.as_ref().map_err(|why| format!("`{}`: {why}", auto_update::KEY))?;
        own.idle_ms?;
        own.egress.as_ref().map_err(egress::Mistake::to_string)?;
        if let Some(mistake) = &own.job_mistake {
            return Err(mistake.clone());
        }
        check_value(ready::KEY, &own.ready)?;
        check_value(schedule::KEY, &own.schedule)?;
        check_value(lease::KEY, &self.deploy.extensions.own().lease)
    }

    /// The routes of the service.
    ///
    /// # Errors
    /// The first mistake.
    pub fn routes(&self) -> Result<Vec<Route>, Mistake> {
        self.each_route().collect()
    }

    pub(crate) fn each_route(&self) -> impl Iterator<Item = Result<Route, Mistake>> {
        let written = &self.extensions.own().routes;
        let ports = if written.is_empty() { BTreeSet::new() } else { self.tcp_ports() };
        let mut page_bytes = 0;
        written.iter().enumerate().map(move |(index, route)| {
            if index == MAX_ROUTES {
                return Err(mistake("", format!("a service has at most {MAX_ROUTES} routes")));
            }
            if !matches!(self.network_mode, NetworkMode::Stack | NetworkMode::Host) {
                return Err(mistake("", "of the values of `network_mode`, only `host` can have routes"));
            }
            if self.deploy.mode.is_job() {
                return Err(mistake("", "a job has no routes"));
            }

            let route = route.clone()?;
            if let Some(page) = &route.unavailable_page {
                page_bytes += page.len();
                if page_bytes > MAX_PAGES_BYTES {
                    let text = format!("the pages of a service have at most {} KiB together", MAX_PAGES_BYTES >> 10);
                    return Err(mistake(PAGE_KEY, text));
                }
            }
            route.with_default_port(&ports)
        })
    }

    /// Replaces the routes.
    pub fn set_routes(&mut self, routes: &[Route]) {
        self.extensions.insert(ingress::KEY.to_owned(), Data::List(routes.iter().map(Route::to_data).collect()));
    }

    /// Writes the ports of the routes of `present` into them, if a change of `ports` has left no single port for them to follow.
    pub fn keep_routed_ports(&mut self, present: &Self) {
        let has_lost_single_port = self.tcp_ports().len() != 1 && present.tcp_ports().len() == 1;
        let written = self.extensions.get(ingress::KEY);
        let has_same_routes = written.is_some() && written == present.extensions.get(ingress::KEY);
        if has_lost_single_port
            && has_same_routes
            && let Ok(routes) = present.routes()
        {
            self.set_routes(&routes);
        }
    }

    /// The TCP ports of the containers in `ports` and `expose`; of a range, the first and the last.
    pub fn tcp_ports(&self) -> BTreeSet<u16> {
        let published = self.ports.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.target);
        let exposed = self.expose.iter().filter(|port| port.protocol == Protocol::Tcp);
        published.chain(exposed.flat_map(|port| [port.start, port.end])).collect()
    }

    /// The keys of the secrets that orch uses for the service: those of its routes and of its automatic updates.
    pub fn unmounted_secrets(&self) -> Vec<String> {
        let mut keys = Vec::new();
        for route in self.each_route().flatten() {
            keys.extend(route.secrets().cloned());
        }
        if let Ok(Some(update)) = self.auto_update() {
            keys.extend(update.login);
        }
        keys
    }

    /// Whether the service mounts the secret with this key, or orch uses it for the service.
    pub fn uses_secret(&self, key: &str) -> bool {
        self.secrets.iter().any(|used| used.source == key) || self.unmounted_secrets().iter().any(|used| used == key)
    }

    /// The automatic updates of the service.
    ///
    /// # Errors
    /// The mistake in the key.
    pub fn auto_update(&self) -> Result<Option<AutoUpdate>, String> {
        let invalid = |why: &str| format!("`{}`: {why}", auto_update::KEY);
        let update = self.extensions.own().auto_update.clone().map_err(|why| invalid(&why))?;
        if update.is_some() {
            self.check_updatable().map_err(invalid)?;
        }
        Ok(update)
    }

    fn check_updatable(&self) -> Result<(), &'static str> {
        if self.build.is_some() {
            return Err("it cannot be combined with `build`");
        }
        if self.image.contains('@') {
            return Err("an image with a digest never changes");
        }
        if self.pull_policy == Some(PullPolicy::Never) {
            return Err("it cannot be combined with `pull_policy: never`");
        }
        if self.deploy.mode.is_job() {
            return Err("it is not for jobs");
        }
        let has_test =
            self.healthcheck.as_ref().is_some_and(|it| !matches!(it.test, HealthTest::Disabled | HealthTest::Inherit));
        let gets_requests = match self.routes() {
            Ok(routes) => routes.iter().any(|route| route.redirect.is_none()),
            // An invalid route has an error of its own.
            Err(_) => true,
        };
        if !has_test && self.ready().is_none() && !gets_requests {
            return Err(
                "the service needs a `healthcheck` with a `test`, `x-ready` or `x-ingress`, which tells a broken image",
            );
        }
        Ok(())
    }

    /// How long a container is unused before it sleeps, milliseconds; `None` = it never does.
    ///
    /// # Errors
    /// The mistake in the key.
    pub fn idle_ms(&self) -> Result<Option<u64>, &'static str> {
        let time = self.extensions.own().idle_ms;
        if time == Ok(None) {
            return Ok(None);
        }
        if self.deploy.mode.is_job() {
            return Err("`x-idle` is not for jobs");
        }
        if self.network_mode != NetworkMode::Stack {
            return Err("`x-idle` cannot be combined with `network_mode`");
        }
        time
    }

    /// Whether the service has `x-egress`, whatever its value.
    #[must_use]
    pub fn limits_egress(&self) -> bool {
        self.extensions.contains_key(egress::KEY)
    }

    /// The list of `x-egress` as the value of [`egress::LABEL`].
    pub fn egress_label(&self) -> Option<String> {
        let Data::List(entries) = self.extensions.get(egress::KEY)? else { return None };
        Some(entries.iter().filter_map(Data::as_text).collect::<Vec<_>>().join(" "))
    }

    /// Makes [`egress::LABEL`] the list of `x-egress`.
    pub fn take_egress_label(&mut self) {
        if let Some(text) = self.labels.remove(egress::LABEL) {
            let entries = text.split_whitespace().map(|entry| Data::Text(entry.to_owned()));
            self.extensions.insert(egress::KEY.to_owned(), Data::List(entries.collect()));
        }
    }

    /// The destinations of `x-egress`; `None` = the service may connect to everything.
    ///
    /// # Errors
    /// Why the list cannot be enforced. The loader refuses such a file, but options of `run` and clients of the API do not pass it.
    pub fn egress(&self) -> Result<Option<Vec<Destination>>, String> {
        let list = &self.extensions.own().egress;
        let is_list = matches!(list, Ok(Some(_)) | Err(egress::Mistake::Entry(_)));
        if is_list && let Some(other) = self.key_that_evades_egress() {
            return Err(format!("`{}` cannot be combined with `{other}`", egress::KEY));
        }
        list.clone().map_err(|why| why.to_string())
    }

    fn key_that_evades_egress(&self) -> Option<&'static str> {
        let mut hooks = self.pre_start.iter().chain(&self.post_start).chain(&self.pre_stop);
        if self.privileged || hooks.any(|hook| hook.privileged) {
            Some("privileged")
        } else if self.network_mode != NetworkMode::Stack {
            Some("network_mode")
        } else if !self.dns.is_empty() || self.values_of_steps().any(|step| !step.dns.is_empty()) {
            Some("dns")
        } else if self.use_api_socket {
            Some("use_api_socket")
        } else {
            None
        }
    }

    /// The readiness condition of the service, if its file has one.
    #[must_use]
    pub fn ready(&self) -> Option<Ready> {
        let written = self.extensions.own().ready.as_ref().ok()?.clone()?;
        let published = self.ports.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.target);
        let exposed = self.expose.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.start);
        let mut ports: Vec<u16> = published.chain(exposed).collect();
        ports.dedup();
        Some(written.with_default_ports(&ports))
    }

    /// The settings of the service's job.
    #[must_use]
    pub fn job_settings(&self) -> JobSettings {
        self.extensions.own().job
    }

    /// Whether the service is a job that runs at scheduled times only, whichever time zones this version knows.
    #[must_use]
    pub fn is_scheduled(&self) -> bool {
        self.deploy.mode.is_job() && self.extensions.contains_key(schedule::KEY)
    }

    /// Whether the job has times at which it starts by itself. A top-level job may have none.
    #[must_use]
    pub fn has_schedule(&self) -> bool {
        let has_times = |times: &Data| !matches!(times, Data::List(list) if list.is_empty());
        self.is_scheduled() && self.triggers().is_none_or(|triggers| triggers.get("schedule").is_some_and(has_times))
    }

    /// Whether the service comes from the top-level `jobs`.
    #[must_use]
    pub fn has_triggers(&self) -> bool {
        self.triggers().is_some()
    }

    /// Whether the job has `triggers.manual: false`, so that only its schedule starts it.
    #[must_use]
    pub fn forbids_manual_runs(&self) -> bool {
        self.triggers().and_then(|triggers| triggers.get("manual")) == Some(&Data::Bool(false))
    }

    fn triggers(&self) -> Option<&Data> {
        self.extensions.get(schedule::KEY)?.get(schedule::TRIGGERS)
    }

    /// What happens when a run of the job begins while an earlier one is in progress.
    #[must_use]
    pub fn overlap(&self) -> Overlap {
        self.extensions.own().overlap
    }

    /// The schedule of the service's job; `None` = it has none.
    #[must_use]
    pub fn schedule(&self) -> Option<Schedule> {
        match &self.extensions.own().schedule {
            Ok(Some(schedule)) if self.deploy.mode.is_job() => Some(Schedule::clone(schedule)),
            _ => None,
        }
    }

    /// How long a task of the service runs on a node without contact to the managers, milliseconds; `None` = it is not stopped.
    #[must_use]
    pub fn lease_ms(&self) -> Option<u64> {
        let time = self.deploy.extensions.own().lease.ok()??;
        u64::try_from(time.as_millis()).ok()
    }

    /// Removes what describes the service, and not its containers.
    pub fn drop_service_labels(&mut self) {
        self.deploy.labels.clear();
        self.extensions.remove(swarm::KEY);
    }
}
