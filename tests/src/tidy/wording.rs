//! The field's words in code, comments and pages.

use super::File;
use super::source::has_word;

/// How often [`WORDS`] still stand in the repository. May only fall.
pub const MOST: usize = 26;

/// Indirect words, and what the field says. Words that also have honest uses (look, goal, wire) are not listed.
pub const WORDS: &[(&str, &str)] = &[
    ("anew", "again; made anew: recreated"),
    ("anybody", "any client, any node, …"),
    ("be had", "be fetched, be available"),
    ("by hand", "manually, standalone"),
    ("cache place", "cache location"),
    ("for ever", "indefinitely, or nothing"),
    ("giver", "source node"),
    ("givers", "source nodes"),
    ("impatient", "with a short timeout"),
    ("leads callers", "routes traffic"),
    ("lender", "source container"),
    ("lenders", "source containers"),
    ("let go of", "drained, removed from load balancing"),
    ("mend", "repair"),
    ("mended", "repaired"),
    ("mending", "repairing"),
    ("mends", "repairs"),
    ("nobody", "no client, no node, …, or the passive"),
    ("patience", "timeout, limit"),
    ("results of build steps", "build cache"),
    ("results of steps", "build cache"),
    ("shall", "must, is to"),
    ("somebody", "a client, a node, …"),
    ("takes part", "joins, is a member"),
    ("told", "notified, assigned, configured, recorded"),
    ("whoever", "the client, node, … that"),
    ("whom", "the client, node, … that"),
    ("withdrawn", "drained, removed from load balancing"),
];

/// One place a finding, if there are more than `most`; and the constant to lower, if there are fewer.
#[must_use]
pub fn indirect_words(files: &[File], most: usize) -> Vec<String> {
    let mut findings = Vec::new();
    for file in
        files.iter().filter(|f| (f.is_rust() || f.path.ends_with(".md")) && !f.path.ends_with("tidy/wording.rs"))
    {
        for (n, line) in file.text.lines().enumerate() {
            // Identifiers are words as well.
            let line = line.replace('_', " ").to_lowercase();
            let found = WORDS.iter().filter(|(word, _)| has_word(&line, word));
            findings.extend(found.map(|(word, field)| format!("{}:{}: `{word}` → {field}", file.path, n + 1)));
        }
    }
    match findings.len() {
        count if count > most => findings,
        count if count < most => vec![format!("lower the constant to {count}")],
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_indirect_words_may_only_fall() {
        let files = [
            File::new("a.rs", "/// Nobody is sent there.\nfn is_told_once() {}\n"),
            File::new("b.md", "Made anew; foretold.\n"),
            File::new("c.yaml", "user: nobody\n"),
        ];
        assert_eq!(indirect_words(&files, 3), Vec::<String>::new());
        assert_eq!(indirect_words(&files, 4), ["lower the constant to 3"]);
        let found = indirect_words(&files, 2);
        assert_eq!(found.len(), 3);
        assert_eq!(found[2], "b.md:1: `anew` → again; made anew: recreated");
    }
}
