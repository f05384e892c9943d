//! Finds out whether the last word of an unfinished command line is a service.

use clap::{ArgMatches, FromArgMatches};

use crate::args::Global;

/// Takes the place of the last word. No command line can contain it.
const CURSOR: &str = "\0";
/// The arguments that are services.
const SERVICES: [&str; 6] = ["service", "services", "job", "attach", "no_attach", "exit_code_from"];

/// A place for a service in a command line.
pub struct Place {
    /// The options that select the stack.
    pub global: Global,
    /// The command looks in all stacks, so a name without its stack could mean the service of another one.
    pub needs_stack: bool,
}

/// The place of the last of these words, if it is a service.
pub fn at_service(words: &[String]) -> Option<Place> {
    let (_, before) = words.split_last().filter(|(last, _)| !last.starts_with('-'))?;
    if before.last().is_some_and(|word| word.ends_with(['>', '<'])) {
        return None;
    }
    let line = before.iter().map(String::as_str).chain([CURSOR]);
    let matches = super::command().ignore_errors(true).try_get_matches_from(line).ok()?;
    let (name, own) = super::innermost(&matches);
    let place = |id: &str| position(own, id);
    let is_service = SERVICES.iter().any(|id| place(id).is_some()) || name == "run" && place("words") == Some(0);
    let mut global =
        Global::from_arg_matches(&matches).ok().filter(|_| is_service && !name.starts_with("container"))?;
    super::add_stack_options(&mut global, &matches);
    Some(Place { global, needs_stack: name.starts_with("service ") || name.starts_with("job ") })
}

fn position(matches: &ArgMatches, id: &str) -> Option<usize> {
    matches.try_get_raw(id).ok()??.position(|value| value == CURSOR)
}

#[cfg(test)]
mod tests {
    fn files(line: &str) -> Option<Vec<String>> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        super::at_service(&words).map(|place| place.global.files)
    }

    #[test]
    fn services_are_offered_where_a_command_takes_one() {
        for line in [
            "logs ",
            "logs -f web w",
            "exec -u root ",
            "run --rm ",
            "why ",
            "up --attach ",
            "service logs ",
            "port ",
            "job run ",
        ] {
            assert_eq!(files(&format!("orch {line}")), Some(vec![]), "{line}");
        }
        for line in [
            "",
            "lo",
            "logs -",
            "logs --tail ",
            "exec web ",
            "run web ",
            "up -f ",
            "image rm ",
            "container run -a ",
            "config ",
            "logs web > ",
        ] {
            assert_eq!(files(&format!("orch {line}")), None, "{line}");
        }
    }

    #[test]
    fn stack_files_of_the_line_are_used() {
        assert_eq!(files("orch -f a.yaml up --file=b.yaml ").unwrap(), ["a.yaml", "b.yaml"]);
    }
}
