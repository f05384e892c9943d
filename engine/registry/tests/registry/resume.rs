//! Layers that break off, stall or come wrongly.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use orch_registry::{Limits, Logins};

use crate::scripted::{Asked, Client, Contents, Part, Reply, Server, assert_says, limits, words};

fn is_layer(asked: &Asked, contents: &Contents) -> bool {
    asked.path.ends_with(&contents.layer.digest.to_string())
}

/// Pulls the layer from a registry that changes its answers for the layer; gives the result and the ranges that were asked for.
async fn pull_layer(
    offset: u64,
    change: impl Fn(u32, &Asked, Reply) -> Reply + Send + Sync + 'static,
) -> (Result<Vec<u8>, String>, Vec<String>) {
    let contents = Contents::new();
    let layer = contents.layer_bytes.clone();
    let digest = contents.layer.digest.to_string();
    let count = AtomicU32::new(0);
    let server = Server::start(move |asked| {
        let reply = contents.serve(asked);
        if is_layer(asked, &contents) { change(count.fetch_add(1, Ordering::Relaxed), asked, reply) } else { reply }
    })
    .await;
    let limits = Limits { stall_timeout: Duration::from_millis(300), blob_attempts: 4, ..limits() };
    let client = Client::with(limits, &[]);
    let image = client.image(&format!("{}/app:1", server.host), &Logins::default()).await.unwrap();
    let result = client.layer(&image, offset).await.map_err(|error| words(&error));
    if let Ok(bytes) = &result {
        assert!(*bytes == layer[offset as usize..], "the bytes are others");
    }
    let asked = server.asked().into_iter().filter(|asked| asked.path.ends_with(&digest));
    (result, asked.map(|asked| asked.header("range").to_owned()).collect())
}

#[tokio::test]
async fn a_layer_goes_on_where_its_connection_broke() {
    for end in [Part::Cut, Part::Stall] {
        let (result, ranges) = pull_layer(0, move |count, _, reply| match count {
            0 => reply.until(100_000, end.clone()),
            1 => reply.until(100_000, end.clone()),
            _ => reply,
        })
        .await;
        result.unwrap();
        assert_eq!(ranges, ["", "bytes=100000-", "bytes=200000-"]);
    }
}

#[tokio::test]
async fn servers_that_do_not_know_ranges_are_understood() {
    for answer in [
        // Everything again, as a cold cache does it.
        |_: &Asked, whole: Reply| whole,
        |_: &Asked, _: Reply| Reply::new(416, "").header("content-length", ""),
        |_: &Asked, whole: Reply| whole.header("content-range", "bytes 0-299999/300000").status(206),
    ] {
        let whole = Contents::new().layer_bytes;
        let (result, ranges) = pull_layer(1000, move |_, asked, reply| {
            if asked.header("range").is_empty() { reply } else { answer(asked, Reply::new(200, whole.clone())) }
        })
        .await;
        result.unwrap();
        assert!(ranges.len() <= 2, "{ranges:?}");
    }
}

#[tokio::test]
async fn a_layer_of_another_length_ends_with_an_error() {
    let (result, ranges) = pull_layer(0, |_, _, _| Reply::new(200, vec![0; 400_000])).await;
    assert_says(&result.unwrap_err(), &["has 400000 bytes, not the 300000 that its manifest says"]);
    assert_eq!(ranges.len(), 1);
    let (result, _) = pull_layer(0, |_, _, _| Reply::new(200, vec![0; 400_000]).header("content-length", "")).await;
    assert_says(&result.unwrap_err(), &["has more bytes than the 300000"]);
    let (result, ranges) = pull_layer(0, |_, asked, _| {
        let start: usize = asked.header("range").trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap_or(0);
        let reply =
            Reply::new(if start > 0 { 206 } else { 200 }, vec![0; 200_000 - start]).header("content-length", "");
        reply.header("content-range", &format!("bytes {start}-199999/*"))
    })
    .await;
    assert_says(&result.unwrap_err(), &["after 200000 of 300000 bytes"]);
    assert!(ranges.len() <= 6, "{ranges:?}");
}

#[tokio::test]
async fn a_server_that_never_sends_anything_is_given_up() {
    let (result, ranges) = pull_layer(0, |_, _, reply| reply.until(0, Part::Stall)).await;
    assert_says(&result.unwrap_err(), &["did not answer within 0.3 s"]);
    assert_eq!(ranges.len(), 4);
    // A few bytes each time are no progress that would justify endless retries.
    let (result, ranges) = pull_layer(0, |_, _, reply| reply.until(10, Part::Cut)).await;
    result.unwrap_err();
    assert_eq!(ranges.len(), 4);
}

#[tokio::test]
async fn layer_follows_redirects_without_credentials_and_renews_expired_ones() {
    let contents = Contents::new();
    let (bytes, layer) = (contents.layer_bytes.clone(), contents.layer.digest.to_string());
    let stored = contents.clone();
    let count = AtomicU32::new(0);
    let storage = Server::start(move |asked| {
        let reply = stored.serve(&Asked { path: format!("/v2/app/blobs/{}", stored.layer.digest), ..asked.clone() });
        if count.fetch_add(1, Ordering::Relaxed) == 0 { reply.until(100_000, Part::Cut) } else { reply }
    })
    .await;
    let location = format!("http://{}/bucket/x?signature=s3cret", storage.host);
    let server = Server::start(move |asked| {
        if asked.header("authorization").is_empty() {
            return Reply::new(401, "").header("www-authenticate", "Basic realm=\"x\"");
        }
        if asked.path.ends_with(&layer) {
            Reply::new(307, "").header("location", &location)
        } else {
            contents.serve(asked)
        }
    })
    .await;
    let login = orch_registry::Login {
        server: server.host.clone(),
        username: "me".into(),
        secret: "pw".into(),
        ..Default::default()
    };
    let client = Client::new();
    let image = client.image(&format!("{}/app:1", server.host), &vec![login].into()).await.unwrap();
    assert!(client.layer(&image, 0).await.unwrap() == bytes);
    let asked = storage.asked();
    assert_eq!(asked.iter().map(|asked| asked.header("range")).collect::<Vec<_>>(), ["", "bytes=100000-"]);
    assert!(asked.iter().all(|asked| asked.header("authorization").is_empty()), "the storage got the password");
    assert_eq!(server.lines().iter().filter(|line| line.contains("sha256:") && line.contains("blobs")).count(), 3);
}

#[tokio::test]
async fn another_mirror_brings_the_rest() {
    let contents = Contents::new();
    let (bytes, half) = (contents.layer_bytes.clone(), contents.clone());
    let hub = Server::start(move |asked| contents.serve(asked)).await;
    let count = AtomicU32::new(0);
    let mirror = Server::start(move |asked| {
        let reply = half.serve(asked);
        match is_layer(asked, &half).then(|| count.fetch_add(1, Ordering::Relaxed)) {
            None => reply,
            Some(0) => reply.until(100_000, Part::Cut),
            Some(_) => Reply::new(500, ""),
        }
    })
    .await;
    let file =
        format!("[registry.\"docker.io\"]\nmirrors = [\"http://{}\"]\nserver = \"http://{}\"\n", mirror.host, hub.host);
    let client = Client::with(limits(), &[("etc/orch/registries.toml", &file)]);
    let image = client.image("app:1", &Logins::default()).await.unwrap();
    let mut stream = client.registries.blob(&image, &image.layers[0], 0);
    let status = stream.status();
    let mut all = Vec::new();
    while let Some(piece) = stream.next().await.unwrap() {
        all.extend_from_slice(&piece);
    }
    assert!(all == bytes);
    assert_eq!((status.host(), status.note()), (hub.host.clone(), None));
    assert_eq!(hub.asked().last().unwrap().header("range"), "bytes=100000-");
    // A host that sent a layer with a wrong digest is not asked again.
    assert!(image.distrust(&mirror.host));
    assert!(!image.distrust(&hub.host));
}

#[tokio::test]
async fn a_slow_server_is_waited_for() {
    let contents = Contents::new();
    let bytes = contents.layer_bytes.clone();
    let server = Server::start(move |asked| contents.serve(asked).slowly(30_000)).await;
    let client = Client::new();
    let image = client.image(&format!("{}/app:1", server.host), &Logins::default()).await.unwrap();
    assert!(client.layer(&image, 0).await.unwrap() == bytes);
    assert_eq!(server.lines().len(), 3, "{:?}", server.lines());
}
