//! `login` and `logout`.

use std::io::{BufRead, IsTerminal, Read, Write};

use anyhow::Result;
use orch_api::error::chain;
use orch_api::registry::{LoginRequest, RegistryLogin};
use orch_api::routes;
use orch_console::args::{Login, Logout};
use orch_console::connect::connect;
use orch_console::credentials::{LoginStore, Server, StoreError, Stored};
use orch_console::exit::{Exit, Failure};
use orch_console::settings::Settings;
use orch_console::{printer, terminal};
use orch_notice as notice;
use orch_stack::client::each::Failures;

/// Tokens have some kilobytes; longer input is not a password.
const PASSWORD_SIZE_MAX_BYTES: u64 = 64 << 10;

/// `login`: asks for the credentials, verifies them at the registry, and stores them.
pub(crate) async fn login(settings: &Settings, args: Login) -> Result<Exit> {
    let server = server(args.server.as_deref())?;
    let store = LoginStore::of_process().map_err(failure)?;
    // Before asking for a password, check that it can be stored.
    store.check().map_err(failure)?;
    let client = connect(settings)?;
    if args.password.is_some() {
        printer::say(notice::password_in_process_list());
    }
    // Without options, a stored login that still works is enough: scripts log in "if necessary" in this way.
    if args.username.is_none()
        && args.password.is_none()
        && !args.password_stdin
        && let Some((login, _)) = store.used(&server).await
        && client.call(&routes::REGISTRY_LOGIN, [], &LoginRequest { login }).await.is_ok()
    {
        if !settings.quiet {
            printer::message(&format!("logged in to {server} with the stored login"));
        }
        return Ok(Exit::Done);
    }
    let (username, secret) = ask(&server, args)?;
    let mut login =
        RegistryLogin { server: server.to_string(), username, secret, identity_token: false, registry_token: false };
    let request = LoginRequest { login: login.clone() };
    let answer = client.call(&routes::REGISTRY_LOGIN, [], &request).await?;
    if !answer.identity_token.is_empty() {
        login.secret = answer.identity_token;
        login.identity_token = true;
    }
    let kept = store.save(&server, &login).await.map_err(failure)?;
    if !settings.quiet {
        printer::message(&match &kept {
            Stored::ByHelper(helper) => format!("logged in to {server}; the login is stored by {helper}"),
            Stored::InFile(path) => {
                format!("logged in to {server}; the password is stored unencrypted in {}", path.display())
            }
        });
    }
    if let Some((used, place)) = store.used(&server).await
        && used.secret != login.secret
    {
        printer::say(notice::other_login_wins(&place, &server));
    }
    Ok(Exit::Done)
}

/// The registry; Docker Hub if none is given.
fn server(typed: Option<&str>) -> Result<Server, Failure> {
    let typed = typed.unwrap_or_default();
    let server = Server::of_host(typed);
    let valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '[' | ']');
    if server.host.starts_with('-') || !server.host.chars().all(valid) {
        return Err(Failure::usage(format!("invalid registry: {typed}")).hint("use for example registry.example:5000"));
    }
    Ok(server)
}

/// User name and password, from options, standard input or the terminal.
fn ask(server: &Server, args: Login) -> Result<(String, String), Failure> {
    let terminal = std::io::stdin().is_terminal();
    let cancelled = || Failure::new(Exit::Code(130), "not logged in");
    let prompt = |text: &str| {
        let mut stderr = std::io::stderr().lock();
        let _ = write!(stderr, "{text}").and_then(|()| stderr.flush());
    };
    let username = match args.username {
        Some(username) => username,
        None if !terminal || args.password_stdin => {
            return Err(Failure::usage("-u is required without a terminal")
                .hint("use `orch login -u USER --password-stdin REGISTRY < FILE`"));
        }
        None => {
            prompt(&format!("username for {server}: "));
            let mut line = String::new();
            std::io::stdin().lock().read_line(&mut line).map_err(|_| cancelled())?;
            line.trim().to_owned()
        }
    };
    if username.is_empty() {
        return Err(Failure::usage("the username is empty"));
    }
    let secret = match args.password {
        Some(password) => password,
        None if args.password_stdin => {
            let mut text = String::new();
            let read = std::io::stdin().lock().take(PASSWORD_SIZE_MAX_BYTES).read_to_string(&mut text);
            read.map_err(|e| Failure::new(Exit::Failed, format!("read the password from standard input: {e}")))?;
            // Remove the newline at the end of the input.
            text.trim_end_matches(['\r', '\n']).to_owned()
        }
        None if !terminal => {
            return Err(Failure::usage("cannot ask for a password without a terminal").hint("use --password-stdin"));
        }
        None => {
            prompt(&format!("password or token for {username}: "));
            let typed = terminal::read_hidden();
            prompt("\n");
            typed.ok_or_else(cancelled)?
        }
    };
    if secret.is_empty() {
        return Err(Failure::usage("the password is empty"));
    }
    Ok((username, secret))
}

/// `logout`. As with Docker, a missing login is not an error.
pub(crate) async fn logout(settings: &Settings, args: Logout) -> Result<Exit> {
    let store = LoginStore::of_process().map_err(failure)?;
    let servers = if args.all {
        store.servers().await.map_err(failure)?.into_iter().collect()
    } else {
        vec![server(args.server.as_deref())?]
    };
    if servers.is_empty() {
        printer::message(&format!("no logins in {}", store.path().display()));
    }
    let names: Vec<String> = servers.iter().map(Server::to_string).collect();
    let mut failures = Failures::new(&names, settings.color_stderr, settings.dialect);
    for server in &servers {
        failures.add(remove(settings, &store, server).await)?;
    }
    failures.into_result()
}

async fn remove(settings: &Settings, store: &LoginStore, server: &Server) -> Result<()> {
    let known = store.remove(server).await.map_err(failure)?;
    if !settings.quiet {
        printer::message(&if known { format!("logged out of {server}") } else { format!("not logged in to {server}") });
    }
    if let Some((_, place)) = store.used(server).await {
        printer::say(notice::other_login_stays(&place, &server));
    }
    Ok(())
}

/// Adds a hint to an error of the login store.
fn failure(fault: StoreError) -> Failure {
    let hint = match &fault {
        StoreError::NoFolder => "set HOME or DOCKER_CONFIG",
        StoreError::File(_) => "repair the file, or set DOCKER_CONFIG to another folder; nothing was written",
        StoreError::Helper { .. } => {
            "install or repair the helper, or remove it from `credsStore` or `credHelpers` in that file"
        }
    };
    Failure::new(Exit::Failed, chain(&fault)).hint(hint)
}
