//! Repositories in real folders and on a real S3 server, with restic as the judge.

mod creation;
mod damage;
mod files;
mod folder;
mod kill;
mod locks;
mod proxy;
mod removal;
mod restic;
mod s3;
mod site;
