//! `--chmod`: permission bits as a number or as changes.

use orch_dockerfile::plan::Mode;

const READ: u32 = 0o444;
const WRITE: u32 = 0o222;
const EXECUTE: u32 = 0o111;
/// Set-user-id, set-group-id, sticky.
const SPECIAL: u32 = 0o7000;

/// A mode that `--chmod` cannot mean.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid --chmod {0:?}: use an octal number such as 755, or changes such as u=rwX,go=rX")]
pub(crate) struct InvalidMode(String);

/// Checks the text once, before any file is written.
pub(crate) fn check(mode: &Mode) -> Result<(), InvalidMode> {
    match mode {
        Mode::Octal(_) => Ok(()),
        Mode::Symbolic(text) => symbolic(text, 0, false).map(drop).ok_or_else(|| InvalidMode(text.clone())),
    }
}

/// The new permission bits of a file that has `old`.
pub(crate) fn apply(mode: Option<&Mode>, old: u32, is_folder: bool) -> u32 {
    match mode {
        None => old & 0o7777,
        Some(Mode::Octal(bits)) => bits & 0o7777,
        Some(Mode::Symbolic(text)) => symbolic(text, old & 0o7777, is_folder).unwrap_or(old & 0o7777),
    }
}

/// The permission bits of a parent folder that a copy creates. As in BuildKit, a numeric mode applies to it, except set-id bits and write
/// permission for others.
pub(crate) fn parent_folder_mode(mode: Option<&Mode>) -> u32 {
    match mode {
        Some(Mode::Octal(bits)) => bits & 0o755,
        None | Some(Mode::Symbolic(_)) => 0o755,
    }
}

fn symbolic(text: &str, mut mode: u32, is_folder: bool) -> Option<u32> {
    for clause in text.split(',') {
        let operator = clause.find(['+', '-', '='])?;
        let (who, mut rest) = clause.split_at(operator);
        let mut classes = 0;
        for class in who.chars() {
            classes |= match class {
                'u' => 0o4700,
                'g' => 0o2070,
                'o' => 0o1007,
                'a' => 0o7777,
                _ => return None,
            };
        }
        // Without a class all are meant. There is no umask in a build.
        let classes = if who.is_empty() { 0o7777 } else { classes };
        while let Some(operator) = rest.chars().next() {
            let end = rest[1..].find(['+', '-', '=']).map_or(rest.len(), |at| at + 1);
            let bits = permissions(&rest[1..end], mode, is_folder)? & classes;
            // `=` without `s` or `t` keeps them on folders, as chmod(1) does.
            let replaced = if is_folder { classes & !SPECIAL } else { classes };
            mode = match operator {
                '+' => mode | bits,
                '-' => mode & !bits,
                '=' => mode & !replaced | bits,
                _ => return None,
            };
            rest = &rest[end..];
        }
    }
    Some(mode)
}

/// The bits of letters, for all classes.
fn permissions(letters: &str, mode: u32, is_folder: bool) -> Option<u32> {
    let copied = |shift: u32| {
        let bits = mode >> shift & 7;
        Some(bits << 6 | bits << 3 | bits)
    };
    match letters {
        "u" => return copied(6),
        "g" => return copied(3),
        "o" => return copied(0),
        _ => {}
    }
    letters.chars().try_fold(0, |bits, letter| {
        Some(
            bits | match letter {
                'r' => READ,
                'w' => WRITE,
                'x' => EXECUTE,
                'X' if is_folder || mode & EXECUTE != 0 => EXECUTE,
                'X' => 0,
                's' => 0o6000,
                't' => 0o1000,
                _ => return None,
            },
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symbolic_modes_are_those_of_chmod() {
        let applied = |text: &str, old, is_folder| apply(Some(&Mode::Symbolic(text.into())), old, is_folder);
        assert_eq!(applied("u=rwX,go=rX", 0o600, false), 0o644);
        assert_eq!(applied("u=rwX,go=rX", 0o700, false), 0o755);
        assert_eq!(applied("u=rwX,go=rX", 0o700, true), 0o755);
        assert_eq!(applied("+x", 0o644, false), 0o755);
        assert_eq!(applied("go-r,u+s", 0o644, false), 0o4600);
        assert_eq!(applied("g=u,o-rwx", 0o751, false), 0o770);
        assert_eq!(applied("a+rwx-w", 0o000, false), 0o555);
        for bad in ["", "x", "u", "q+x", "u+q", "u=rw,"] {
            assert!(check(&Mode::Symbolic(bad.into())).is_err(), "{bad:?} was accepted");
        }
    }
}
