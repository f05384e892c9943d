//! Downloads of archives.

use std::path::Path;

use anyhow::{Context, Result};
use orch_api::client::ByteStream;
use tokio::io::AsyncWriteExt;

use crate::printer;

/// Writes an archive to a file, which is then complete or missing, or to standard output.
pub(super) async fn write_archive(mut archive: ByteStream, output: Option<&Path>) -> Result<()> {
    match output {
        None => {
            while let Some(bytes) = archive.next().await? {
                printer::bytes(&bytes);
            }
        }
        Some(path) => {
            let part = path.with_extension("part");
            let mut file =
                tokio::fs::File::create(&part).await.with_context(|| format!("create {}", part.display()))?;
            let written = async {
                while let Some(bytes) = archive.next().await? {
                    file.write_all(&bytes).await?;
                }
                file.flush().await?;
                file.sync_all().await?;
                anyhow::Ok(())
            }
            .await;
            if let Err(e) = written {
                let _ = tokio::fs::remove_file(&part).await;
                return Err(e.context(format!("write {}", path.display())));
            }
            tokio::fs::rename(&part, path).await.with_context(|| format!("rename to {}", path.display()))?;
        }
    }
    Ok(())
}
