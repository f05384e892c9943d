//! Patterns for the sources of `COPY`: Go's `filepath.Match`, on bytes.
//!
//! `*` is any text and `?` any character, both without `/`; `[a-z]` and `[^a-z]` are sets; a backslash makes the next character ordinary.

/// A pattern.
#[derive(Debug, Clone, PartialEq)]
pub struct Wildcard(Vec<Piece>);

#[derive(Debug, Clone, PartialEq)]
enum Piece {
    Byte(u8),
    One,
    Set(Set),
    Star,
}

/// `[a-z]` or `[^a-z]`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Set {
    is_negated: bool,
    ranges: Vec<(char, char)>,
}

impl Set {
    /// Parses what follows `[`. Returns the rest as well.
    pub(crate) fn parse(text: &[u8]) -> Option<(Self, &[u8])> {
        let (is_negated, mut rest) = text.strip_prefix(b"^").map_or((false, text), |rest| (true, rest));
        let mut ranges = Vec::new();
        loop {
            if let Some(after) = rest.strip_prefix(b"]")
                && !ranges.is_empty()
            {
                return Some((Self { is_negated, ranges }, after));
            }
            let (first, after) = Self::character(rest)?;
            let (last, after) = match after.strip_prefix(b"-") {
                Some(after) => Self::character(after)?,
                None => (first, after),
            };
            ranges.push((first, last));
            rest = after;
        }
    }

    fn character(text: &[u8]) -> Option<(char, &[u8])> {
        let text = match text {
            [] | [b'-' | b']', ..] => return None,
            [b'\\', rest @ ..] => rest,
            text => text,
        };
        let (character, length) = character(text)?;
        // A set needs its end.
        (text.len() > length).then(|| (character, &text[length..]))
    }

    pub(crate) fn has(&self, character: char) -> bool {
        self.ranges.iter().any(|(first, last)| (*first..=*last).contains(&character)) != self.is_negated
    }
}

/// The first character and its length. A byte that is not UTF-8 is a replacement character, as in Go.
pub(crate) fn character(text: &[u8]) -> Option<(char, usize)> {
    let first = *text.first()?;
    if first.is_ascii() {
        return Some((char::from(first), 1));
    }
    let start = &text[..text.len().min(4)];
    let valid = match std::str::from_utf8(start) {
        Ok(valid) => valid,
        Err(error) => std::str::from_utf8(&start[..error.valid_up_to()]).unwrap_or_default(),
    };
    Some(valid.chars().next().map_or((char::REPLACEMENT_CHARACTER, 1), |character| (character, character.len_utf8())))
}

/// Whether a path has characters that make it a pattern.
pub fn is_pattern(text: &[u8]) -> bool {
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'*' | b'?' | b'[' => return true,
            b'\\' => drop(bytes.next()),
            _ => {}
        }
    }
    false
}

impl Wildcard {
    /// Parses a pattern. `None` if a set or a backslash has no end.
    pub fn parse(pattern: &[u8]) -> Option<Self> {
        let mut pieces = Vec::new();
        let mut rest = pattern;
        while let Some((byte, after)) = rest.split_first() {
            rest = after;
            pieces.push(match byte {
                b'*' => Piece::Star,
                b'?' => Piece::One,
                b'[' => {
                    let (set, after) = Set::parse(rest)?;
                    rest = after;
                    Piece::Set(set)
                }
                b'\\' => {
                    let (escaped, after) = rest.split_first()?;
                    rest = after;
                    Piece::Byte(*escaped)
                }
                other => Piece::Byte(*other),
            });
        }
        Some(Self(pieces))
    }

    /// Whether the whole name matches. A path matches a pattern with as many slashes.
    pub fn matches(&self, name: &[u8]) -> bool {
        let (mut piece, mut at) = (0, 0);
        // The position of the last star, and the start of the text after it.
        let mut star = None;
        loop {
            let step = match self.0.get(piece) {
                None if at == name.len() => return true,
                Some(Piece::Star) => {
                    star = Some((piece, at));
                    piece += 1;
                    continue;
                }
                Some(Piece::Byte(byte)) => (name.get(at) == Some(byte)).then_some(1),
                Some(Piece::One) => character(&name[at..]).filter(|(next, _)| *next != '/').map(|(_, length)| length),
                Some(Piece::Set(set)) => {
                    character(&name[at..]).filter(|(next, _)| set.has(*next)).map(|(_, length)| length)
                }
                None => None,
            };
            match (step, star) {
                (Some(length), _) => {
                    piece += 1;
                    at += length;
                }
                // The star takes one more byte.
                (None, Some((position, start))) if name.get(start).is_some_and(|byte| *byte != b'/') => {
                    star = Some((position, start + 1));
                    (piece, at) = (position + 1, start + 1);
                }
                _ => return false,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_like_those_of_go() {
        for (pattern, name, expected) in [
            ("*.txt", "a.txt", true),
            ("*.txt", "b/a.txt", false),
            ("*/*.txt", "b/a.txt", true),
            ("a*b*c", "aXbYbZc", true),
            ("a*b*c", "aXbYbZ", false),
            ("a?c", "aéc", true),
            ("a?c", "a/c", false),
            ("[a-cx]1", "b1", true),
            ("[^a-c]1", "b1", false),
            ("[\\]-]", "-", false),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("", "", true),
            ("*", "", true),
        ] {
            let found = Wildcard::parse(pattern.as_bytes()).is_some_and(|pattern| pattern.matches(name.as_bytes()));
            assert_eq!(found, expected, "{pattern} {name}");
        }
        for bad in ["[", "[]", "[a", "[a-]", "[-a]", "\\"] {
            assert_eq!(Wildcard::parse(bad.as_bytes()), None, "{bad}");
        }
    }

    #[test]
    fn many_stars_take_no_exponential_time() {
        let pattern = Wildcard::parse("*a".repeat(1000).as_bytes()).unwrap();
        assert!(!pattern.matches("a".repeat(999).as_bytes()));
        assert!(pattern.matches("a".repeat(5000).as_bytes()));
    }

    #[test]
    fn escaped_wildcards_make_no_pattern() {
        assert!(is_pattern(b"a[b]") && is_pattern(b"x\\\\*") && !is_pattern(b"x\\*"));
    }
}
