//! Words of the commands that a person or ssh gives to a shell.

/// A text as one word for a POSIX shell.
pub fn shell_word(text: &str) -> String {
    let is_plain = !text.is_empty() && text.chars().all(|it| it.is_ascii_alphanumeric() || "_-./:@,+".contains(it));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_words_have_no_quotes() {
        let cases =
            [("ssh://me@prod", "ssh://me@prod"), ("", "''"), ("a b", "'a b'"), ("$a", "'$a'"), ("it's", r"'it'\''s'")];
        for (text, word) in cases {
            assert_eq!(shell_word(text), word);
        }
    }
}
