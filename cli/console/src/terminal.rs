//! The user's terminal: raw mode, window size, and the keys that detach.

use crate::dialect::Dialect;
use std::os::fd::BorrowedFd;

use anyhow::{Result, bail};
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};

/// Raw mode of standard input, restored when dropped.
pub struct RawMode {
    original: Termios,
}

impl RawMode {
    /// Enables raw mode; `None` if standard input is not a terminal.
    pub fn enter() -> Option<Self> {
        let original = tcgetattr(std::io::stdin()).ok()?;
        let mut raw = original.clone();
        cfmakeraw(&mut raw);
        tcsetattr(std::io::stdin(), SetArg::TCSANOW, &raw).ok()?;
        Some(Self { original })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // Fails only if the terminal is closed.
        let _ = tcsetattr(std::io::stdin(), SetArg::TCSANOW, &self.original);
    }
}

/// Reads a line from the terminal without echo; `None` after Ctrl-C or Ctrl-D, or without a terminal.
pub fn read_hidden() -> Option<String> {
    use std::io::Read;
    let mode = RawMode::enter()?;
    let mut line = Vec::new();
    let mut entered = None;
    for key in std::io::stdin().lock().bytes() {
        match hidden_key(&mut line, key.ok()?) {
            Key::More => {}
            Key::Entered => {
                entered = String::from_utf8(line).ok();
                break;
            }
            Key::Cancelled => break,
        }
    }
    drop(mode);
    entered
}

/// Effect of a key on a hidden line.
#[derive(Debug, PartialEq, Eq)]
enum Key {
    More,
    Entered,
    Cancelled,
}

/// Raw mode has no line editing, so Backspace and Ctrl-U are handled here.
fn hidden_key(line: &mut Vec<u8>, key: u8) -> Key {
    match key {
        b'\r' | b'\n' => return Key::Entered,
        3 => return Key::Cancelled,
        4 if line.is_empty() => return Key::Cancelled,
        8 | 127 => {
            // Remove all bytes of a UTF-8 character.
            while line.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {}
        }
        21 => line.clear(),
        _ => line.push(key),
    }
    Key::More
}

/// Rows and columns of this terminal.
pub fn size(of: BorrowedFd<'_>) -> Option<(u16, u16)> {
    let size = rustix_size(of)?;
    (size.0 > 0 && size.1 > 0).then_some(size)
}

fn rustix_size(of: BorrowedFd<'_>) -> Option<(u16, u16)> {
    let size = rustix::termios::tcgetwinsize(of).ok()?;
    Some((size.ws_row, size.ws_col))
}

/// Detects the key sequence that detaches, across reads.
#[derive(Debug)]
pub struct DetachKeys {
    keys: Vec<u8>,
    matched: usize,
}

impl DetachKeys {
    /// Parses a sequence such as `ctrl-p,ctrl-q`; an empty one never detaches.
    ///
    /// # Errors
    /// For an unknown key.
    pub fn parse(text: &str) -> Result<Self> {
        let mut keys = Vec::new();
        for part in text.split(',').filter(|p| !p.is_empty()) {
            let key = match part.strip_prefix("ctrl-") {
                Some(rest) => match rest.as_bytes() {
                    [letter @ b'a'..=b'z'] => letter - b'a' + 1,
                    [b'@'] => 0,
                    [b'['] => 27,
                    [b'\\'] => 28,
                    [b']'] => 29,
                    [b'^'] => 30,
                    [b'_'] => 31,
                    _ => bail!("--detach-keys: unknown key `{part}`; use for example ctrl-p,ctrl-q"),
                },
                None => match part.as_bytes() {
                    [key] => *key,
                    _ => bail!("--detach-keys: unknown key `{part}`; use for example ctrl-p,ctrl-q"),
                },
            };
            keys.push(key);
        }
        Ok(Self { keys, matched: 0 })
    }

    /// Returns the input to forward, and whether to detach. Keys of an incomplete sequence are forwarded with the next input.
    pub fn filter(&mut self, input: &[u8]) -> (Vec<u8>, bool) {
        let mut pass = Vec::with_capacity(input.len());
        for byte in input {
            if self.keys.get(self.matched) == Some(byte) {
                self.matched += 1;
                if self.matched == self.keys.len() {
                    return (pass, true);
                }
                continue;
            }
            pass.extend_from_slice(&self.keys[..self.matched]);
            self.matched = usize::from(self.keys.first() == Some(byte));
            if self.matched == 0 {
                pass.push(*byte);
            }
        }
        (pass, false)
    }
}

/// Asks for confirmation on the terminal; without one, the answer is no. Docker and Compose also take it from a pipe.
pub fn confirmed(dialect: Dialect, question: &str) -> bool {
    use std::io::{BufRead, IsTerminal, Write};
    if !std::io::stdin().is_terminal() && dialect == Dialect::Orch {
        return false;
    }
    let mut stderr = std::io::stderr().lock();
    let _ = write!(stderr, "{question} [y/N] ");
    let _ = stderr.flush();
    let mut answer = String::new();
    let _ = std::io::stdin().lock().read_line(&mut answer);
    matches!(answer.trim(), "y" | "Y" | "yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_line_can_be_edited_and_cancelled() {
        let typed = |keys: &[u8]| {
            let mut line = Vec::new();
            let last = keys.iter().map(|key| hidden_key(&mut line, *key)).last();
            (String::from_utf8(line).unwrap(), last.unwrap())
        };
        assert_eq!(typed("wrong\x15pä\x7fass\x08s w\r".as_bytes()), ("pass w".to_owned(), Key::Entered));
        assert_eq!(typed(b"x\x03").1, Key::Cancelled);
        assert_eq!(typed(b"\x04").1, Key::Cancelled);
        assert_eq!(typed(b"x\x04").1, Key::More);
    }

    #[test]
    fn detach_keys_are_detected_across_reads_and_not_forwarded() {
        let mut keys = DetachKeys::parse("ctrl-p,ctrl-q").unwrap();
        assert_eq!(keys.filter(b"ab\x10"), (b"ab".to_vec(), false));
        assert_eq!(keys.filter(b"\x11"), (vec![], true));
    }

    #[test]
    fn incomplete_detach_sequence_is_forwarded() {
        let mut keys = DetachKeys::parse("ctrl-p,ctrl-q").unwrap();
        assert_eq!(keys.filter(b"\x10x"), (b"\x10x".to_vec(), false));
        assert_eq!(keys.filter(b"\x10\x10\x11"), (b"\x10".to_vec(), true));
    }

    #[test]
    fn empty_detach_keys_never_detach() {
        let mut keys = DetachKeys::parse("").unwrap();
        assert_eq!(keys.filter(b"\x10\x11"), (b"\x10\x11".to_vec(), false));
    }
}
