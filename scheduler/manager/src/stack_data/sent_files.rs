//! The files that a client has sent for a stack, in its backups. No registry has their images, so a new host needs the backup for them.

use std::collections::BTreeSet;

use orch_api::error::ErrorDetail;
use orch_api::snapshot::step::{RepositoryAction, RepositoryAnswer, RepositoryJob, SentImage, Step};
use orch_core::StackSnapshot;
use orch_notice::{self as notice, Notice};
use orch_spec::sent_files;

use super::backup::Repository;

/// A backup is foreign input, and must not bring files under the name of another stack.
fn own_images(snapshot: &StackSnapshot) -> BTreeSet<&String> {
    let stacks = [snapshot.stack.clone(), snapshot.taker()];
    snapshot.content.sent_files().filter(|name| !sent_files::is_foreign(name, &stacks)).collect()
}

impl Repository<'_> {
    async fn with_images(
        &self,
        action: RepositoryAction,
        images: Vec<SentImage>,
    ) -> Result<RepositoryAnswer, ErrorDetail> {
        let job = RepositoryJob::new(self.access.clone(), self.id.clone(), action);
        self.data.step(self.job, self.data.own_node(), &Step::SentFiles { job: Box::new(job), images }).await
    }

    /// The sent files of a snapshot that this node has or could fetch. Also returns a warning for each other image.
    pub(super) async fn gather_sent_files(
        &self,
        snapshot: &StackSnapshot,
    ) -> Result<(Vec<SentImage>, Vec<Notice>), ErrorDetail> {
        let mut gathered = Vec::new();
        let mut warnings = Vec::new();
        let names = own_images(snapshot);
        let known = if names.is_empty() { Vec::new() } else { self.data.images().await? };

        for name in names {
            if let Some(image) = known.iter().find(|image| image.references.contains(name))
                && self
                    .data
                    .step(self.job, self.data.own_node(), &Step::FetchImages { ids: vec![image.id.clone()] })
                    .await?
            {
                gathered.push(SentImage { name: name.clone(), present_id: Some(image.id.clone()) });
            } else {
                warnings.push(notice::backup_lacks_sent_files(&name));
            }
        }
        Ok((gathered, warnings))
    }

    /// Stores gathered files as a further volume of a backup.
    pub(super) async fn store_sent_files(
        &self,
        stack: &str,
        images: &[SentImage],
    ) -> Result<RepositoryAnswer, ErrorDetail> {
        if images.is_empty() {
            return Ok(RepositoryAnswer::default());
        }
        self.with_images(RepositoryAction::Store { stack: stack.to_owned() }, images.to_vec()).await
    }

    /// Makes the images that no node has from the sent files of the backup that was found last.
    ///
    /// `reads_all`: the files are read in any case.
    pub(super) async fn fetch_sent_files(
        &self,
        backup: &str,
        snapshot: &StackSnapshot,
        reads_all: bool,
    ) -> Result<(), ErrorDetail> {
        let mut names = own_images(snapshot);
        names.retain(|name| self.extras.sent_files.contains(name));
        if names.is_empty() {
            return Ok(());
        }

        let known = self.data.images().await?;
        let mut images = Vec::new();
        for name in names {
            let present_id = known.iter().find(|image| image.references.contains(name)).map(|image| image.id.clone());
            images.push(SentImage { name: name.clone(), present_id });
        }

        if reads_all || images.iter().any(|image| image.present_id.is_none()) {
            self.job.begin("fetching sent files");
            self.with_images(RepositoryAction::Fetch { backup: backup.to_owned() }, images).await?;
        }
        Ok(())
    }
}
