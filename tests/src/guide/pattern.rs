//! Compares the output that a page shows with the real one.

/// Alone on a line, it stands for any lines; within a line, for any text.
const ANY: char = '…';
/// Lengths of short and full IDs.
const ID_LENGTHS: [usize; 2] = [12, 64];
const UNITS: [&str; 4] = ["second", "minute", "hour", "day"];

/// Whether `actual` is what `expected` shows. Padding, empty lines, IDs and ages such as `4 seconds` do not count.
#[must_use]
pub fn matches(expected: &str, actual: &str) -> bool {
    let lines = |text: &str| -> Vec<Vec<char>> {
        text.lines().map(normalised).filter(|line| !line.is_empty()).map(|line| line.chars().collect()).collect()
    };
    let same_line = |shown: &Vec<char>, real: &Vec<char>| glob(shown, real, |c| *c == ANY, |a, b| a == b);
    glob(&lines(expected), &lines(actual), |line| *line == [ANY], same_line)
}

/// A line with single spaces, and with one word for all IDs and one for all ages.
fn normalised(line: &str) -> String {
    let line = line.replace("Less than a ", "0 ").replace("About a ", "1 ").replace("About an ", "1 ");
    let mut words: Vec<&str> = Vec::new();
    for word in line.split_whitespace() {
        let follows_number = words.last().is_some_and(|last| last.parse::<u32>().is_ok());
        if follows_number && UNITS.contains(&word.trim_end_matches('s')) {
            words.pop();
            words.push("<age>");
        } else if ID_LENGTHS.contains(&word.len()) && word.chars().all(|c| c.is_ascii_hexdigit()) {
            words.push("<id>");
        } else {
            words.push(word);
        }
    }
    words.join(" ")
}

/// Whether `items` match `pattern`, in which a wildcard stands for any number of items.
fn glob<T>(pattern: &[T], items: &[T], is_wildcard: impl Fn(&T) -> bool, same: impl Fn(&T, &T) -> bool) -> bool {
    // At n: whether the pattern so far matches the first n items.
    let mut reached = vec![false; items.len() + 1];
    reached[0] = true;
    for part in pattern {
        if is_wildcard(part) {
            let first = reached.iter().position(|is_reached| *is_reached).unwrap_or(reached.len());
            reached[first..].fill(true);
        } else {
            let next = items.iter().zip(&reached).map(|(item, is_reached)| *is_reached && same(part, item));
            reached = std::iter::once(false).chain(next).collect();
        }
    }
    reached[items.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_marked_text_padding_ids_and_ages_may_differ() {
        for (expected, actual) in [
            ("", "\n"),
            ("…\nb\n…", "b"),
            ("a\n…\nd", "a\nb\nc\nd"),
            ("took …s", "took 1.5s"),
            ("db   4 seconds ago  Up 1 second", "db About a minute ago      Up Less than a second"),
            ("0123456789ab db", "ba9876543210 db"),
        ] {
            assert!(matches(expected, actual), "{expected:?} {actual:?}");
        }
        for (expected, actual) in [
            ("", "a"),
            ("a", ""),
            ("a", "a b"),
            ("a\nb", "b\na"),
            ("…\nb", "a\nb\nc"),
            ("a …", "a b\nc"),
            ("4 replicas", "5 replicas"),
            ("NAME STATE STATUS", "NAME STATUS"),
        ] {
            assert!(!matches(expected, actual), "{expected:?} {actual:?}");
        }
    }
}
