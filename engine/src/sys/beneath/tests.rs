use std::ffi::CString;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::*;
use crate::sys::own;
use crate::sys::raw::{IN_ROOT, NO_MAGICLINKS};

/// The host's path of an opened file.
fn found(opened: Sys<RawFd>) -> Sys<PathBuf> {
    let fd = own(opened?);
    Ok(fs::read_link(format!("/proc/self/fd/{}", fd.as_raw_fd())).unwrap())
}

#[test]
fn rewritten_path_leads_where_the_kernel_leads() {
    let home = tempfile::tempdir().unwrap();
    fs::create_dir_all(home.path().join("a/b")).unwrap();
    fs::write(home.path().join("file"), "").unwrap();
    let links = [("up", "../../.."), ("deep", "a/b/"), ("abs", "/a"), ("loop", "a/../loop"), ("lost", "a/../no")];
    for (link, target) in links {
        symlink(target, home.path().join(link)).unwrap();
    }
    symlink("../../file", home.path().join("a/b/back")).unwrap();
    let root = File::open(home.path()).unwrap();
    let names = ["", ".", "..", "a", "file", "no", "up", "deep", "abs", "loop", "lost", "back"];
    let longer = |paths: &[String]| -> Vec<String> {
        paths.iter().flat_map(|path| names.map(|name| format!("{path}/{name}"))).collect()
    };
    let one = names.map(str::to_owned);
    let two = longer(&one);
    for path in one[1..].iter().chain(&two).chain(&longer(&two)) {
        let path = CString::new(path.as_str()).unwrap();
        for flags in [libc::O_PATH, libc::O_PATH | libc::O_NOFOLLOW, libc::O_RDONLY | libc::O_DIRECTORY] {
            for resolve in [IN_ROOT | NO_MAGICLINKS, IN_ROOT | NO_SYMLINKS, BENEATH] {
                let mut attempts = std::iter::repeat_with(|| openat2(root.as_raw_fd(), &path, flags, 0, resolve));
                let expected = found(attempts.find(|opened| *opened != Err(Errno::EAGAIN)).unwrap());
                let rewritten = found(open_rewritten(root.as_raw_fd(), &path, flags, 0, resolve));
                assert_eq!(rewritten, expected, "{path:?}, flags {flags:#o}, resolve {resolve:#x}");
            }
        }
    }
    let create = |flags| found(open_rewritten(root.as_raw_fd(), c"up/lost", libc::O_CREAT | flags, 0o600, IN_ROOT));
    assert_eq!(create(libc::O_EXCL), Err(Errno::EEXIST));
    assert_eq!(create(0), Ok(home.path().canonicalize().unwrap().join("no")));
}

#[test]
fn rewritten_path_does_not_follow_magic_links() {
    let proc = File::open("/proc").unwrap();
    let open = |path| found(open_rewritten(proc.as_raw_fd(), path, libc::O_PATH, 0, IN_ROOT | NO_MAGICLINKS));
    assert_eq!(open(c"self/../self/root"), Err(Errno::ELOOP));
    assert_eq!(open(c"self/../version"), Ok("/proc/version".into()));
}

#[test]
fn constant_renames_elsewhere_do_not_fail_a_lookup() {
    let (home, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    // The lookup of so long a path outlasts many renames.
    let deep = "d/".repeat(400);
    fs::create_dir_all(home.path().join(&deep)).unwrap();
    let path = CString::new(format!("{deep}{}", "../".repeat(401))).unwrap();
    let (root, expected) = (File::open(home.path()).unwrap(), home.path().canonicalize().unwrap());
    let [a, b] = ["a", "b"].map(|name| elsewhere.path().join(name));
    fs::write(&a, "").unwrap();
    let done = AtomicBool::new(false);
    let failure = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Relaxed) {
                fs::rename(&a, &b).and_then(|()| fs::rename(&b, &a)).unwrap();
            }
        });
        // Long enough for both threads to run at once on a busy host.
        let end = Instant::now() + Duration::from_secs(2);
        let opened = std::iter::repeat_with(|| found(open(root.as_raw_fd(), &path, libc::O_PATH, 0, IN_ROOT)));
        let failure = opened.take_while(|_| Instant::now() < end).find(|found| found.as_ref() != Ok(&expected));
        done.store(true, Relaxed);
        failure
    });
    assert_eq!(failure, None);
}
