//! What a message quotes of a program's output: all of a short run, the end of a long one, and each line short and without colours.

use std::collections::VecDeque;

/// Output of at most so many lines is quoted whole. Many programs print their error first, and then a stack trace and a trailer.
const WHOLE_LINES: usize = 200;
/// The lines that are quoted of longer output.
const LAST_LINES: usize = 50;
/// How many of the last lines a reader must ask for: one more shows that the output is long.
pub const LINES_TO_READ: u64 = WHOLE_LINES as u64 + 1;

const MAX_LINE_CHARACTERS: usize = 1000;
/// How much of a line is read. Colours may take most of it.
const MAX_RAW_LINE_BYTES: usize = 8 << 10;

/// One line of foreign text, without escape sequences. A line that is cut ends with `…`.
pub fn line(text: &str) -> String {
    let text = text.trim_end();
    let raw = &text[..text.floor_char_boundary(MAX_RAW_LINE_BYTES)];
    let plain = anstream::adapter::strip_str(raw).to_string();

    let mut shown: String = plain.chars().take(MAX_LINE_CHARACTERS).collect();
    if shown.len() < plain.len() || raw.len() < text.len() {
        shown.push('…');
    }
    shown
}

/// Collects output in bounded memory.
#[derive(Debug, Clone, Default)]
pub struct Excerpt {
    /// The beginning of each of the last lines.
    raw_lines: VecDeque<String>,
    /// The last line has not ended yet.
    is_open: bool,
}

impl Excerpt {
    /// Adds output. A line may come in several parts.
    pub fn push(&mut self, output: &str) {
        // From the end: a program may print millions of lines at once.
        let mut parts: Vec<&str> = output.split_inclusive('\n').rev().take(WHOLE_LINES + 2).collect();
        while let Some(part) = parts.pop() {
            if !self.is_open {
                self.begin_line();
            }
            self.is_open = !part.ends_with('\n');

            if let Some(raw) = self.raw_lines.back_mut() {
                // One character more than is read shows that the line is cut.
                let room = (MAX_RAW_LINE_BYTES + 1).saturating_sub(raw.len());
                raw.push_str(&part[..part.ceil_char_boundary(room.min(part.len()))]);
            }
        }
    }

    fn begin_line(&mut self) {
        if self.raw_lines.len() > WHOLE_LINES {
            self.raw_lines.pop_front();
        }
        self.raw_lines.push_back(String::new());
    }

    /// Whether there was no output.
    pub fn is_empty(&self) -> bool {
        self.raw_lines.is_empty()
    }

    /// The lines to quote.
    pub fn lines(&self) -> Vec<String> {
        let count = self.raw_lines.len();
        let first = if count > WHOLE_LINES { count - LAST_LINES } else { 0 };
        self.raw_lines.range(first..).map(|raw| line(raw)).collect()
    }
}

impl<Output: AsRef<str>> FromIterator<Output> for Excerpt {
    fn from_iter<Parts: IntoIterator<Item = Output>>(parts: Parts) -> Self {
        let mut excerpt = Self::default();
        for part in parts {
            excerpt.push(part.as_ref());
        }
        excerpt
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn numbers(count: usize) -> Vec<String> {
        (1..=count).map(|number| format!("{number}\n")).collect::<Excerpt>().lines()
    }

    #[test]
    fn short_output_is_whole_and_long_output_has_its_end() {
        assert_eq!((numbers(200).len(), numbers(200)[0].as_str()), (200, "1"));
        assert_eq!((numbers(201).len(), numbers(201)[0].as_str()), (50, "152"));
        assert_eq!(numbers(5000)[49], "5000");
    }

    #[test]
    fn colours_and_titles_go_whole() {
        assert_eq!(line("\x1b[31mERROR\x1b[39m:\x1b]0;title\x07 größe\r\n"), "ERROR: größe");
    }

    #[test]
    fn long_line_is_cut_and_the_next_one_stays() {
        let part = "ä".repeat(8000);
        let lines = [part.as_str(); 300].into_iter().chain(["\nerror"]).collect::<Excerpt>().lines();
        assert_eq!(lines, ["ä".repeat(1000) + "…", "error".to_owned()]);
    }

    proptest! {
        #[test]
        fn result_does_not_depend_on_the_parts(parts in prop::collection::vec("[aä\\n\\x1b\\[m]{0,400}", 0..8)) {
            let lines = parts.iter().collect::<Excerpt>().lines();
            prop_assert_eq!(&lines, &[parts.concat()].into_iter().collect::<Excerpt>().lines());
            prop_assert!(lines.iter().all(|line| !line.contains(['\n', '\x1b'])));
        }
    }
}
