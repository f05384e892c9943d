//! The binary under test.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// `$ORCH`, else the binary of the test's own profile.
///
/// # Panics
/// When there is none, or when a source has changed since cargo built it.
#[must_use]
pub fn binary() -> PathBuf {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    let find = || match std::env::var_os("ORCH").filter(|given| !given.is_empty()) {
        Some(given) => Path::new(&given).canonicalize().expect("$ORCH names a file"),
        None => {
            let test = std::env::current_exe().expect("the test has a file");
            let profile = test.ancestors().find(|folder| folder.join("examples").is_dir());
            let built = profile.expect("the test is in cargo's folder").join("orch");
            check_up_to_date(&built).unwrap_or_else(|why| panic!("{why}: run tests/quick, or `cargo build -p orch`"));
            built
        }
    };
    BINARY.get_or_init(find).clone()
}

/// Compares a binary with the sources that cargo lists beside it, as `BINARY: SOURCE…`.
fn check_up_to_date(binary: &Path) -> Result<(), String> {
    let modified = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    let built = modified(binary).ok_or_else(|| format!("{} does not exist", binary.display()))?;
    let list = std::fs::read_to_string(binary.with_extension("d")).unwrap_or_default();
    match list.split_whitespace().skip(1).find(|source| modified(Path::new(source)) > Some(built)) {
        Some(source) => Err(format!("{} is older than {source}", binary.display())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::{Duration, SystemTime};

    use super::*;

    #[test]
    fn missing_or_outdated_binary_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let (binary, source) = (folder.path().join("orch"), folder.path().join("main.rs"));
        let create = |path: &Path, second| {
            File::create(path).unwrap().set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(second)).unwrap();
        };
        assert!(check_up_to_date(&binary).unwrap_err().ends_with("does not exist"));
        std::fs::write(folder.path().join("orch.d"), format!("{}: {}\n", binary.display(), source.display())).unwrap();
        create(&source, 1);
        create(&binary, 2);
        assert_eq!(check_up_to_date(&binary), Ok(()));
        create(&source, 3);
        assert!(check_up_to_date(&binary).unwrap_err().ends_with("main.rs"));
    }
}
