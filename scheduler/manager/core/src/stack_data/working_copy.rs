//! Services whose code is mounted from the project. No release has that code, so no rollback brings it back.

use std::path::Path;

use orch_spec::model::MountSource;

use super::folder_survey::project_of;
use crate::state::State;

impl State {
    /// Whether a service mounts the folder of its stack file, or its build context.
    pub fn is_working_copy(&self, stack: &str, service: &str) -> bool {
        let Some(stack) = self.stacks.get(stack) else { return false };
        let Some(record) = stack.services.get(service) else { return false };
        let spec = &self.revision(record.revision).spec;

        let project = Some(Path::new(project_of(&stack.files)));
        let build = spec.build_spec();
        let context = build.as_ref().map(|build| Path::new(&build.context));

        spec.volumes.iter().any(|mount| match &mount.source {
            MountSource::Bind { path, .. } => [project, context].contains(&Some(Path::new(path))),
            _ => false,
        })
    }
}
