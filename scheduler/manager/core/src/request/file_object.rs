//! Secrets and configs created by users: their creation, change and removal.
//!
//! A change creates a new version. In the same entry, all users that lack the content get it. The tasks of services are replaced as by
//! an `up` with a changed file.

use std::sync::Arc;

use orch_notice::{self as notice, Notice};
use orch_spec::model::ContentBytes;

use super::legacy;
use crate::admission::admit::admit;
use crate::admission::origin::Origin;
use crate::answer::Changes;
use crate::error::{Clash, Missing, Refusal, SpecFault, Unmet};
use crate::log::command::{ChangeObject, Command, LabelObject, NewObject};
use crate::moment::Moment;
use crate::plan::{self, ObjectUser, StackPart, is_name};
use crate::state::identity::sha256_hex;
use crate::state::{FileObject, ObjectKind, ServiceRef, State};

fn check(kind: ObjectKind, name: &str, content: &ContentBytes) -> Result<(), Refusal> {
    let word = kind.as_str();
    if !is_name(name) {
        return Err(SpecFault::Name { kind: word, name: name.to_owned() }.into());
    }
    let size = content.0.len();
    let limit = kind.limit();
    if size == 0 {
        return Err(SpecFault::Options(format!("{word} {name} is empty")).into());
    }
    if size > limit {
        let text = format!("{word} {name} has {size} bytes; the limit is {limit}");
        return Err(SpecFault::Options(text).into());
    }
    Ok(())
}

impl State {
    pub(crate) fn create_object(&mut self, moment: Moment, request: &NewObject) -> Result<(), Refusal> {
        let NewObject { kind, name, content, labels } = request;
        check(*kind, name, content)?;
        if self.objects(*kind).contains_key(name) {
            return Err(Clash::Exists { kind: kind.as_str(), name: name.clone() }.into());
        }

        let object = FileObject {
            name: name.clone(),
            version: 1,
            digest: sha256_hex(&content.0),
            content: Arc::clone(content),
            labels: labels.clone(),
            created_at: moment.now_ms,
            updated_at: moment.now_ms,
        };
        self.objects_mut(*kind).insert(name.clone(), object);
        self.event(moment, kind.as_str(), "create", name, name, "", &[]);
        Ok(())
    }

    /// Changes an object and brings its users up to date. Returns warnings.
    pub(crate) fn change_object(
        &mut self,
        moment: Moment,
        command: &Command,
        request: &ChangeObject,
        changes: &mut Changes,
    ) -> Result<Vec<Notice>, Refusal> {
        let ChangeObject { kind, name, content } = request;
        check(*kind, name, content)?;
        let word = kind.as_str();
        let digest = sha256_hex(&content.0);
        let Some(object) = self.objects_mut(*kind).get_mut(name) else {
            return Err(Missing::Object { kind: word, name: name.clone() }.into());
        };

        let is_new = object.digest != digest;
        if is_new {
            object.content = Arc::clone(content);
            object.digest = digest;
            object.version += 1;
            object.updated_at = moment.now_ms;
            let version = object.version.to_string();
            self.event(moment, word, "update", name, name, "", &[("version", version)]);
        }

        if legacy::objects_know_only_services(self) {
            return Ok(legacy::renew_services(self, moment, command, request, is_new, changes));
        }

        let mut warnings = Vec::new();
        for ObjectUser { stack, part, is_outdated } in self.object_users(*kind, name) {
            match part {
                StackPart::Service(service) if is_outdated => {
                    let service = ServiceRef { stack: &stack, name: &service };
                    warnings.extend(self.renew_service(moment, command, service, request, changes));
                }
                StackPart::Backups if is_outdated => {
                    if let Some(record) = self.stacks.get_mut(&stack) {
                        record.data.set_external_secret(name, content);
                        changes.stacks.insert(stack);
                    }
                }
                StackPart::Down if *kind == ObjectKind::Secret => {
                    if let Some(releases) = self.releases.get_mut(&stack) {
                        releases.data.set_external_secret(name, content);
                    }
                }
                StackPart::Service(_) | StackPart::Run(_) | StackPart::Backups | StackPart::Down => {}
            }
        }
        Ok(warnings)
    }

    /// Gives a service the present content of an object. Returns warnings.
    pub(super) fn renew_service(
        &mut self,
        moment: Moment,
        command: &Command,
        service: ServiceRef<'_>,
        request: &ChangeObject,
        changes: &mut Changes,
    ) -> Vec<Notice> {
        let ServiceRef { stack, name } = service;
        let planned = plan::plan_files(self, ServiceRef { stack, name }, (request.kind, &request.name), moment);
        match planned.and_then(|planned| admit(self, Origin::NewContent, None, &mut changes.verdicts, planned)) {
            Ok((admitted, answer)) => {
                self.execute(moment, command, admitted, changes);
                answer.warnings
            }
            // Stacks that are being removed do not need the new version.
            Err(Refusal::Busy { .. }) => Vec::new(),
            Err(refusal) => vec![notice::content_not_renewed(&stack, &name, &refusal)],
        }
    }

    pub(crate) fn label_object(&mut self, moment: Moment, request: &LabelObject) -> Result<(), Refusal> {
        let LabelObject { kind, name, labels, version } = request;
        let word = kind.as_str();
        let Some(object) = self.objects_mut(*kind).get_mut(name) else {
            return Err(Missing::Object { kind: word, name: name.clone() }.into());
        };
        if object.version != *version {
            return Err(Unmet::OtherVersion(format!("{word} {name}")).into());
        }

        if object.labels != *labels {
            object.labels.clone_from(labels);
            object.version = version + 1;
            object.updated_at = moment.now_ms;
            self.event(moment, word, "update", name, name, "", &[("version", (version + 1).to_string())]);
        }
        Ok(())
    }

    pub(crate) fn remove_object(&mut self, moment: Moment, kind: ObjectKind, name: &str) -> Result<(), Refusal> {
        let word = kind.as_str();
        if !self.objects(kind).contains_key(name) {
            return Err(Missing::Object { kind: word, name: name.to_owned() }.into());
        }

        let mut users = Vec::new();
        for ObjectUser { stack, part, .. } in self.object_users(kind, name) {
            match part {
                StackPart::Service(service) | StackPart::Run(service) => {
                    let labels = &self.revision(self.stacks[&stack].services[&service].revision).spec.labels;
                    users.push(format!("service {}", orch_spec::swarm::service_name(&stack, &service, labels)));
                }
                StackPart::Backups => {
                    if legacy::objects_know_only_services(self) {
                        continue;
                    }
                    users.push(format!("`x-snapshots` of stack {stack}"));
                }
                // Users of Swarm replace a secret by removing its stack and the secret, and creating both again.
                StackPart::Down => {}
            }
        }
        if !users.is_empty() {
            return Err(Refusal::InUse { kind: word, name: name.to_owned(), users });
        }

        self.objects_mut(kind).remove(name);
        self.event(moment, word, "remove", name, name, "", &[]);
        Ok(())
    }
}
