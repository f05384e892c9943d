//! Exports the image of a build: names, a push, or an archive for the client.

use axum::http::HeaderMap;
use orch_api::client::ByteStream;
use orch_api::query::{ImageQuery, ImagesQuery};
use orch_api::registry::PushRequest;
use orch_api::routes;

use super::filesync::SEND;
use super::folder;
use super::grpc::{Code, Status, framed};
use super::job::Job;
use super::login::logins;
use super::message::{Exporter, Piece, SolveRequest, Texts};
use super::progress::Progress;
use super::session::{Session, add_metadata, input};
use crate::Docker;
use crate::image::tagged;
use crate::refusal::Refusal;

/// The client's exporters, in order.
fn exporters(solve: &SolveRequest) -> Vec<Exporter> {
    if solve.exporters.is_empty() && !solve.exporter.is_empty() {
        return vec![Exporter { kind: solve.exporter.clone(), attributes: solve.exporter_attributes.clone() }];
    }
    solve.exporters.clone()
}

/// The names that the image gets.
pub(super) fn names(solve: &SolveRequest) -> Vec<String> {
    let mut names = Vec::new();
    for exporter in exporters(solve) {
        let text = exporter.attributes.get("name").map(String::as_str).unwrap_or_default();
        for name in text.split(',').map(str::trim).filter(|name| !name.is_empty()).map(tagged) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
    }
    names
}

/// Runs the client's exporters. Returns the response about the image.
pub(super) async fn export(docker: &Docker, job: &Job, solve: &SolveRequest, image: &str) -> Result<Texts, Status> {
    let mut exported = Texts::new();
    for (number, exporter) in exporters(solve).iter().enumerate() {
        let session = docker.buildkit.sessions.find(&solve.session).await?;
        let is_file = matches!(exporter.kind.as_str(), "docker" | "oci") && session.offers(SEND);
        match exporter.kind.as_str() {
            "tar" => {
                let progress = Progress::begin(job, "exporting to client tarball").await;
                let sent =
                    send(docker.orch.call(&routes::IMAGE_FILES, [], &ImageQuery::new(image)).await?, &session, number)
                        .await;
                progress.end(sent).await?;
            }
            "local" => {
                let progress = Progress::begin(job, "exporting to client directory").await;
                let files = docker.orch.call(&routes::IMAGE_FILES, [], &ImageQuery::new(image)).await?;
                let sent = folder::send(files, &session, target(number)).await;
                progress.end(sent).await?;
            }
            "docker" | "oci" if is_file => {
                let progress = Progress::begin(job, &format!("exporting to {} image format", exporter.kind)).await;
                let names = names(solve);
                let names = if names.is_empty() { vec![image.to_owned()] } else { names };
                let archive = docker.orch.call(&routes::SAVE_IMAGES, [], &ImagesQuery { name: names }).await?;
                let sent = send(archive, &session, number).await;
                progress.end(sent).await?;
            }
            "moby" | "image" | "docker" => {
                let progress = Progress::begin(job, "exporting to image").await;
                progress.did(format!("writing image {image}")).await;
                let names = names(solve);
                for name in &names {
                    progress.did(format!("naming to {name}")).await;
                }
                let is_pushed = exporter.attributes.get("push").is_some_and(|push| push == "true" || push == "1");
                let result = if is_pushed { push(docker, &session, &names).await } else { Ok(None) };
                let digest = progress.end(result).await?;
                exported.insert("containerimage.digest".into(), digest.unwrap_or_else(|| image.to_owned()));
                exported.insert("image.name".into(), names.join(","));
            }
            kind => {
                let what = format!("results of the type {kind}");
                return Err(Status::unsupported(&what, "use `orch image build --output`"));
            }
        }
    }
    exported.insert("containerimage.config.digest".into(), image.to_owned());
    Ok(exported)
}

/// Pushes an image by its names. Returns its digest at the registry.
async fn push(docker: &Docker, session: &Session, names: &[String]) -> Result<Option<String>, Status> {
    if names.is_empty() {
        return Err(Status::new(Code::InvalidArgument, "a push needs a name for the image"));
    }
    let logins = logins(session, names.iter().map(String::as_str)).await;
    let request = PushRequest { images: names.to_vec(), logins, compression: String::new() };
    let mut events = docker.orch.call(&routes::PUSH_IMAGES, [], &request).await?;
    let mut digest = None;
    while let Some(event) = events.next().await? {
        if let Some(error) = event.error {
            return Err(Refusal::from(error).into());
        }
        digest = Some(event.digest).filter(|digest| !digest.is_empty()).or(digest);
    }
    Ok(digest)
}

/// Says which exporter of the client is meant.
fn target(number: usize) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    add_metadata(&mut metadata, "buildkit-attachable-exporter-id", &[number.to_string()]);
    metadata
}

/// Sends bytes to the file that the client has opened for this exporter.
async fn send(mut bytes: ByteStream, session: &Session, number: usize) -> Result<(), Status> {
    let (sender, body) = input();
    let sending = async move {
        while let Some(piece) = bytes.next().await? {
            if sender.send(framed(&Piece { data: piece })).await.is_err() {
                break;
            }
        }
        Ok::<_, Status>(())
    };
    let answer = async {
        let mut pieces = session.call(SEND, target(number), body).await?;
        while pieces.next::<Piece>().await?.is_some() {}
        Ok(())
    };
    tokio::try_join!(sending, answer).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_come_from_all_exporters_once() {
        let exporter = |names: &str| Exporter {
            kind: "moby".into(),
            attributes: Texts::from([("name".to_owned(), names.to_owned())]),
        };
        let solve = SolveRequest { exporters: vec![exporter("a:1,b"), exporter("a:1")], ..SolveRequest::default() };
        assert_eq!(names(&solve), ["a:1", "b:latest"]);
        let attributes = exporter("c").attributes;
        let old = SolveRequest { exporter: "moby".into(), exporter_attributes: attributes, ..SolveRequest::default() };
        assert_eq!(names(&old), ["c:latest"]);
    }
}
