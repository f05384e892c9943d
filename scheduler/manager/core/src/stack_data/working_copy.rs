//! Services whose code is mounted from the project. No release has that code, so no rollback brings it back.

use std::path::Path;

use orch_spec::model::MountSource;

use super::folder_survey::project_of;
use crate::state::State;

impl State {
    /// Whether a service mounts the folder of its stack file, or code from its build context. Configuration is mostly read-only, and data
    /// is written.
    pub fn is_working_copy(&self, stack: &str, service: &str) -> bool {
        let Some(stack) = self.stacks.get(stack) else { return false };
        let Some(record) = stack.services.get(service) else { return false };
        let spec = &self.revision(record.revision).spec;

        let project = Some(Path::new(project_of(&stack.files)));
        let build = spec.build_spec();
        let context = build.as_ref().map(|build| Path::new(&build.context));

        spec.volumes.iter().any(|mount| match &mount.source {
            MountSource::Bind { path, .. } if [project, context].contains(&Some(Path::new(path))) => true,
            MountSource::Bind { path, .. } if context.is_some_and(|context| Path::new(path).starts_with(context)) => {
                !mount.read_only && !self.is_data_folder(&stack.name, path)
            }
            _ => false,
        })
    }
}
