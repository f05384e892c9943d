//! Repositories on rclone's S3 server, which checks signatures and keeps objects as files, where restic checks them.

use std::collections::HashSet;
use std::io::{BufRead, BufReader, ErrorKind};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, Result};
use orch_volume_backup::{Credentials, Error, Repository, Timeouts};

use crate::creation::race;
use crate::proxy::{Fault, Proxy};
use crate::site::{MIB, Site, message, push, varied_volume};

const SECRET: &str = "very/secret+key";

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A site whose repository is reached through a proxy.
fn start() -> Result<(Site, Proxy, Server)> {
    let rclone = orch_test_needs::cached_program("rclone");
    let mut site = Site::new()?;
    let mut command = Command::new(rclone);
    command.args(["serve", "s3", "--config", "", "--addr", "127.0.0.1:0", "--auth-key", &format!("key,{SECRET}")]);
    let mut server = Server(command.arg(site.path("")).stderr(Stdio::piped()).spawn()?);
    let mut lines = BufReader::new(server.0.stderr.take().context("no pipe")?).lines().map_while(Result::ok);
    let address = lines.find_map(|line| line.split_once("http://")?.1.split('/').next()?.parse().ok());
    std::thread::spawn(move || lines.count());
    let proxy = Proxy::start(address.context("rclone did not start")?)?;
    site.access.location = format!("s3:http://{}/bucket/repository", proxy.address).parse()?;
    site.access.credentials = Some(Credentials {
        access_key_id: "key".to_owned(),
        secret_access_key: SECRET.to_owned(),
        session_token: None,
        region: None,
        certificates: None,
    });
    Ok((site, proxy, server))
}

fn answer(status: u16, code: &'static str) -> Fault {
    Fault::Answer(status, String::new(), code)
}

/// Creation, pushes, a restore and a removal that rewrites a pack.
fn life(site: &Site, timeouts: Timeouts) -> Result<()> {
    assert!(matches!(Repository::open_with(&site.access, timeouts), Err(Error::Missing { .. })));
    let mut repository = Repository::open_or_create_with(&site.access, timeouts)?;
    let first = push(&mut repository, "first", &site.volume(&[(3, MIB), (9, 10 * MIB)])?)?;
    let folder = varied_volume(site)?;
    let second = push(&mut repository, "second", &folder)?;
    assert_eq!(repository.backups()?, [first.clone(), second.clone()]);
    repository.remove(&[first])?;
    assert!(site.data_bytes()? < 5 * MIB);
    assert_eq!(repository.document(&second)?, b"second");
    site.expect(&mut repository, &second, &folder)?;
    site.restic(&["check", "--read-data"]).map(drop)
}

#[test]
fn repository_lives_on_s3_with_short_pages() -> Result<()> {
    let (site, proxy, _server) = start()?;
    let (sender, heads) = mpsc::channel();
    proxy.plan(move |head| sender.send(head.to_owned()).map_or(Fault::None, |()| Fault::None));
    life(&site, Timeouts::default())?;
    assert!(heads.try_iter().any(|head| head.contains("continuation-token=")));
    Ok(())
}

#[test]
fn errors_and_cut_connections_are_retried() -> Result<()> {
    let (site, proxy, _server) = start()?;
    let faults = [answer(503, "SlowDown"), Fault::CutAnswer, Fault::CutRequest, answer(400, "RequestTimeout")];
    let (mut seen, mut count) = (HashSet::new(), 0);
    // The first attempt of each method on each file fails.
    proxy.plan(move |head| {
        let request = head.split('?').next().unwrap().to_owned();
        if request == "PUT /bucket/repository/config" && seen.insert(request.clone()) {
            return Fault::CutAnswer;
        }
        count += usize::from(!seen.contains(&request));
        if seen.insert(request) { faults[count % faults.len()].clone() } else { Fault::None }
    });
    life(&site, Timeouts::default())
}

#[test]
fn silence_fails_a_request_and_a_slow_answer_does_not() -> Result<()> {
    let (site, proxy, _server) = start()?;
    let folder = site.volume(&[(1, MIB)])?;
    let backup = push(&mut site.open()?, "first", &folder)?;
    let timeouts = Timeouts { silence: Duration::from_millis(1500), outage: Duration::ZERO, ..Timeouts::default() };
    let mut repository = Repository::open_with(&site.access, timeouts)?;
    let pack = site.files("data")?.pop().unwrap().file_name().unwrap().to_string_lossy().into_owned();
    let mut faults = vec![Fault::Slow(Duration::from_millis(400)), Fault::Silence];
    proxy.plan(move |head| if head.contains(&pack) { faults.pop().unwrap_or(Fault::Silence) } else { Fault::None });
    site.expect(&mut repository, &backup, &folder)?;
    proxy.plan(|_| Fault::Silence);
    assert!(message(repository.backups().unwrap_err()).contains("does not answer"));
    Ok(())
}

#[test]
fn refusals_are_explained_without_secrets() -> Result<()> {
    let (mut site, proxy, _server) = start()?;
    let (folder, mut repository) = (site.volume(&[(1, 1000)])?, site.open()?);
    let backup = push(&mut repository, "first", &folder)?;

    proxy.plan(|head| if head.starts_with("GET") { Fault::None } else { answer(403, "AccessDenied") });
    site.expect(&mut repository, &backup, &folder)?;
    assert!(message(push(&mut repository, "second", &folder).unwrap_err()).contains("403 Forbidden: AccessDenied"));

    proxy.plan(|head| if head.starts_with("PUT /bucket/repository/data") { answer(507, "Full") } else { Fault::None });
    assert!(push(&mut repository, "second", &folder).unwrap_err().hint().unwrap().contains("free space"));

    // A list that fails must not count as empty.
    proxy.plan(|head| if head.contains("snapshots%2F") { answer(404, "NoSuchBucket") } else { Fault::None });
    assert!(repository.remove(&[]).is_err());

    let elsewhere = TcpListener::bind("127.0.0.1:0")?;
    let headers = format!("location: http://{}/\r\nx-amz-bucket-region: eu-west-1\r\n", elsewhere.local_addr()?);
    proxy.plan(move |_| Fault::Answer(307, headers.clone(), "TemporaryRedirect"));
    assert!(message(repository.backups().unwrap_err()).contains("eu-west-1"));
    elsewhere.set_nonblocking(true)?;
    assert_eq!(elsewhere.accept().unwrap_err().kind(), ErrorKind::WouldBlock);

    proxy.plan(|_| Fault::None);
    site.access.credentials.as_mut().unwrap().secret_access_key.push('x');
    let error = site.open().unwrap_err();
    assert!(error.hint().unwrap().contains("AWS_SECRET_ACCESS_KEY"));
    let shown = format!("{error:?} {:?}", site.access.credentials);
    assert!(shown.contains("SignatureDoesNotMatch") && !shown.contains(SECRET) && !shown.contains("X-Amz"), "{shown}");
    site.check().map(drop)
}

#[test]
fn push_outlasts_an_outage_and_its_uploads_have_signed_checksums() -> Result<()> {
    let (site, proxy, _server) = start()?;
    let (folder, mut repository) = (site.volume(&[(1, 1000)])?, site.open()?);
    // One more than a server gets that has never answered.
    let (mut refusals, (sender, heads)) = (0..8, mpsc::channel());
    proxy.plan(move |head| match head.starts_with("PUT") && sender.send(head.to_owned()).is_ok() {
        true if refusals.next().is_some() => answer(503, "SlowDown"),
        _ => Fault::None,
    });
    let backup = push(&mut repository, "first", &folder)?;
    assert!(
        heads.try_iter().all(|head| head.contains("SignedHeaders=content-md5") && head.contains("\ncontent-md5: "))
    );
    site.expect(&mut repository, &backup, &folder).map(drop)
}

#[test]
fn region_that_the_server_names_is_used() -> Result<()> {
    let (site, proxy, _server) = start()?;
    let refusal = Fault::Answer(400, "x-amz-bucket-region: garage\r\n".to_owned(), "AuthorizationHeaderMalformed");
    proxy.plan(move |head| if head.contains("%2Fgarage%2F") { Fault::None } else { refusal.clone() });
    push(&mut site.open()?, "first", &site.volume(&[(1, 1000)])?)?;
    Ok(())
}

#[test]
fn retries_end() -> Result<()> {
    let (site, proxy, _server) = start()?;
    proxy.plan(|_| answer(500, "InternalError"));
    assert!(message(site.open().unwrap_err()).contains("InternalError"));
    Ok(())
}

#[test]
fn prefixes_are_apart_and_never_created_among_other_objects() -> Result<()> {
    let (mut site, proxy, _server) = start()?;
    site.open()?;
    site.access.location = format!("s3:http://{}/bucket", proxy.address).parse()?;
    assert!(matches!(site.open(), Err(Error::Occupied { .. })));
    for prefix in ["repo", "a b+c&d/é"] {
        site.access.location = format!("s3:http://localhost:{}/bucket/{prefix}", proxy.address.port()).parse()?;
        let mut repository = site.open()?;
        let backup = crate::site::commit(&mut repository, "first", &[], &[])?;
        assert_eq!(repository.backups()?, [backup]);
    }
    Ok(())
}

#[test]
fn racing_creators_get_one_repository_without_conditional_writes() -> Result<()> {
    let (site, proxy, _server) = start()?;
    proxy.plan(|_| Fault::Unconditional);
    race(&site)
}

#[test]
fn small_files_are_restored_with_few_requests() -> Result<()> {
    let (site, proxy, _server) = start()?;
    let (folder, mut repository) = (site.volume(&[])?, site.open()?);
    for number in 0..640 {
        std::fs::create_dir(folder.join(number.to_string()))?;
        std::fs::write(folder.join(format!("{number}/file")), number.to_string())?;
    }
    let backup = push(&mut repository, "first", &folder)?;
    let (sender, heads) = mpsc::channel();
    proxy.plan(move |head| sender.send(head.to_owned()).map_or(Fault::None, |()| Fault::None));
    site.expect(&mut repository, &backup, &folder)?;
    assert!(heads.try_iter().filter(|head| head.contains("range: bytes=")).count() < 20);
    Ok(())
}
