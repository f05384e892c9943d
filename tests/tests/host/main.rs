//! Scenarios on one host.

mod apply;
mod attached;
mod attributes;
mod build_contexts;
mod build_trouble;
mod compose_compatibility;
mod contexts;
mod damage;
mod devices;
mod docker_build;
mod docker_command;
mod examples;
mod exec_attach_cp;
mod harness;
mod image_builds;
mod jobs;
mod lan;
mod lifecycle;
mod logs;
mod names;
mod objects;
mod ready;
mod refusal;
mod released;
mod stack_builds;
mod takeover;
