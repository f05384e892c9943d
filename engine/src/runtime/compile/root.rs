//! Compiles the root file system of a plan: layers mounted detached, bind sources cloned, everything else as operations.

mod idmapped;

use std::ffi::{CStr, CString};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, open, openat};
use nix::sys::stat::{Mode, mkdirat};

use super::super::empty_mounts;
use super::super::plan::{LaunchPlan, MountSource, PlannedMount, Propagation, RootPlan};
use super::{Compiler, LaunchError, open_error, text};
use crate::cgroup::Cgroup;
use crate::files::whiteout::{overlay_option, overlay_option_suffix};
use crate::host::privilege::Privilege;
use crate::sys::child::{Base, Entry, Op, OverlayOptions, Place, Root};
use crate::sys::raw::{self, MountAttr};
use crate::sys::{beneath, inherit, overlay_of_single_layers, own};

/// fsconfig(2) copies at most this many bytes of a string, including the NUL.
const MAX_FSCONFIG_BYTES: usize = 256;

/// mount(2) copies at most one page of options.
const PAGE_BYTES: usize = 4096;
/// The devices of every container, with their major and minor numbers.
const DEFAULT_DEVICES: [(&CStr, u32, u32); 6] =
    [(c"null", 1, 3), (c"zero", 1, 5), (c"full", 1, 7), (c"random", 1, 8), (c"urandom", 1, 9), (c"tty", 5, 0)];

/// What an error says about an operation.
#[derive(Debug, Clone, Default)]
pub(in crate::runtime) struct OpName {
    pub(in crate::runtime) target: String,
    /// The path of the host, for a bind mount.
    source: Option<PathBuf>,
}

impl OpName {
    /// Why the mount has failed, if one side is a file and the other a folder.
    pub(in crate::runtime) fn mismatch(&self, errno: Errno) -> Option<String> {
        let source = self.source.as_ref()?;
        let why = match (errno, fs::read_dir(source).map(|mut entries| entries.next().is_none())) {
            (Errno::ENOTDIR, Ok(true)) => {
                "the host has an empty folder, and the image a file; a missing source is created as a folder, so replace it by the file"
            }
            (Errno::ENOTDIR, Ok(false)) => "the host has a folder, and the image a file",
            (Errno::EINVAL | Errno::ENOTDIR, Err(_)) if source.is_file() => {
                "the host has a file, and the image a folder, or a file above it"
            }
            _ => return None,
        };
        Some(format!("cannot mount {} on {}: {why}", source.display(), self.target))
    }
}

impl Compiler<'_> {
    /// The root, and the name of each of its operations for errors.
    pub(super) fn root(&mut self, plan: &LaunchPlan, cgroup: &Cgroup) -> Result<(Root, Vec<OpName>), LaunchError> {
        if plan.root.volatile {
            forget_volatile(&plan.root.work)?;
        }
        let base = match self.own_ids {
            Some(_) if plan.root.lower.is_empty() => Base::Tree(self.idmapped(&plan.root.upper)?),
            None if plan.root.lower.is_empty() => Base::Tree(self.keep(directory_root(&plan.root.upper)?)),
            Some(_) => Base::Idmapped(self.idmapped_layers(&plan.root)?),
            None => self.overlay(&plan.root)?,
        };
        let mut ops = Vec::new();
        let mut names = Vec::new();
        for mount in &plan.mounts {
            for op in self.mount(mount, plan, cgroup)? {
                ops.push(op);
                let source = if let MountSource::Bind { source, subpath, .. } = &mount.source
                    && subpath.is_empty()
                {
                    Some(source)
                } else {
                    None
                };
                names.push(OpName { target: mount.target.clone(), source: source.cloned() });
            }
        }
        for device in &plan.devices {
            names.push(OpName { target: device.target.clone(), source: None });
            if plan.binds_devices && device.mode & libc::S_IFMT != libc::S_IFIFO {
                ops.push(self.bind_device(&device.source, &device.target)?);
                continue;
            }
            let (directory, name) = device.target.rsplit_once('/').unwrap_or(("", &device.target));
            let directory = if directory.is_empty() { "/" } else { directory };
            let name = text("a device", name)?;
            let (uid, gid) = (self.owner(device.uid), self.owner(device.gid));
            let node = Entry::Node { name, mode: device.mode, device: device.device, uid, gid };
            ops.push(Op::Populate { directory: text("a device", directory)?, entries: vec![node] });
        }
        // Masks come last, since other mounts could cover them.
        for (paths, read_only) in [(&plan.read_only_paths, true), (&plan.masked, false)] {
            for path in paths {
                let target = text("a masked path", path)?;
                ops.push(if read_only { Op::ReadOnly { target } } else { Op::Mask { target } });
                names.push(OpName { target: path.clone(), source: None });
            }
        }
        let mountpoint = path_text(&plan.root.mountpoint)?;
        // In a user namespace the kernel mounts procfs and sysfs only where they are visible already.
        let needs_host_paths = !matches!(base, Base::Tree(_))
            || !plan.hooks.is_empty()
            || ops.iter().any(|op| matches!(op, Op::Foreign { .. }))
            || Privilege::current().is_in_user_namespace;
        let empty_mounts = (!needs_host_paths)
            .then(|| self.host.empty_mounts.get_or_init(|| empty_mounts::create(&mountpoint)))
            .and_then(|namespace| namespace.as_ref().map(AsRawFd::as_raw_fd));
        let (mountpoint, scratch) = match empty_mounts {
            Some(_) => (c"/".to_owned(), empty_mounts::SCRATCH.to_owned()),
            None => (mountpoint, path_text(&plan.root.upper)?),
        };
        let root = Root {
            base,
            empty_mounts,
            mountpoint,
            scratch,
            read_only: plan.root.read_only,
            no_devices: plan.root.no_devices,
            ops,
        };
        Ok((root, names))
    }

    /// The layers as a detached tree; as options for mount(2) before Linux 6.8, whose fsconfig lacks `lowerdir+` and accepts only 256
    /// bytes of `lowerdir`.
    fn overlay(&mut self, root: &RootPlan) -> Result<Base, LaunchError> {
        if self.host.is_old_kernel {
            return overlay_options(root).map(Base::Options);
        }
        let refused = |what: &str| {
            let what = what.to_owned();
            move |errno: Errno| LaunchError::Overlay { what, source: errno.into() }
        };
        let Some(context) = overlay_of_single_layers().map_err(refused("fsopen"))? else {
            return overlay_options(root).map(Base::Options);
        };
        let set = |key: &CStr, value: &CStr| raw::fsconfig_string(context.as_raw_fd(), key, value);
        set(c"source", c"overlay").map_err(refused("source"))?;
        // With an index, the layer could not be accessed while a previous mount is still being unmounted.
        set(c"index", c"off").map_err(refused("index=off"))?;
        for lower in root.lower.iter().rev() {
            let value = self.short_path(lower)?;
            match set(c"lowerdir+", &value) {
                Err(Errno::EINVAL) => return overlay_options(root).map(Base::Options),
                other => other.map_err(refused(&format!("lowerdir+={}", lower.display())))?,
            }
        }
        for (key, path) in [(c"upperdir", &root.upper), (c"workdir", &root.work)] {
            let value = self.short_path(path)?;
            set(key, &value).map_err(refused(&format!("{}={}", key.to_string_lossy(), path.display())))?;
        }
        if root.volatile {
            raw::fsconfig_flag(context.as_raw_fd(), c"volatile").map_err(refused("volatile"))?;
        }
        if let Some(option) = overlay_option() {
            raw::fsconfig_flag(context.as_raw_fd(), option).map_err(refused("userxattr"))?;
        }
        raw::fsconfig_create(context.as_raw_fd()).map_err(refused("create"))?;
        let tree = raw::fsmount(context.as_raw_fd(), 0).map_err(refused("fsmount"))?;
        Ok(Base::Tree(self.keep(own(tree))))
    }

    fn bind_device(&mut self, source: &Path, target: &str) -> Result<Op, LaunchError> {
        let tree = bind_tree((source, ""), false, false, 0)?;
        Ok(Op::Tree { tree: self.keep(tree), target: text("a device", target)?, place: Place::File })
    }

    fn directory(&mut self, path: &Path) -> Result<RawFd, LaunchError> {
        let name = path_text(path)?;
        let fd = raw::openat(libc::AT_FDCWD, &name, libc::O_PATH | libc::O_DIRECTORY)
            .map_err(|errno| open_error("open the directory", path, errno))?;
        Ok(self.keep(own(fd)))
    }

    /// A path that fits fsconfig(2).
    fn short_path(&mut self, path: &Path) -> Result<CString, LaunchError> {
        if path.as_os_str().len() < MAX_FSCONFIG_BYTES {
            return path_text(path);
        }
        let fd = self.directory(path)?;
        text("a layer", &format!("/proc/self/fd/{fd}"))
    }

    fn mount(&mut self, mount: &PlannedMount, plan: &LaunchPlan, cgroup: &Cgroup) -> Result<Vec<Op>, LaunchError> {
        let target = text("a mount's target", &mount.target)?;
        let attrs = mount.attrs;
        let fresh = |kind: &'static CStr, options: &[(&str, &str)], place: Place| -> Result<Op, LaunchError> {
            let pair = |(key, value): &(&str, &str)| Ok((text("a mount option", key)?, text("a mount option", value)?));
            let mut options = options.iter().map(pair).collect::<Result<Vec<_>, LaunchError>>()?;
            if options.iter().all(|(key, _)| key.as_c_str() != c"source") {
                // The device that mount(8) shows.
                options.push((c"source".to_owned(), kind.to_owned()));
            }
            let terminals = kind == c"devpts";
            Ok(Op::Fresh { kind, options, attrs, target: target.clone(), place, inherit_mode: false, terminals })
        };
        Ok(match &mount.source {
            MountSource::Proc => vec![Op::Proc { target, attrs }],
            MountSource::Sys => vec![fresh(c"sysfs", &[], Place::Ordinary)?],
            MountSource::Mqueue => vec![fresh(c"mqueue", &[], Place::Directory)?],
            // gid 5 is `tty` in every distribution; the group of a terminal controls who may write to it.
            MountSource::DevPts => {
                let terminal_group = self.owner(5).to_string();
                vec![fresh(
                    c"devpts",
                    &[("newinstance", ""), ("ptmxmode", "0666"), ("mode", "0620"), ("gid", &terminal_group)],
                    Place::Directory,
                )?]
            }
            MountSource::Dev => {
                let mut ops = vec![
                    fresh(c"tmpfs", &[("mode", "755"), ("size", "65536k")], Place::Ordinary)?,
                    default_devices(&target, (!plan.binds_devices).then(|| self.owner(0))),
                ];
                for (name, ..) in DEFAULT_DEVICES.iter().filter(|_| plan.binds_devices) {
                    let path = format!("/dev/{}", name.to_string_lossy());
                    ops.push(self.bind_device(path.as_ref(), &path)?);
                }
                ops
            }
            MountSource::Cgroup => self.cgroup(mount, plan, cgroup)?,
            MountSource::Tmpfs { options, inherit_mode } => {
                let options = self.with_own_ids(options)?;
                let options: Vec<_> = options.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
                let mut op = fresh(c"tmpfs", &options, Place::Directory)?;
                if let Op::Fresh { inherit_mode: inherit, .. } = &mut op {
                    *inherit = *inherit_mode;
                }
                vec![op]
            }
            MountSource::Bind { source, subpath, create, recursive, replace, mapped, propagation, watched } => {
                if *create {
                    make_source(source)?;
                }
                let tree = self.bind(source, subpath, (*recursive, *propagation), attrs, *mapped)?;
                let stat = raw::fstat(tree.as_raw_fd()).map_err(|errno| open_error("look at", source, errno))?;
                // A generated file is in the run directory, which is mostly mounted with `noexec`.
                if !mapped && stat.st_mode & 0o111 != 0 && attrs & raw::MOUNT_ATTR_NOEXEC == 0 {
                    let attr = MountAttr { clear: raw::MOUNT_ATTR_NOEXEC, ..MountAttr::default() };
                    raw::mount_setattr(tree.as_raw_fd(), false, &attr)
                        .map_err(|errno| open_error("allow the execution of", source, errno))?;
                }
                let place = match (stat.st_mode & libc::S_IFMT == libc::S_IFDIR, *replace) {
                    (true, _) => Place::Directory,
                    (false, true) => Place::Replaceable,
                    (false, false) => Place::File,
                };
                if *watched && matches!(stat.st_mode & libc::S_IFMT, libc::S_IFDIR | libc::S_IFREG) {
                    self.watched.push((source.clone(), tree.as_raw_fd()));
                }
                vec![Op::Tree { tree: self.keep(tree), target, place }]
            }
            MountSource::Layers { lower, subpath } => {
                let tree = image_tree(lower, &plan.root.mountpoint, attrs)?;
                vec![Op::Part { tree: self.keep(tree), subpath: text("a subpath", subpath)?, target }]
            }
            MountSource::Foreign { container, path } => {
                let file = format!("/proc/{}/ns/mnt", container.pid);
                let opened = File::open(&file).map_err(|source| open_error("open", Path::new(&file), source))?;
                // Checked after opening: the pid may have been reused.
                if !container.exists() {
                    return Err(LaunchError::Gone { pid: container.pid });
                }
                let mount_namespace = self.keep(opened.into());
                vec![Op::Foreign { mount_namespace, source: text("a mount's source", path)?, attrs, target }]
            }
        })
    }

    /// cgroup v2: a new view, rooted by the namespace. v1: a tmpfs with one bind per hierarchy, as images expect it.
    fn cgroup(&mut self, mount: &PlannedMount, plan: &LaunchPlan, cgroup: &Cgroup) -> Result<Vec<Op>, LaunchError> {
        let target = text("a mount's target", &mount.target)?;
        let layout = &plan.cgroup.layout;
        if layout.v1.is_empty() {
            let op = Op::Fresh {
                kind: c"cgroup2",
                options: Vec::new(),
                attrs: mount.attrs,
                target,
                place: Place::Directory,
                inherit_mode: false,
                terminals: false,
            };
            return Ok(vec![op]);
        }
        let base = raw::MOUNT_ATTR_NOSUID | raw::MOUNT_ATTR_NODEV | raw::MOUNT_ATTR_NOEXEC;
        let mut ops = vec![Op::Fresh {
            kind: c"tmpfs",
            options: vec![(c"mode".to_owned(), c"755".to_owned())],
            attrs: base,
            target: target.clone(),
            place: Place::Directory,
            inherit_mode: false,
            terminals: false,
        }];
        let mut entries = Vec::new();
        for (directory, names) in cgroup.v1_views() {
            // `cpu,cpuacct` as one directory, and a link for each controller.
            let joined =
                names.iter().map(|name| name.strip_prefix("name=").unwrap_or(name)).collect::<Vec<_>>().join(",");
            let tree = open_bind(&directory, "", false)?;
            set_attributes(&tree, &directory, (false, Propagation::Private), mount.attrs)?;
            let inside = text("a control group", &format!("{}/{joined}", mount.target))?;
            ops.push(Op::Tree { tree: self.keep(tree), target: inside, place: Place::Directory });
            entries.push(Entry::Directory { name: text("a controller", &joined)?, mode: 0o755 });
            for name in names.iter().filter(|_| names.len() > 1) {
                entries.push(Entry::Link { name: text("a controller", name)?, target: text("a controller", &joined)? });
            }
        }
        ops.insert(1, Op::Populate { directory: target, entries });
        // As in Docker, this tmpfs itself stays writable: systemd makes a place for its own hierarchy there.
        Ok(ops)
    }
}

/// Overlayfs marks the directories of a volatile mount and refuses them afterwards, since power may have been cut meanwhile. That cannot
/// be the case here: after a power cut such a container is removed, not started.
pub(crate) fn forget_volatile(work: &Path) -> Result<(), LaunchError> {
    match fs::remove_dir_all(work.join("work/incompat/volatile")) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            Err(LaunchError::Overlay { what: format!("volatile={}", work.display()), source: e })
        }
        _ => Ok(()),
    }
}

/// mount(2)'s options must fit into one page, so layers are named relative to their deepest common directory: some fifty fit. Descriptors
/// would be shorter, but the kernel refuses directories that were opened in another mount namespace.
fn overlay_options(root: &RootPlan) -> Result<OverlayOptions, LaunchError> {
    let all = || root.lower.iter().chain([&root.upper, &root.work]);
    let mut common = root.upper.as_path();
    while let Some(parent) = common.parent() {
        common = parent;
        if all().all(|path| path.starts_with(common)) {
            break;
        }
    }
    let relative = |path: &Path| {
        let text = path.strip_prefix(common).unwrap_or(path).to_string_lossy().into_owned();
        // The characters with a meaning in the option's syntax.
        text.replace('\\', "\\\\").replace(':', "\\:").replace(',', "\\,")
    };
    let lower = root.lower.iter().rev().map(|path| relative(path)).collect::<Vec<_>>().join(":");
    let mut options =
        format!("index=off,lowerdir={lower},upperdir={},workdir={}", relative(&root.upper), relative(&root.work));
    if root.volatile {
        options.push_str(",volatile");
    }
    options.push_str(overlay_option_suffix());
    if options.len() >= PAGE_BYTES {
        return Err(LaunchError::Overlay {
            what: format!("{} layers are too many for this kernel; Linux 6.8 and later support them", root.lower.len()),
            source: io::Error::from(io::ErrorKind::ArgumentListTooLong),
        });
    }
    Ok(OverlayOptions { directory: path_text(common)?, options: text("the layers", &options)? })
}

/// The merged layers of an image as a detached tree. Owners are not mapped, even for a container with its own user namespace: the tree is
/// read-only.
pub(crate) fn image_tree(lower: &[PathBuf], scratch: &Path, attrs: u64) -> Result<OwnedFd, LaunchError> {
    let refused = |source| LaunchError::Overlay { what: "an image as a mount".to_owned(), source };
    let tree = match lower {
        [] => open_bind(scratch, "", false)?,
        [only] => open_bind(only, "", false)?,
        _ => crate::files::root::Root::of_layers(lower, None, scratch).map_err(refused)?.into(),
    };
    set_attributes(&tree, scratch, (false, Propagation::Private), attrs)?;
    Ok(tree)
}

/// A path of the host, or a path below it, as a container with the host's ids sees it.
pub(crate) fn bind_tree(
    (source, subpath): (&Path, &str),
    create: bool,
    recursive: bool,
    attrs: u64,
) -> Result<OwnedFd, LaunchError> {
    if create {
        make_source(source)?;
    }
    let tree = open_bind(source, subpath, recursive)?;
    set_attributes(&tree, source, (recursive, Propagation::Private), attrs)?;
    Ok(tree)
}

/// Creates a missing source.
fn make_source(source: &Path) -> Result<(), LaunchError> {
    let missing: Vec<&Path> = source.ancestors().take_while(|path| !path.exists()).collect();
    for path in missing.into_iter().rev() {
        make_folder(path).map_err(|error| open_error("create the directory", source, error))?;
    }
    Ok(())
}

fn make_folder(path: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
    let parent = open(parent, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
    match mkdirat(&parent, name, Mode::from_bits_truncate(0o755)) {
        Err(Errno::EEXIST) => return Ok(()),
        made => made?,
    }
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let made = openat(&parent, name, flags, Mode::empty())?;
    inherit::parents_owner(parent.as_raw_fd(), made.as_raw_fd());
    Ok(())
}

/// Clones a path of the host as a detached tree.
fn open_bind(source: &Path, subpath: &str, recursive: bool) -> Result<OwnedFd, LaunchError> {
    let mut opened = own(raw::openat(libc::AT_FDCWD, &path_text(source)?, libc::O_PATH)
        .map_err(|errno| open_error("open the mount's source", source, errno))?);
    if !subpath.is_empty() {
        // A link that leads out of the volume is refused, as in Docker.
        let resolve = raw::BENEATH | raw::NO_MAGICLINKS;
        let below = beneath::open(opened.as_raw_fd(), &text("a subpath", subpath)?, libc::O_PATH, 0, resolve);
        let cause = |errno| match errno {
            Errno::EXDEV => io::Error::other("a link in the subpath leads out of the mount"),
            errno => errno.into(),
        };
        let failed = |errno| open_error("open the mount's source", &source.join(subpath), cause(errno));
        opened = own(below.map_err(failed)?);
    }
    let flags = raw::OPEN_TREE_CLONE | raw::OPEN_TREE_CLOEXEC | libc::AT_EMPTY_PATH as u32;
    let flags = flags | if recursive { libc::AT_RECURSIVE as u32 } else { 0 };
    let cause = |errno| match errno {
        Errno::EINVAL if !recursive && Privilege::current().is_in_user_namespace => {
            io::Error::other("only the host's root can leave out the mounts below it; make the bind recursive")
        }
        errno => errno.into(),
    };
    let tree =
        raw::open_tree(opened.as_raw_fd(), c"", flags).map_err(|errno| open_error("bind", source, cause(errno)))?;
    Ok(own(tree))
}

/// Sets attributes and propagation of a detached tree, recursively or for its top mount only.
fn set_attributes(
    tree: &OwnedFd,
    source: &Path,
    (recursive, propagation): (bool, Propagation),
    attrs: u64,
) -> Result<(), LaunchError> {
    // One call: the whole tree becomes read-only at once.
    let attr = MountAttr { set: attrs, propagation: propagation_flag(propagation), ..MountAttr::default() };
    raw::mount_setattr(tree.as_raw_fd(), recursive, &attr)
        .map_err(|errno| open_error("set the mount attributes of", source, errno))
}

fn propagation_flag(propagation: Propagation) -> u64 {
    match propagation {
        Propagation::Private => libc::MS_PRIVATE,
        Propagation::Slave => libc::MS_SLAVE,
        Propagation::Shared => libc::MS_SHARED,
    }
}

/// A plain directory as a root. Like an overlay, it does not inherit the restrictions of the data directory's mount.
fn directory_root(directory: &Path) -> Result<OwnedFd, LaunchError> {
    let tree = bind_tree((directory, ""), false, false, 0)?;
    for clear in [raw::MOUNT_ATTR_NOSUID, raw::MOUNT_ATTR_NODEV, raw::MOUNT_ATTR_NOEXEC] {
        // In a user namespace the host's restrictions are locked.
        let _ = raw::mount_setattr(tree.as_raw_fd(), false, &MountAttr { clear, ..MountAttr::default() });
    }
    Ok(tree)
}

/// The usual links, the directories that other mounts need, and with an `owner` the nodes of the default devices.
fn default_devices(dev: &CStr, owner: Option<u32>) -> Op {
    let node = |(name, major, minor): (&CStr, u32, u32)| {
        let (name, device) = (name.to_owned(), libc::makedev(major, minor));
        owner.map(|owner| Entry::Node { name, mode: libc::S_IFCHR | 0o666, device, uid: owner, gid: owner })
    };
    let link = |name: &CStr, target: &CStr| Entry::Link { name: name.to_owned(), target: target.to_owned() };
    let directory = |name: &CStr| Entry::Directory { name: name.to_owned(), mode: 0o755 };
    let mut entries: Vec<Entry> = DEFAULT_DEVICES.into_iter().filter_map(node).collect();
    entries.extend([
        link(c"ptmx", c"pts/ptmx"),
        link(c"fd", c"/proc/self/fd"),
        link(c"stdin", c"/proc/self/fd/0"),
        link(c"stdout", c"/proc/self/fd/1"),
        link(c"stderr", c"/proc/self/fd/2"),
        directory(c"pts"),
        directory(c"shm"),
        directory(c"mqueue"),
    ]);
    if Path::new("/proc/kcore").exists() {
        entries.push(link(c"core", c"/proc/kcore"));
    }
    Op::Populate { directory: dev.to_owned(), entries }
}

fn path_text(path: &Path) -> Result<CString, LaunchError> {
    CString::new(path.as_os_str().as_bytes())
        .map_err(|_| open_error("name", path, io::Error::from(io::ErrorKind::InvalidInput)))
}
