//! Limits the output of a command. Its beginning and its end are reported, because the end has the reason of a failure.

/// Clients keep the output in a file. The logs of large projects that compile for an hour are shorter.
const MAX_OUTPUT_BYTES: usize = 32 << 20;
/// Bytes that are reported from the end of a longer output: more than people read.
const END_BYTES: usize = 64 << 10;

/// The output of one command.
#[derive(Default)]
pub(crate) struct Excess {
    passed: usize,
    /// The end of the output beyond the limit.
    end: String,
    /// Bytes between the reported beginning and `end`.
    dropped: usize,
}

impl Excess {
    /// Returns the text while the output is within the limit.
    pub(crate) fn pass(&mut self, text: String) -> String {
        if self.passed < MAX_OUTPUT_BYTES {
            self.passed += text.len();
            return text;
        }
        self.end.push_str(&text);
        if self.end.len() > 2 * END_BYTES {
            self.shorten();
        }
        String::new()
    }

    /// Drops all but the last lines.
    fn shorten(&mut self) {
        let from = self.end.len().saturating_sub(END_BYTES);
        let from = self.end.ceil_char_boundary(from);
        let from = self.end[from..].find('\n').map_or(from, |newline| from + newline + 1);
        self.dropped += from;
        self.end.drain(..from);
    }

    /// The end of an output beyond the limit, after a line that says how much was dropped.
    pub(crate) fn end(mut self) -> String {
        if self.end.len() > END_BYTES {
            self.shorten();
        }
        match self.dropped {
            0 => self.end,
            dropped => format!("\n… {} MB of output are missing here\n{}", dropped.div_ceil(1_000_000), self.end),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beginning_and_end_of_an_endless_output_are_kept() {
        let mut excess = Excess::default();
        let line = format!("{}ü\n", "x".repeat(1021));
        let mut passed = 0;
        for _ in 0..100 << 10 {
            passed += excess.pass(line.clone()).len();
        }
        passed += excess.pass("the reason\n".to_owned()).len();
        assert_eq!(passed, MAX_OUTPUT_BYTES);
        let end = excess.end();
        assert!(end.starts_with("\n… 72 MB of output are missing here\nxx") && end.ends_with("ü\nthe reason\n"));
        assert!(end.len() <= END_BYTES + 100, "{}", end.len());
    }

    #[test]
    fn usual_output_is_passed_as_it_is() {
        let mut excess = Excess::default();
        assert_eq!(excess.pass("one\n".to_owned()), "one\n");
        assert_eq!(excess.end(), "");
    }
}
