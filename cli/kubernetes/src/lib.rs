//! A stack as manifests of Kubernetes or as a Helm chart, with every loss named. Pure.
//!
//! [`export`] translates a loaded stack. Each setting is carried out, or refused with an error, or named in a warning. The types of
//! the model are taken apart without `..`, so a new key does not compile until it is judged; `service` is the place to start.
//!
//! Nothing here reads a disk or asks an agent: the caller passes the settings of images and a [`Project`].

#![forbid(unsafe_code)]

mod chart;
mod dependency;
mod draft;
mod extension;
mod file_object;
mod image;
mod ingress;
mod input;
mod mount;
mod name;
mod naming;
mod network;
mod placement;
mod pod;
mod port;
mod probe;
mod process;
mod pull_secret;
mod resource;
mod security;
mod service;
mod stack;
mod value;
mod volume;
mod workload;
mod yaml;

use std::collections::BTreeMap;

use orch_spec::diagnostic::Diagnostic;

pub use extension::JUDGED_EXTENSIONS;
pub use image::{ImageSettings, images_to_inspect};
pub use input::{Input, Project};

use draft::Draft;
use pod::Pod;
use stack::Stack;
use value::Object;

/// The result of an export.
#[derive(Debug)]
pub struct Export {
    /// The objects; `None` when there is an error among the problems.
    pub objects: Option<Objects>,
    /// Errors and warnings, in the order of files and lines. Each has a place.
    pub problems: Vec<Diagnostic>,
}

/// The objects of a stack, in the order in which they are applied.
#[derive(Debug)]
pub struct Objects {
    stack: String,
    list: Vec<Object>,
}

impl Objects {
    /// The objects as YAML documents, without the Secrets whose content is not known.
    pub fn manifests(&self) -> String {
        let complete = self.list.iter().filter(|object| object.is_complete());
        complete.map(|object| format!("---\n{}", yaml::document(&object.value, yaml::Form::Plain))).collect()
    }

    /// The files of a chart, by their paths in its folder. With its own values, it renders to [`Self::manifests`].
    pub fn chart(&self) -> BTreeMap<String, String> {
        chart::files(&self.stack, &self.list)
    }
}

/// Translates a stack. Never fails as such: what is wrong is among the problems of the result.
pub fn export(input: &Input<'_>) -> Export {
    let mut draft = Draft::new(&input.spec.name);
    let stack = Stack::new(input, &mut draft);
    extension::of_stack(&stack, &mut draft);
    naming::reserve(&stack, &mut draft);
    network::judge(&stack, &mut draft);
    file_object::reserve(&stack, &mut draft);
    volume::reserve(&stack, &mut draft);
    let mut pods: Vec<Pod<'_>> = stack.groups.iter().map(|group| Pod::new(&stack, group)).collect();
    for pod in &mut pods {
        for service in &pod.group.members {
            service::add(service, pod, &mut draft);
        }
        naming::provide_resolver(pod, &mut draft);
        port::services(pod, &mut draft);
        network::policy(pod, &mut draft);
    }
    naming::judge_adapted(&stack, &pods, &mut draft);
    pull_secret::warn(&stack, &mut draft);
    placement::keep_with_volumes(&mut pods, &mut draft);
    for pod in pods {
        workload::add(pod, &mut draft);
    }
    let (list, problems) = draft.finish();
    let objects = Objects { stack: name::label(&input.spec.name), list };
    Export { objects: if problems.iter().any(Diagnostic::is_error) { None } else { Some(objects) }, problems }
}
