//! Commands of buildx and of contexts that scripts run before they build. orch has one builder, and the link one context, so the answers
//! are fixed.

use orch_console::exit::Exit;
use orch_console::printer;
use orch_notice as notice;
use serde_json::{Value, json};

/// The version of buildx whose options `build` takes.
pub(super) const BUILDX_VERSION: &str = "0.29.1";

/// Prints the answer and returns the exit status. `None` = this is not one of those commands.
pub(super) fn answer(words: &[String]) -> Option<Exit> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let format = option_value(&words, "--format").or(option_value(&words, "-f"));
    let platform = orch_oci::Platform::host().to_string();
    let endpoint = format!("unix://{}/docker.sock", orch_launch::folders::run_dir().unwrap_or_default().display());
    let context = json!({
        "Name": "default", "Current": true, "Description": "orch", "DockerEndpoint": endpoint,
        "Endpoints": { "docker": { "Host": endpoint, "SkipTLSVerify": false } },
    });

    match words[..] {
        ["buildx" | "builder", "version", ..] => {
            printer::line(&format!("github.com/docker/buildx v{BUILDX_VERSION} orch-{}", env!("CARGO_PKG_VERSION")));
        }
        ["buildx" | "builder"] | ["buildx" | "builder", "--help" | "-h"] => {
            printer::line(
                "Usage:  docker buildx COMMAND\n\nCommands: build, prune, version, ls, inspect, create, use, stop, rm",
            );
        }
        ["buildx" | "builder", "ls", ..] => {
            return Some(print(
                format,
                json!({ "Name": "default", "Current": true, "Driver": "docker", "Status": "running", "Platforms": platform }),
                printer::table(
                    &["NAME/NODE", "DRIVER/ENDPOINT", "STATUS", "PLATFORMS"],
                    &single_row(["default*", "docker", "running", &platform]),
                ),
            ));
        }
        ["buildx" | "builder", "inspect", ..] => {
            printer::line(&format!(
                "Name:   default\nDriver: docker\n\nNodes:\nName:      default\nStatus:    running\nPlatforms: {platform}"
            ));
        }
        ["buildx" | "builder", verb @ ("create" | "use" | "stop" | "rm"), ..] => {
            printer::say(notice::buildx_without_effect(&verb));
            if verb == "create" {
                printer::line(option_value(&words, "--name").unwrap_or("default"));
            }
        }
        ["context", "show"] | ["context", "use", "default"] | ["context", "ls" | "list", "-q" | "--quiet"] => {
            printer::line("default")
        }
        ["context", "ls" | "list", ..] => {
            return Some(print(
                format,
                context,
                printer::table(
                    &["NAME", "DESCRIPTION", "DOCKER ENDPOINT", "ERROR"],
                    &single_row(["default *", "orch", &endpoint, ""]),
                ),
            ));
        }
        ["context", "inspect", ref rest @ ..]
            if rest.iter().all(|word| word.starts_with('-') || *word == "default" || Some(*word) == format) =>
        {
            return Some(print(format, context.clone(), format!("{:#}\n", json!([context]))));
        }
        _ => return None,
    }
    Some(Exit::Done)
}

/// The value of an option, written as `NAME VALUE` or as `NAME=VALUE`.
fn option_value<'w>(words: &[&'w str], name: &str) -> Option<&'w str> {
    if let Some(pair) = words.windows(2).find(|pair| pair[0] == name) {
        return Some(pair[1]);
    }
    words.iter().copied().find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
}

/// Prints `object` in the format that was asked for, or else the text `plain`.
fn print(format: Option<&str>, object: Value, plain: String) -> Exit {
    let printed = match format {
        None => {
            printer::out(&plain);
            Ok(())
        }
        Some("json") => printer::json(&object),
        Some(template) => printer::details(Some(template), &[object]),
    };
    match printed {
        Ok(()) => Exit::Done,
        Err(error) => super::report(&error),
    }
}

fn single_row(cells: [&str; 4]) -> [Vec<String>; 1] {
    [cells.map(str::to_owned).to_vec()]
}
