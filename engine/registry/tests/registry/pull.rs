//! Manifests: what is requested, what is refused, and the messages for people.

use orch_oci::{Platform, Reference, media};
use orch_registry::{Limits, Logins, PushProgress, with_notes};

use crate::depot::packed;
use crate::scripted::{Client, Contents, Part, Reply, Server, assert_says, limits, words};

#[tokio::test]
async fn an_image_is_pulled_by_tag_and_by_digest() {
    let contents = Contents::new();
    let (manifest, bytes) = (contents.manifest, contents.layer_bytes.clone());
    let server = Server::start(move |asked| contents.serve(asked)).await;
    let client = Client::new();
    for name in [format!("{}/app:1", server.host), format!("{}/app@{manifest}", server.host)] {
        let image = client.image(&name, &Logins::default()).await.unwrap();
        assert_eq!((image.digest, image.manifest_digest, &image.from), (manifest, manifest, &server.host));
        assert_eq!(client.layer(&image, 0).await.unwrap(), bytes);
        assert_eq!(client.layer(&image, 1000).await.unwrap(), bytes[1000..]);
        assert_eq!(client.layer(&image, bytes.len() as u64).await.unwrap(), b"");
    }
}

#[tokio::test]
async fn a_tag_is_resolved_without_a_pull() {
    let contents = Contents::new();
    let manifest = contents.manifest;
    let server = Server::start(move |asked| contents.serve(asked)).await;
    let reference = Reference::parse(&format!("{}/app:1", server.host)).unwrap();
    assert_eq!(Client::new().registries.resolve(&reference, &Logins::default()).await.unwrap(), manifest);
    assert_eq!(server.lines(), ["HEAD /v2/app/manifests/1"]);
}

#[tokio::test]
async fn a_registry_that_answers_head_badly_is_asked_by_get() {
    for status in [403, 404, 405] {
        let contents = Contents::new();
        let manifest = contents.manifest;
        let script = move |asked: &_| match contents.serve(asked) {
            reply if asked.method == "GET" => reply,
            _ => Reply::new(status, ""),
        };
        let server = Server::start(script).await;
        let reference = Reference::parse(&format!("{}/app:1", server.host)).unwrap();
        assert_eq!(
            Client::new().registries.resolve(&reference, &Logins::default()).await.unwrap(),
            manifest,
            "{status}"
        );
    }
}

/// Pulls `app:1` from a registry that changes one answer, and gives the error's words.
async fn refused(
    change: impl Fn(&crate::scripted::Asked, Reply) -> Reply + Send + Sync + 'static,
) -> (String, Vec<String>) {
    let contents = Contents::new();
    let server = Server::start(move |asked| change(asked, contents.serve(asked))).await;
    let limits =
        Limits { document_bytes: 100_000, document_timeout: std::time::Duration::from_millis(300), ..limits() };
    let error =
        Client::with(limits, &[]).image(&format!("{}/app:1", server.host), &Logins::default()).await.unwrap_err();
    let text = words(&error);
    assert_says(&text, &["cannot pull", "/app:1", &server.host]);
    (text, server.lines())
}

#[tokio::test]
async fn documents_that_are_not_what_they_should_be_are_refused() {
    let manifest = |asked: &crate::scripted::Asked| asked.path.contains("/manifests/");
    let (text, _) =
        refused(move |asked, reply| if manifest(asked) { reply.header("content-type", media::INDEX) } else { reply })
            .await;
    assert_says(&text, &["contradicts itself", media::INDEX]);

    let (text, _) =
        refused(move |asked, reply| if manifest(asked) { Reply::new(200, "<html>a page</html>") } else { reply }).await;
    assert_says(&text, &["is damaged"]);

    let (text, _) =
        refused(move |asked, reply| if manifest(asked) { reply.header("content-encoding", "gzip") } else { reply })
            .await;
    assert_says(&text, &["compressed on the way (gzip)"]);

    let (text, _) =
        refused(|asked, reply| if asked.path.contains("/blobs/") { Reply::new(200, "{}") } else { reply }).await;
    assert_says(
        &text,
        &[
            "the configuration",
            "has the digest sha256:44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a",
        ],
    );
}

#[tokio::test]
async fn a_manifest_without_end_is_given_up() {
    let (text, _) = refused(|_, _| Reply::new(200, vec![b' '; 200_000])).await;
    assert_says(&text, &["is larger than the limit of 100000 bytes"]);
    let (text, _) = refused(|_, _| Reply::new(200, vec![b' '; 200_000]).header("content-length", "")).await;
    assert_says(&text, &["is larger than the limit of 100000 bytes"]);
    let (text, lines) = refused(|_, reply| reply.header("content-length", "").until(10, Part::Stall)).await;
    assert_says(&text, &["did not answer within 0.3 s"]);
    assert_eq!(lines.len(), 1, "a silent registry is not asked again");
}

#[tokio::test]
async fn failures_that_may_pass_are_tried_again_and_others_are_not() {
    for (status, tries) in [(500, 3), (503, 3), (408, 3), (400, 1), (410, 1)] {
        let (text, lines) = refused(move |_, _| Reply::new(status, "the disk is\nfull")).await;
        assert_says(&text, &[&status.to_string(), "the disk is full"]);
        let manifests = lines.iter().filter(|line| line.contains("/manifests/")).count();
        assert_eq!(manifests, tries, "{status}");
    }
}

#[tokio::test]
async fn warnings_of_the_registry_are_passed_on() {
    let contents = Contents::new();
    let text = "299 - \"this image is no longer maintained\"";
    let server = Server::start(move |asked| contents.serve(asked).header("warning", text)).await;
    let image = Client::new().image(&format!("{}/app:1", server.host), &Logins::default()).await.unwrap();
    assert_eq!(image.warnings, [format!("{} says: this image is no longer maintained", server.host)]);
}

#[tokio::test]
async fn a_registry_that_comes_back_is_used() {
    let contents = Contents::new();
    let asked_before = std::sync::atomic::AtomicU32::new(0);
    let server = Server::start(move |asked| {
        let again =
            asked.path.contains("/manifests/") && asked_before.fetch_add(1, std::sync::atomic::Ordering::Relaxed) < 2;
        if again { Reply::new(503, "") } else { contents.serve(asked) }
    })
    .await;
    Client::new().image(&format!("{}/app:1", server.host), &Logins::default()).await.unwrap();
}

#[tokio::test]
async fn rate_limits_are_explained_at_once_or_waited_for() {
    let hub = r#"{"errors":[{"code":"TOOMANYREQUESTS","message":"You have reached your unauthenticated pull rate limit. https://www.docker.com/increase-rate-limit"}]}"#;
    let (text, lines) = refused(move |_, _| Reply::new(429, hub).header("ratelimit-limit", "100;w=21600")).await;
    assert_says(&text, &["100 in 6 h", "pull rate limit", "orch login", "mirror"]);
    assert_eq!(lines.iter().filter(|line| line.contains("/manifests/")).count(), 1);
    // An hour is too long to wait; no time at all is not.
    let (_, lines) = refused(|_, _| Reply::new(429, "").header("retry-after", "3600")).await;
    assert_eq!(lines.iter().filter(|line| line.contains("/manifests/")).count(), 1);
    let (_, lines) = refused(|_, _| Reply::new(429, "").header("retry-after", "0")).await;
    assert_eq!(lines.iter().filter(|line| line.contains("/manifests/")).count(), 3);
}

#[tokio::test]
async fn missing_tag_is_reported_with_existing_tags() {
    let mut contents = Contents::new();
    for tag in ["1.25", "1.27", "stable"] {
        contents.add(tag, media::MANIFEST, "{}");
    }
    let server = Server::start(move |asked| contents.serve(asked)).await;
    let client = Client::new();
    let error = client.image(&format!("{}/app:1.26", server.host), &Logins::default()).await.unwrap_err();
    assert_says(&words(&error), &["does not have the tag 1.26; there are 1.25, 1.27, 1, "]);
    let error = client
        .registries
        .resolve(&Reference::parse(&format!("{}/app:1.26", server.host)).unwrap(), &Logins::default())
        .await;
    assert_says(&words(&error.unwrap_err()), &["does not have the tag 1.26; there are 1.25"]);
}

#[tokio::test]
async fn an_index_leads_to_the_image_for_the_platform() {
    let mut contents = Contents::new();
    let inner = contents.manifest;
    let entry = |digest: &str, platform: &str| {
        let platform = Platform::parse(platform).unwrap();
        serde_json::json!({ "mediaType": media::MANIFEST, "digest": digest, "size": 1, "platform": platform })
    };
    let host = Platform::host().to_string();
    let index = |entries: Vec<serde_json::Value>| {
        serde_json::json!({ "schemaVersion": 2, "mediaType": media::INDEX, "manifests": entries }).to_string()
    };
    let top = contents.add(
        "multi",
        media::INDEX,
        index(vec![
            entry(&inner.to_string(), "unknown/unknown"),
            entry(&inner.to_string(), &host),
            entry(&inner.to_string(), "linux/riscv64"),
        ]),
    );
    // An index in an index in an index, and so on.
    let mut deep = contents.add("deep", media::INDEX, index(vec![entry(&inner.to_string(), &host)]));
    for _ in 0..5 {
        deep = contents.add("deep", media::INDEX, index(vec![entry(&deep.digest.to_string(), &host)]));
    }
    let server = Server::start(move |asked| contents.serve(asked)).await;
    let client = Client::new();
    let image = client.image(&format!("{}/app:multi", server.host), &Logins::default()).await.unwrap();
    assert_eq!((image.digest, image.manifest_digest), (top.digest, inner));
    let reference = Reference::parse(&format!("{}/app:multi", server.host)).unwrap();
    let wanted = Platform::parse("linux/s390x").unwrap();
    let error = client.registries.image(&reference, &wanted, &Logins::default()).await.unwrap_err();
    assert_says(&words(&error), &["no image for linux/s390x", &format!("{host}, linux/riscv64")]);
    // The index promises something else than the image's own configuration says.
    let wanted = Platform::parse("linux/riscv64").unwrap();
    let image = client.registries.image(&reference, &wanted, &Logins::default()).await.unwrap();
    assert_says(&image.warnings.concat(), &[&format!("it is for {host}, not linux/riscv64")]);
    let error = client.image(&format!("{}/app:deep", server.host), &Logins::default()).await.unwrap_err();
    assert_says(&words(&error), &["more than 2 indexes"]);
}

#[tokio::test]
async fn redirect_loop_ends() {
    let (text, lines) = refused(|asked, _| Reply::new(307, "").header("location", &asked.path)).await;
    assert_says(&text, &["a chain of redirects", "does not end after 10"]);
    assert!(lines.len() <= 12, "{lines:?}");
}

#[tokio::test]
async fn mirrors_are_asked_first_and_the_registry_after_them() {
    let contents = Contents::new();
    let (manifest, bytes) = (contents.manifest, contents.layer_bytes.clone());
    let good = contents.clone();
    let hub = Server::start(move |asked| contents.serve(asked)).await;
    let mirror = Server::start(move |asked| good.serve(asked)).await;
    let broken = Server::start(|_| Reply::new(500, "out of order")).await;
    let configuration = |mirrors: &[&str]| {
        let mirrors: Vec<String> = mirrors.iter().map(|host| format!("http://{host}")).collect();
        format!("[registry.\"docker.io\"]\nmirrors = {mirrors:?}\nserver = \"http://{}\"\n", hub.host)
    };
    let file = configuration(&[&broken.host, &mirror.host]);
    let client = Client::with(limits(), &[("etc/orch/registries.toml", &file)]);
    let image = client.image(&format!("app@{manifest}"), &Logins::default()).await.unwrap();
    assert_eq!(image.from, mirror.host);
    assert_eq!(client.layer(&image, 0).await.unwrap(), bytes);
    assert_eq!(hub.lines(), [""; 0], "the registry was not needed");
    assert_says(&mirror.lines()[0], &["GET /v2/library/app/manifests/sha256:"]);

    // The configuration is read again when it has changed.
    std::fs::write(client.root.path().join("etc/orch/registries.toml"), configuration(&[&broken.host])).unwrap();
    let image = client.image("app:1", &Logins::default()).await.unwrap();
    assert_eq!(image.from, hub.host);

    let error = client.image("app:2", &Logins::default()).await.unwrap_err();
    assert_says(&words(&error), &["the tag 2; there are 1", "(before it, ", &broken.host, "out of order"]);
}

#[tokio::test]
async fn a_proxy_is_used_and_named_when_it_fails() {
    let contents = Contents::new();
    let proxy = Server::start(move |asked| contents.serve(asked)).await;
    let file = "[registry.\"registry.test\"]\nserver = \"http://registry.test\"\n";
    let behind = |proxy: &str| {
        let proxy = if proxy.contains("://") { proxy.to_owned() } else { format!("http://user:secret@{proxy}") };
        let variables = [("http_proxy".to_owned(), proxy)].into();
        Client::behind(limits(), &[("etc/orch/registries.toml", file)], variables)
    };
    // Only the proxy can resolve the registry's name.
    let image = behind(&proxy.host).image("registry.test/app:1", &Logins::default()).await.unwrap();
    assert_eq!(image.from, "registry.test");
    assert_eq!(proxy.asked()[0].header("host"), "registry.test");
    assert_eq!(proxy.asked()[0].header("proxy-authorization"), "Basic dXNlcjpzZWNyZXQ=");
    let closed = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
    let error = behind(&closed).image("registry.test/app:1", &Logins::default()).await.unwrap_err();
    let text = words(&error);
    assert_says(&text, &["cannot reach registry.test through the proxy http://127.0.0.1", "refused"]);
    assert!(!text.contains("secret"));
    let error = behind(&format!("ftp://{closed}")).image("registry.test/app:1", &Logins::default()).await.unwrap_err();
    assert_says(&words(&error), &["the proxy ftp://127.0.0.1:", "is not of the form http://host:port"]);
}

#[tokio::test]
async fn docker_hub_is_searched_by_its_own_interface() {
    let answer = r#"{"results":[{"name":"nginx","description":"Official build\nof Nginx.","star_count":20000,"is_official":true},{"name":"me/nginx"}]}"#;
    let server =
        Server::start(
            move |asked| {
                if asked.path.starts_with("/v1/search") { Reply::new(200, answer) } else { Reply::new(404, "") }
            },
        )
        .await;
    let file = format!("[registry.\"docker.io\"]\nserver = \"http://{}\"\n", server.host);
    let client = Client::with(limits(), &[("etc/orch/registries.toml", &file)]);
    let found = client.registries.search("nginx", 10, &Logins::default()).await.unwrap();
    assert_eq!(server.lines(), ["GET /v1/search?q=nginx&n=10"]);
    assert_eq!((found[0].name.as_str(), found[0].description.as_str()), ("nginx", "Official build of Nginx."));
    assert_eq!((found[0].stars, found[0].official, found[1].name.as_str()), (20_000, true, "me/nginx"));
    // A registry without a list of repositories may search in the same way.
    let found = client.registries.search(&format!("{}/nginx", server.host), 1, &Logins::default()).await.unwrap();
    assert_eq!(found[0].name, format!("{}/nginx", server.host));
}

#[tokio::test]
async fn single_image_of_another_processor_is_pulled_with_a_warning() {
    let wanted = Platform::parse("linux/amd64").unwrap();
    for (os, architecture, variant, expected) in [
        ("linux", "x86_64", "", ""),
        ("linux", "amd64", "v8", ""),
        ("linux", "arm64", "", "the image says that it is for linux/arm64, not linux/amd64; it may need an emulator"),
        ("windows", "amd64", "", "there is no image for linux/amd64; there is one for windows/amd64"),
    ] {
        let platform = Platform { os: os.into(), architecture: architecture.into(), variant: variant.into() };
        assert_eq!(platform.satisfies(&wanted), expected.is_empty(), "{platform}");
        let contents = Contents::for_platform(&platform);
        let server = Server::start(move |asked| contents.serve(asked)).await;
        let reference = Reference::parse(&format!("{}/app:1", server.host)).unwrap();
        let pulled = Client::new().registries.image(&reference, &wanted, &Logins::default()).await;
        assert_eq!(pulled.is_ok(), os == "linux");
        assert_eq!(pulled.map_or_else(|error| error.failure.to_string(), |image| image.warnings.concat()), expected);
    }
}

#[tokio::test]
async fn lists_follow_the_links_of_short_pages() {
    let server = Server::start(|asked| {
        let (path, query) = asked.path.split_once('?').unwrap_or((&asked.path, ""));
        let (names, link) = match (path, query) {
            ("/more", "") => (vec!["app-c"], String::new()),
            (_, "cursor=a%2Fb") => (vec![], r#"</first>; rel="prev", </more>; rel=next"#.to_owned()),
            // The name that the registry has behind its gateway.
            (_, "n=1000") => (vec!["app-a", "app-b"], format!(r#"<http://inner.test{path}?cursor=a%2Fb>; rel="next""#)),
            _ => return Reply::new(400, ""),
        };
        Reply::new(200, serde_json::json!({ "tags": names, "repositories": names }).to_string()).header("link", &link)
    })
    .await;
    let (client, reference) = (Client::new(), Reference::parse(&format!("{}/app", server.host)).unwrap());
    assert_eq!(client.registries.tags(&reference, &Logins::default()).await.unwrap(), ["app-a", "app-b", "app-c"]);
    let found = client.registries.search(&format!("{}/-c", server.host), 10, &Logins::default()).await.unwrap();
    assert_eq!(found[0].name, format!("{}/app-c", server.host));
}

/// The agent runs them on several threads. The compiler makes this check: no future is polled.
#[test]
fn operations_can_move_between_threads() {
    fn is_send(_: impl Future + Send) {}
    let (client, logins, progress) = (Client::new(), Logins::default(), PushProgress::default());
    let (registries, name) = (&client.registries, &Reference::parse("app").unwrap());
    is_send(async {
        let image = with_notes(registries.image(name, &Platform::host(), &logins), drop).await.unwrap();
        registries.blob(&image, &image.layers[0], 0).next().await.unwrap();
        registries.resolve(name, &logins).await.unwrap();
        registries.describe(name, &logins).await.unwrap();
        registries.tags(name, &logins).await.unwrap();
        registries.search("", 1, &logins).await.unwrap();
        registries.login(&Default::default()).await.unwrap();
        registries.push(name, packed(0), &logins, &progress).await.unwrap();
        registries.download("", |_| Ok(())).await.unwrap();
    });
}
