//! Finds the inputs that a Dockerfile needs from the client: logins for its images, secrets, SSH agents, and files.

use std::collections::{BTreeMap, BTreeSet};

use orch_api::build::BuildRequest;
use orch_dockerfile::evaluate::{BaseImage, Evaluation, NamedContext, Request, evaluate};
use orch_dockerfile::parse::parse;
use orch_dockerfile::plan::{Action, CopySource, MountKind, Plan, Source, Step};

/// The inputs that a build needs from its client.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Needs {
    pub(super) images: BTreeSet<String>,
    pub(super) secrets: BTreeSet<String>,
    pub(super) ssh: BTreeSet<String>,
    pub(super) files: Files,
}

/// The files of the build context that are used, if the base images have no `ONBUILD` that uses more.
#[derive(Debug, Default, PartialEq)]
pub(super) enum Files {
    #[default]
    All,
    /// These paths and patterns.
    Some(BTreeSet<String>),
}

/// Reads a Dockerfile. One with mistakes needs nothing: the agent reports them.
pub(super) fn needs(build: &BuildRequest, contexts: BTreeMap<String, NamedContext>) -> Needs {
    let request = Request {
        target: build.target.clone(),
        args: build.args.clone(),
        contexts,
        entitlements: build.entitlements.iter().cloned().collect(),
        ..Request::default()
    };
    let mut needs = Needs::default();
    let Ok(dockerfile) = parse(build.dockerfile.as_bytes()) else {
        return Needs { files: Files::Some(BTreeSet::new()), ..needs };
    };
    // The settings of base images do not matter here.
    let mut images = BTreeMap::new();
    loop {
        match evaluate(&dockerfile, &request, &images) {
            Ok(Evaluation::NeedsImages(more)) => {
                needs.images.extend(more.iter().map(|image| image.reference.clone()));
                images.extend(more.into_iter().map(|image| (image, BaseImage::default())));
            }
            Ok(Evaluation::Plan { plan, .. }) => {
                needs.add_plan(&plan);
                return needs;
            }
            Err(_) => return needs,
        }
    }
}

impl Needs {
    fn add_plan(&mut self, plan: &Plan) {
        let mut paths = Some(BTreeSet::new());
        for step in plan.stages.iter().flat_map(|stage| &stage.steps) {
            for path in context_paths(step) {
                let path = path.replace("/./", "/");
                // Variables may be those of a base image.
                let is_known = !path.is_empty() && path != "." && !step.text.contains('$');
                paths = paths.filter(|_| is_known);
                paths.as_mut().map(|paths| paths.insert(path));
            }
            let Some(Action::Run(run)) = &step.action else { continue };
            for mount in &run.mounts {
                match &mount.kind {
                    MountKind::Secret { id, .. } => drop(self.secrets.insert(id.clone())),
                    MountKind::Ssh { id, .. } => drop(self.ssh.insert(id.clone())),
                    _ => {}
                }
            }
        }
        self.files = paths.map_or(Files::All, Files::Some);
    }
}

/// The paths of the build context that a step reads.
fn context_paths(step: &Step) -> Vec<&str> {
    match &step.action {
        Some(Action::Copy(copy)) if copy.from == Source::Context => {
            let paths = copy.sources.iter().filter_map(|source| match source {
                CopySource::Path(path) => Some(path.as_str()),
                _ => None,
            });
            paths.collect()
        }
        Some(Action::Run(run)) => {
            let mounts = run.mounts.iter().filter_map(|mount| match &mount.kind {
                MountKind::Bind { from: Source::Context, path, .. }
                | MountKind::Cache { from: Some((Source::Context, path)), .. } => Some(path.as_str()),
                _ => None,
            });
            mounts.collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(dockerfile: &str) -> Needs {
        needs(&BuildRequest { dockerfile: dockerfile.into(), ..BuildRequest::default() }, BTreeMap::new())
    }

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn mounts_and_images_of_the_target_are_needed() {
        let dockerfile = "ARG V=1\nFROM a:$V AS one\nRUN --mount=type=secret,id=s --mount=type=ssh x\n\
            FROM unused\nRUN --mount=type=secret,id=unused x\nFROM b\nCOPY --from=one /x /x\n";
        let expected = Needs {
            images: set(&["a:1", "b"]),
            secrets: set(&["s"]),
            ssh: set(&["default"]),
            files: Files::Some(set(&[])),
        };
        assert_eq!(parse(dockerfile), expected);
    }

    #[test]
    fn only_used_files_of_the_context_are_needed() {
        let files = |steps: &str| parse(&format!("FROM a\n{steps}\n")).files;
        assert_eq!(files("COPY a /b/*.c /x/"), Files::Some(set(&["a", "b/*.c"])));
        assert_eq!(files("RUN --mount=type=bind,source=src,target=/src make"), Files::Some(set(&["src"])));
        assert_eq!(files("COPY <<E /x\ntext\nE"), Files::Some(set(&[])));
        for all in ["COPY . /x", "COPY / /x", "COPY a $FROM_THE_IMAGE /x/", "RUN --mount=target=/src make"] {
            assert_eq!(files(all), Files::All, "{all}");
        }
        for wrong in ["COPPY a b", "FROM a\nCOPY"] {
            assert_eq!(parse(wrong).files, Files::Some(set(&[])), "{wrong}");
        }
    }
}
