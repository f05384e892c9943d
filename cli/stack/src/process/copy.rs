//! `cp`: tar streams between a container and the local file system. The node resolves and scopes paths in the container; this side packs
//! and unpacks with the `tar` library.

use std::fs::Permissions;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result};
use orch_api::client::Client;
use orch_api::query::{PathQuery, UnpackQuery};
use orch_api::routes;
use orch_console::args::Cp;
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;

mod link;

use crate::client::chunks::chunks;
use crate::project::{names, stack_file};

/// Source or destination of a copy.
enum Side {
    Container(String, String),
    Local(PathBuf),
    Stream,
}

/// Parses `NAME:PATH`, a path, or `-`. A colon after a slash belongs to the path.
fn parse_side(text: &str) -> Side {
    if text == "-" {
        return Side::Stream;
    }
    match text.split_once(':') {
        Some((name, path)) if !name.is_empty() && !name.contains('/') && !name.starts_with('.') => {
            Side::Container(name.to_owned(), path.to_owned())
        }
        _ => Side::Local(PathBuf::from(text)),
    }
}

/// `cp` of a stack.
pub async fn stack(settings: &Settings, args: Cp) -> Result<Exit> {
    let stack = stack_file::name_to_change(settings)?;
    let client = connect(settings)?;
    let containers = async |service: String| -> Result<Vec<String>> {
        let tasks = names::with_container(&client, &stack, &service).await?;
        let found: Vec<String> = tasks
            .into_iter()
            .filter(|task| args.index.is_none_or(|index| index == task.slot))
            .map(|task| task.status.container)
            .collect();
        if found.is_empty() {
            return Err(Failure::new(Exit::Failed, format!("service {service} has no matching container"))
                .hint(format!("`orch ps -a` lists all containers; `orch create {service}` creates one"))
                .into());
        }
        Ok(found)
    };
    match (parse_side(&args.source), parse_side(&args.destination)) {
        (Side::Container(service, path), to) => {
            let from = containers(service).await?;
            copy_out(&client, from.first().map_or("", String::as_str), &path, to, args.follow_link).await
        }
        (from, Side::Container(service, path)) => {
            let mut to = containers(service).await?;
            if matches!(from, Side::Stream) && to.len() > 1 {
                printer::say(notice::input_for_first_replica());
                to.truncate(1);
            }
            for container in to {
                copy_in(&client, &from, &container, &path, args.archive, args.follow_link).await?;
            }
            Ok(Exit::Done)
        }
        _ => Err(no_container().into()),
    }
}

fn no_container() -> Failure {
    Failure::usage("source or destination must be in a container: NAME:PATH")
}

/// `container cp`.
pub async fn containers(
    settings: &Settings,
    archive: bool,
    follow: bool,
    source: &str,
    destination: &str,
) -> Result<Exit> {
    let client = connect(settings)?;
    match (parse_side(source), parse_side(destination)) {
        (Side::Container(container, path), to) => copy_out(&client, &container, &path, to, follow).await,
        (from, Side::Container(container, path)) => {
            copy_in(&client, &from, &container, &path, archive, follow).await?;
            Ok(Exit::Done)
        }
        _ => Err(no_container().into()),
    }
}

async fn copy_out(client: &Client, container: &str, path: &str, to: Side, follow: bool) -> Result<Exit> {
    let source = if follow { link::resolve(client, container, path).await? } else { path.to_owned() };
    let mut archive = client.send(link::archive(container, &source)).await?;
    let destination = match to {
        Side::Container(..) => return Err(Failure::usage("cannot copy from container to container").into()),
        Side::Stream => {
            while let Some(bytes) = archive.next().await? {
                printer::bytes(&bytes);
            }
            return Ok(Exit::Done);
        }
        Side::Local(path) => link::follow_links(path),
    };
    orch_console::output_file::check(&destination)?;
    if destination.as_os_str().as_encoded_bytes().ends_with(b"/") && !destination.is_dir() && !is_content(path) {
        return Err(no_folder(&destination.to_string_lossy(), "locally").into());
    }
    // The copy has the name of the link, not that of its target.
    let name = if source == path {
        None
    } else {
        Some(path.trim_end_matches('/').rsplit('/').next().unwrap_or_default().to_owned())
    };
    let names = Names { first: name, content: is_content(path) };
    // A pipe to an unpacking thread, so that a large copy needs little memory.
    let (reader, mut writer) = std::io::pipe().context("create a pipe")?;
    let unpack = std::thread::spawn(move || unpack(reader, &destination, &names));
    let mut broken = None;
    loop {
        match archive.next().await {
            Ok(Some(bytes)) => {
                use std::io::Write;
                if writer.write_all(&bytes).is_err() {
                    break;
                }
            }
            Ok(None) => break,
            Err(e) => {
                broken = Some(e);
                break;
            }
        }
    }
    drop(writer);
    let unpacked = unpack.join().map_err(|_| anyhow::anyhow!("unpacking failed unexpectedly"))?;
    if let Some(e) = broken {
        return Err(e.into());
    }
    unpacked?;
    Ok(Exit::Done)
}

/// A destination that ends with `/` must be an existing folder.
fn no_folder(path: &str, place: &str) -> Failure {
    Failure::new(Exit::Failed, format!("folder {path} does not exist {place}"))
        .hint("create it first, or omit the trailing `/` to give the copy that name")
}

/// Whether a path ends with `.`: then the content of the folder is copied, not the folder.
fn is_content(path: &str) -> bool {
    path.trim_end_matches('/').rsplit('/').next() == Some(".")
}

/// How names of the archive are changed.
struct Names {
    /// Replaces the name of the source.
    first: Option<String>,
    /// Removes the name of the source.
    content: bool,
}

/// Unpacks to the destination. As with Docker, the source keeps its name in an existing directory, else it gets the name of the
/// destination.
fn unpack(reader: impl std::io::Read, destination: &Path, names: &Names) -> Result<()> {
    let into = destination.is_dir();
    let base = if into {
        destination
    } else {
        destination.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
    };
    let mut archive = tar::Archive::new(reader);
    archive.set_preserve_permissions(true);
    archive.set_overwrite(true);
    // An archive of `FOLDER/.` begins with `.` or with the name of the folder.
    let mut begins_with_dot = None;
    let mut closed = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        let is_dot = path.components().next() == Some(Component::CurDir);
        let is_unnamed = *begins_with_dot.get_or_insert(is_dot);
        let strip = names.content && !is_unnamed;
        let Some(target) = target_of(&path, destination, names, Layout { into, is_unnamed, strip })? else { continue };
        let kind = entry.header().entry_type();
        if kind.is_fifo() || kind.is_character_special() || kind.is_block_special() {
            printer::say(notice::special_file_skipped(&path.display()));
            continue;
        }
        // `unpack_in` follows no link out of the base and refuses `..`. Hard links refer to paths of the archive, so they need new targets
        // when names change.
        let renamed = !into || strip || names.first.is_some();
        if kind.is_hard_link() && renamed {
            let link = entry.link_name()?.map(|link| link.into_owned()).unwrap_or_default();
            let below = link.components().skip(1).collect::<PathBuf>();
            let above = match &names.first {
                _ if strip => PathBuf::new(),
                Some(name) if into => PathBuf::from(name),
                _ => destination.file_name().map(PathBuf::from).unwrap_or_default(),
            };
            std::fs::hard_link(base.join(above.join(below)), base.join(&target))
                .with_context(|| format!("link {}", target.display()))?;
            continue;
        }
        let full = base.join(&target);
        if !renamed {
            if !entry.unpack_in(base).with_context(|| format!("unpack {}", path.display()))? {
                continue;
            }
        } else {
            if let Some(parent) = full.parent() {
                std::fs::create_dir_all(parent).with_context(|| format!("create {}", parent.display()))?;
            }
            check_for_links(base, &target)?;
            entry.unpack(&full).with_context(|| format!("unpack {}", full.display()))?;
        }
        if kind.is_dir()
            && let Some(rights) = make_writable(&full)?
        {
            closed.push((full, rights));
        }
    }
    for (folder, rights) in closed.into_iter().rev() {
        std::fs::set_permissions(&folder, rights).with_context(|| format!("set the mode of {}", folder.display()))?;
    }
    Ok(())
}

/// How the entries of an archive map to the destination.
struct Layout {
    /// The destination is an existing directory.
    into: bool,
    /// The archive begins with `.`, not with the name of the source.
    is_unnamed: bool,
    /// The name of the source is removed from each path.
    strip: bool,
}

/// Where an entry goes, relative to the folder that is unpacked to; `None` for an entry that is that folder itself.
fn target_of(path: &Path, destination: &Path, names: &Names, layout: Layout) -> Result<Option<PathBuf>> {
    let Layout { into, is_unnamed, strip } = layout;
    let mut components = path.components().filter(|part| !matches!(part, Component::CurDir));
    let first = components.next();
    let rest: PathBuf = components.collect();
    let plain = |part: Component<'_>| matches!(part, Component::Normal(_));
    if first.is_some_and(|part| !plain(part)) || !rest.components().all(plain) {
        anyhow::bail!("the archive contains the path {}, which is outside of the destination", path.display());
    }
    let target = match (into, first) {
        (true, None) => return Ok(None),
        (false, None) => destination.file_name().map(PathBuf::from).unwrap_or_default(),
        (false, Some(first)) if is_unnamed => {
            let name = destination.file_name().map(Path::new).unwrap_or(Path::new(""));
            [Component::Normal(name.as_os_str()), first].into_iter().chain(rest.components()).collect()
        }
        (true, Some(_)) if strip && rest.as_os_str().is_empty() => return Ok(None),
        (true, Some(_)) if strip => rest,
        (true, Some(first)) => {
            let name = names.first.as_ref().map_or(first.as_os_str(), |name| name.as_ref());
            if rest.as_os_str().is_empty() { PathBuf::from(name) } else { Path::new(name).join(&rest) }
        }
        (false, Some(_)) => {
            let name = destination.file_name().map(PathBuf::from).unwrap_or_default();
            if rest.as_os_str().is_empty() { name } else { name.join(&rest) }
        }
    };
    Ok(Some(target))
}

/// Lets the owner fill a folder: only root can fill a read-only one. Returns the former rights, if they have changed.
fn make_writable(folder: &Path) -> std::io::Result<Option<Permissions>> {
    let rights = match folder.symlink_metadata() {
        Ok(found) if found.is_dir() => found.permissions(),
        _ => return Ok(None),
    };
    if rights.mode() & 0o700 == 0o700 {
        return Ok(None);
    }
    std::fs::set_permissions(folder, Permissions::from_mode(rights.mode() | 0o700))?;
    Ok(Some(rights))
}

/// Refuses to write through a symbolic link that an earlier entry created.
fn check_for_links(base: &Path, target: &Path) -> Result<()> {
    let mut at = base.to_path_buf();
    let parts: Vec<_> = target.components().collect();
    for part in parts.iter().take(parts.len().saturating_sub(1)) {
        at.push(part);
        if at.symlink_metadata().is_ok_and(|found| found.file_type().is_symlink()) {
            anyhow::bail!("the archive writes through the symbolic link {}", at.display());
        }
    }
    Ok(())
}

async fn copy_in(client: &Client, from: &Side, container: &str, path: &str, archive: bool, follow: bool) -> Result<()> {
    let unpack = |directory: &str, follow: bool| {
        let query = UnpackQuery { path: directory.to_owned(), owners: archive, follow, ..UnpackQuery::default() };
        routes::WRITE_ARCHIVE.with([container], &query)
    };
    match from {
        Side::Container(..) => Err(Failure::usage("cannot copy from container to container").into()),
        Side::Stream => {
            client.upload(unpack(path, false), chunks(tokio::io::stdin())).await?;
            Ok(())
        }
        Side::Local(source) => {
            source.symlink_metadata().with_context(|| format!("find {}", source.display()))?;
            let content = is_content(&source.to_string_lossy());
            // A link keeps its own name; only the names of `..` and `/` must be resolved.
            let named = source.file_name().map(std::ffi::OsStr::to_owned);
            let named = named.or_else(|| source.canonicalize().ok()?.file_name().map(std::ffi::OsStr::to_owned));
            let name = named.unwrap_or_default().to_string_lossy().into_owned();
            let source = if follow || content { source.canonicalize()? } else { source.clone() };
            let query = PathQuery { path: path.to_owned(), follow: false };
            // In an existing directory the source keeps its name, else it gets the name of the destination.
            let is_directory = client.call(&routes::IS_DIRECTORY, [container], &query).await?;
            let (directory, name) = if is_directory {
                (path.to_owned(), if content { ".".to_owned() } else { name })
            } else if path.ends_with('/') {
                return Err(no_folder(path, "in the container").into());
            } else {
                let (parent, last) = path.trim_end_matches('/').rsplit_once('/').unwrap_or(("", path));
                (if parent.is_empty() { "/".to_owned() } else { parent.to_owned() }, last.to_owned())
            };
            let (reader, writer) = std::io::pipe().context("create a pipe")?;
            let pack = std::thread::spawn(move || pack(writer, &source, &name));
            let file = tokio::fs::File::from_std(std::fs::File::from(std::os::fd::OwnedFd::from(reader)));
            // A link at the destination is followed, as with `docker cp`.
            client.upload(unpack(&directory, !is_directory), chunks(file)).await?;
            pack.join().map_err(|_| anyhow::anyhow!("packing failed unexpectedly"))?
        }
    }
}

/// Packs a file or a folder. Sockets are skipped: an archive cannot hold them, and they are useless without their process.
fn pack(writer: impl std::io::Write, source: &Path, name: &str) -> Result<()> {
    let mut builder = tar::Builder::new(writer);
    builder.follow_symlinks(false);
    let mut left = vec![(source.to_owned(), PathBuf::from(name))];
    while let Some((path, name)) = left.pop() {
        let read = || format!("read {}", path.display());
        let kind = path.symlink_metadata().with_context(read)?.file_type();
        if kind.is_socket() {
            printer::say(notice::socket_skipped(&path.display()));
            continue;
        }
        builder.append_path_with_name(&path, &name).with_context(read)?;
        if kind.is_dir() {
            for entry in path.read_dir().with_context(read)? {
                let entry = entry.with_context(read)?;
                left.push((entry.path(), name.join(entry.file_name())));
            }
        }
    }
    builder.finish()?;
    Ok(())
}
