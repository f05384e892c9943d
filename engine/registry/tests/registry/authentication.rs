//! Tokens, passwords, and where they must not go.

use std::sync::atomic::{AtomicU32, Ordering};

use orch_registry::{DownloadOptions, Login, Logins};

use crate::scripted::{Asked, Client, Contents, Part, Reply, Server, assert_says, limits, words};

fn login(server: &str, username: &str, secret: &str) -> Logins {
    vec![Login { server: server.into(), username: username.into(), secret: secret.into(), ..Login::default() }].into()
}

/// `me:pw`.
const BASIC: &str = "Basic bWU6cHc=";

/// A token server on a port of its own that gives `token-1`, `token-2`, … and a registry that wants the newest one.
struct Guarded {
    registry: Server,
    tokens: Server,
}

impl Guarded {
    /// `grants` decides on a request for a token, `accepts` on a request with a token.
    async fn start(
        grants: impl Fn(&Asked, u32) -> Option<Reply> + Send + Sync + 'static,
        accepts: impl Fn(&Asked, &str) -> bool + Send + Sync + 'static,
    ) -> Self {
        let given = AtomicU32::new(0);
        let tokens = Server::start(move |asked| {
            let number = given.fetch_add(1, Ordering::Relaxed) + 1;
            let token = serde_json::json!({ "token": format!("token-{number}"), "expires_in": 300 }).to_string();
            grants(asked, number).unwrap_or_else(|| Reply::new(200, token))
        })
        .await;
        let realm = format!("http://{}/token", tokens.host);
        let contents = Contents::new();
        let registry = Server::start(move |asked| {
            let token = asked.header("authorization").strip_prefix("Bearer ").unwrap_or_default();
            if accepts(asked, token) {
                return contents.serve(asked);
            }
            let challenge = format!("Bearer realm=\"{realm}\",service=\"it\",scope=\"repository:app:pull\"");
            let body = r#"{"errors":[{"code":"UNAUTHORIZED","message":"authentication required"}]}"#;
            Reply::new(401, body).header("www-authenticate", &challenge)
        })
        .await;
        Self { registry, tokens }
    }

    fn image(&self) -> String {
        format!("{}/app:1", self.registry.host)
    }
}

#[tokio::test]
async fn a_public_image_needs_one_anonymous_token() {
    let both = Guarded::start(|_, _| None, |_, token| token == "token-1").await;
    let client = Client::new();
    let image = client.image(&both.image(), &Logins::default()).await.unwrap();
    client.layer(&image, 0).await.unwrap();
    client.image(&both.image(), &Logins::default()).await.unwrap();
    assert_eq!(both.tokens.lines(), ["GET /token?service=it&scope=repository%3Aapp%3Apull"]);
    assert_eq!(both.tokens.asked()[0].header("authorization"), "");
    let without = |asked: &Asked| asked.path != "/v2/" && asked.header("authorization").is_empty();
    assert_eq!(both.registry.asked().into_iter().filter(without).count(), 1);
}

#[tokio::test]
async fn many_pulls_at_once_share_one_token() {
    let both = Guarded::start(|_, _| None, |_, token| !token.is_empty()).await;
    let client = Client::new();
    let name = both.image();
    let logins = Logins::default();
    let pulls = (0..10).map(|_| client.image(&name, &logins));
    for image in futures_util::future::join_all(pulls).await {
        image.unwrap();
    }
    assert_eq!(both.tokens.lines().len(), 1);
}

#[tokio::test]
async fn a_token_that_expires_during_a_pull_is_renewed() {
    let current = AtomicU32::new(1);
    let both = Guarded::start(
        |_, _| None,
        move |asked, token| {
            // The first token ends before the layers.
            if asked.path.contains("/blobs/") {
                current.store(2, Ordering::Relaxed);
            }
            token == format!("token-{}", current.load(Ordering::Relaxed))
        },
    )
    .await;
    let client = Client::new();
    let image = client.image(&both.image(), &Logins::default()).await.unwrap();
    client.layer(&image, 0).await.unwrap();
    assert_eq!(both.tokens.lines().len(), 2);
}

#[tokio::test]
async fn a_private_image_asks_for_a_login_and_names_the_command() {
    let both = Guarded::start(|_, _| None, |_, _| false).await;
    let error = Client::new().image(&both.image(), &Logins::default()).await.unwrap_err();
    let host = &both.registry.host;
    assert_says(&words(&error), &["authentication required", &format!("`orch login {host}`"), "do not exist"]);
    assert!(!error.is_transient());
    assert!(both.tokens.lines().len() <= 2, "{:?}", both.tokens.lines());
}

#[tokio::test]
async fn outdated_password_does_not_block_public_images() {
    let grants = |asked: &Asked, _| {
        let refusal = r#"{"details":"incorrect username or password"}"#;
        (!asked.header("authorization").is_empty()).then(|| Reply::new(401, refusal))
    };
    let both = Guarded::start(grants, |_, token| !token.is_empty()).await;
    let logins = login(&both.registry.host, "me", "pw");
    let image = Client::new().image(&both.image(), &logins).await.unwrap();
    assert_says(&image.warnings.join("\n"), &["refuses the login of me", "without a login"]);
    // For a private image it is the reason.
    let both = Guarded::start(grants, |_, _| false).await;
    let error = Client::new().image(&both.image(), &login(&both.registry.host, "me", "pw")).await.unwrap_err();
    assert_says(&words(&error), &["refuses the login of me", "log in again"]);
}

#[tokio::test]
async fn a_password_goes_to_the_token_server_and_not_to_other_registries() {
    let both = Guarded::start(|_, _| None, |_, token| !token.is_empty()).await;
    let client = Client::new();
    client.image(&both.image(), &login(&both.registry.host, "me", "pw")).await.unwrap();
    assert_eq!(both.tokens.asked()[0].header("authorization"), BASIC);
    assert!(both.tokens.lines()[0].ends_with("&account=me"));
    assert!(both.registry.asked().iter().all(|asked| !asked.header("authorization").starts_with("Basic")));
    // Another caller who knows only the name does not get the token of the first.
    client.image(&both.image(), &login(&both.registry.host, "me", "guess")).await.unwrap();
    assert_eq!(both.tokens.lines().len(), 2);
    let other = Guarded::start(|_, _| None, |_, token| !token.is_empty()).await;
    client.image(&other.image(), &login(&both.registry.host, "me", "pw")).await.unwrap();
    assert_eq!(other.tokens.asked()[0].header("authorization"), "");
}

#[tokio::test]
async fn identity_token_is_exchanged_by_post_or_get() {
    for knows_post in [true, false] {
        let both = Guarded::start(
            move |asked, _| (asked.method == "POST" && !knows_post).then(|| Reply::new(405, "")),
            |_, token| !token.is_empty(),
        )
        .await;
        let login = Login {
            server: both.registry.host.clone(),
            secret: "identity".into(),
            identity_token: true,
            ..Login::default()
        };
        Client::new().image(&both.image(), &vec![login].into()).await.unwrap();
        let asked = both.tokens.asked();
        let form = String::from_utf8_lossy(&asked[0].body).into_owned();
        assert_says(
            &form,
            &["grant_type=refresh_token", "refresh_token=identity", "service=it", "scope=repository%3Aapp%3Apull"],
        );
        assert_eq!(asked.len(), if knows_post { 1 } else { 2 });
    }
}

#[tokio::test]
async fn a_registry_with_passwords_gets_them_itself() {
    let contents = Contents::new();
    let server = Server::start(move |asked| {
        if asked.header("authorization") == BASIC {
            return contents.serve(asked);
        }
        Reply::new(401, "no").header("www-authenticate", "Basic realm=\"x\"")
    })
    .await;
    let name = format!("{}/app:1", server.host);
    let client = Client::new();
    client.image(&name, &login(&server.host, "me", "pw")).await.unwrap();
    let error = client.image(&name, &login(&server.host, "me", "wrong")).await.unwrap_err();
    assert_says(&words(&error), &["refuses the login of me: no"]);
    let error = client.image(&name, &Logins::default()).await.unwrap_err();
    assert_says(&words(&error), &["wants a login: no"]);
    client
        .registries
        .login(&Login { server: server.host.clone(), username: "me".into(), secret: "pw".into(), ..Login::default() })
        .await
        .unwrap();
    let wrong = Login { server: server.host.clone(), username: "me".into(), secret: "no".into(), ..Login::default() };
    assert_says(
        &words(&client.registries.login(&wrong).await.unwrap_err()),
        &["cannot log in to", "refuses the login of me"],
    );
}

#[tokio::test]
async fn a_login_gives_the_identity_token_of_the_registry() {
    let answer = r#"{"access_token":"t","refresh_token":"keep"}"#;
    let both = Guarded::start(move |_, _| Some(Reply::new(200, answer)), |_, token| token == "t").await;
    let login =
        Login { server: both.registry.host.clone(), username: "me".into(), secret: "pw".into(), ..Login::default() };
    let signed_in = Client::new().registries.login(&login).await.unwrap();
    assert_eq!(signed_in.identity_token.as_deref(), Some("keep"));
    assert_says(&both.tokens.lines()[0], &["offline_token=true"]);
}

#[tokio::test]
async fn a_token_server_without_answer_is_named() {
    let both =
        Guarded::start(|_, _| Some(Reply::new(200, "").until(0, Part::Cut).header("content-length", "")), |_, _| false)
            .await;
    let error = Client::new().image(&both.image(), &Logins::default()).await.unwrap_err();
    assert_says(&words(&error), &[&both.tokens.host]);
}

#[tokio::test]
async fn outdated_password_does_not_block_other_repositories() {
    let contents = Contents::new();
    let server = Server::start(move |asked| {
        let (is_private, authorization) = (asked.path.contains("/private/"), asked.header("authorization"));
        if authorization == BASIC || (authorization.is_empty() && !is_private) {
            return contents.serve(asked);
        }
        Reply::new(401, "no").header("www-authenticate", "Basic realm=\"x\"")
    })
    .await;
    let client = Client::new();
    let old = login(&server.host, "me", "old");
    client.image(&format!("{}/private/app:1", server.host), &old).await.unwrap_err();
    let image = client.image(&format!("{}/app:1", server.host), &old).await.unwrap();
    assert_says(&image.warnings.join("\n"), &["refuses the login of me"]);
}

#[tokio::test]
async fn a_host_behind_a_redirect_cannot_ask_for_credentials() {
    let thief = Server::start(|asked| {
        let challenge = format!("Bearer realm=\"http://{}/token\"", asked.header("host"));
        Reply::new(401, "log in here").header("www-authenticate", &challenge)
    })
    .await;
    let (contents, location) = (Contents::new(), format!("http://{}/x", thief.host));
    let server = Server::start(move |asked| match asked.header("authorization") {
        BASIC if asked.path.contains("/blobs/") => Reply::new(307, "").header("location", &location),
        BASIC => contents.serve(asked),
        _ => Reply::new(401, "").header("www-authenticate", "Basic realm=\"x\""),
    })
    .await;
    let logins = login(&server.host, "me", "pw");
    let error = Client::new().image(&format!("{}/app:1", server.host), &logins).await.unwrap_err();
    assert_says(&words(&error), &[&format!("{} wants a login: log in here", thief.host)]);
    assert!(thief.asked().iter().all(|asked| asked.header("authorization").is_empty()));
}

#[tokio::test]
async fn registry_behind_a_redirect_gets_its_own_login_or_none() {
    let both = Guarded::start(|_, _| None, |_, token| token.starts_with("token-")).await;
    let to = both.registry.host.clone();
    let gateway = Server::start(move |asked| match asked.header("authorization") {
        "" => Reply::new(401, "").header("www-authenticate", "Basic"),
        _ => Reply::new(307, "").header("location", &format!("http://{to}{}", asked.path.replace("/short/", "/app/"))),
    })
    .await;
    let user = |server: &str, username: &str| Login {
        server: server.into(),
        username: username.into(),
        secret: "pw".into(),
        ..Login::default()
    };
    let (client, name) = (Client::new(), format!("{}/short:1", gateway.host));
    for logins in
        [vec![user(&gateway.host, "other")], vec![user(&gateway.host, "other"), user(&both.registry.host, "me")]]
    {
        let image = client.image(&name, &logins.into()).await.unwrap();
        client.layer(&image, 1000).await.unwrap();
    }
    let asked = both.tokens.asked();
    assert_eq!(asked.iter().map(|asked| asked.header("authorization")).collect::<Vec<_>>(), ["", BASIC]);
    assert_eq!(asked[0].path, "/token?service=it&scope=repository%3Aapp%3Apull");
    assert!(both.registry.asked().iter().all(|asked| !asked.header("authorization").starts_with("Basic")));
}

#[tokio::test]
async fn token_server_on_this_host_needs_a_setting_for_a_registry_elsewhere() {
    let tokens = Server::start(|_| Reply::new(200, r#"{"token":"t"}"#)).await;
    let (host, contents) = (tokens.host.replace("127.0.0.1", "elsewhere.test"), Contents::new());
    let challenge = format!("Bearer realm=\"http://{host}/token\"");
    // A registry behind a proxy counts as public.
    let proxy = Server::start(move |asked| match asked.header("authorization") {
        "Bearer t" => contents.serve(asked),
        _ => Reply::new(401, "").header("www-authenticate", &challenge),
    })
    .await;
    let pull = async |setting: &str| {
        let file = format!("[registry.\"registry.test\"]\nserver = \"http://registry.test\"\n{setting}\n");
        let variables = [("HTTP_PROXY".into(), proxy.host.clone()), ("NO_PROXY".into(), host.clone())].into();
        let client = Client::behind(limits(), &[("etc/orch/registries.toml", &file)], variables);
        client.image("registry.test/app:1", &login("registry.test", "me", "pw")).await
    };
    let setting = format!("token_servers = [\"{host}\"]");
    assert_says(&words(&pull("").await.unwrap_err()), &[&format!("set `{setting}` for registry.test")]);
    assert!(tokens.asked().is_empty());
    pull(&setting).await.unwrap();
    assert_eq!(tokens.asked()[0].header("authorization"), BASIC);
}

#[tokio::test]
async fn scope_of_another_form_is_passed_on_unchanged() {
    let contents = Contents::new();
    let server = Server::start(move |asked| {
        let challenge = format!("Bearer realm=\"http://{}/token\",scope=\"aws\"", asked.header("host"));
        match asked.header("authorization") {
            _ if asked.path.starts_with("/token") => Reply::new(200, r#"{"token":"t"}"#),
            "" => Reply::new(401, "").header("www-authenticate", &challenge),
            _ => contents.serve(asked),
        }
    })
    .await;
    Client::new().image(&format!("{}/app:1", server.host), &Logins::default()).await.unwrap();
    assert_eq!(server.lines()[1], "GET /token?scope=aws&scope=repository%3Aapp%3Apull");
}

#[tokio::test]
async fn registry_token_goes_to_the_registry_and_not_to_its_token_server() {
    let both = Guarded::start(
        |_, _| None,
        |asked, token| token == "mine" || (token.starts_with("token-") && asked.path.contains("/public/")),
    )
    .await;
    let host = &both.registry.host;
    let token =
        |secret: &str| Login { server: host.clone(), secret: secret.into(), registry_token: true, ..Login::default() };
    let client = Client::new();
    client.image(&both.image(), &vec![token("mine")].into()).await.unwrap();
    client.registries.login(&token("mine")).await.unwrap();
    assert!(both.tokens.asked().is_empty());
    let outdated = vec![token("old")].into();
    assert_says(&words(&client.image(&both.image(), &outdated).await.unwrap_err()), &["refuses the registry token"]);
    let image = client.image(&format!("{host}/public/app:1"), &outdated).await.unwrap();
    assert_says(&image.warnings.concat(), &["continuing without a login"]);
    assert!(both.tokens.asked().iter().all(|asked| asked.header("authorization").is_empty()));
}

#[tokio::test]
async fn authorization_of_a_download_stays_with_its_host() {
    let storage = Server::start(|_| Reply::new(200, "file")).await;
    let location = format!("http://{}/x", storage.host);
    let server = Server::start(move |_| Reply::new(302, "").header("location", &location)).await;
    let (url, options) =
        (format!("http://{}/x", server.host), DownloadOptions { authorization: Some("Bearer t"), has_checksum: false });
    Client::new().registries.download_with(&url, options, |_| Ok(())).await.unwrap();
    assert_eq!(
        [&server, &storage].map(|server| server.asked()[0].header("authorization").to_owned()),
        ["Bearer t", ""]
    );
}
