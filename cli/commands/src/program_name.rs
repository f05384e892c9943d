//! The name of the link by which the program was started.

/// Whether the program was called by this name.
pub(crate) fn is_called(name: &str) -> bool {
    std::env::args_os().next().is_some_and(|path| std::path::Path::new(&path).ends_with(name))
}
