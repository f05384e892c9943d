//! Patterns in `${name#pattern}`, `${name%pattern}` and `${name/pattern/text}`: `*` is any text, `?` any character.

use super::Budget;

/// A pattern, split at each `*`. `None` is `?`.
#[derive(Debug, PartialEq)]
pub(super) struct Pattern(Vec<Vec<Option<char>>>);

impl Pattern {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut parts = vec![Vec::new()];
        let mut characters = text.chars();
        while let Some(character) = characters.next() {
            let piece = match character {
                '*' => {
                    parts.push(Vec::new());
                    continue;
                }
                '?' => None,
                '\\' => match characters.next() {
                    Some(escaped @ ('*' | '?' | '\\' | '}' | '/')) => Some(escaped),
                    _ => {
                        return Err(format!(
                            "in the pattern {text:?}, a backslash must stand before *, ?, /, }} or \\"
                        ));
                    }
                },
                other => Some(other),
            };
            parts.last_mut().expect("there is always one").push(piece);
        }
        Ok(Self(parts))
    }

    /// `value` without the match at its start.
    pub(super) fn trim_start(&self, value: &str, longest: bool, budget: &Budget) -> Result<String, String> {
        let value: Vec<char> = value.chars().collect();
        let end = self.end_of_match(&value, 0, longest, budget)?.unwrap_or(0);
        Ok(value[end..].iter().collect())
    }

    /// `value` without the match at its end.
    pub(super) fn trim_end(&self, value: &str, longest: bool, budget: &Budget) -> Result<String, String> {
        let reversed = Self(self.0.iter().rev().map(|part| part.iter().rev().copied().collect()).collect());
        let value: Vec<char> = value.chars().rev().collect();
        let end = reversed.end_of_match(&value, 0, longest, budget)?.unwrap_or(0);
        Ok(value[end..].iter().rev().collect())
    }

    /// `value` with the first match, or all matches, replaced. The first match is the leftmost, and the longest there.
    pub(super) fn replace(&self, value: &str, new: &str, all: bool, budget: &Budget) -> Result<String, String> {
        let value: Vec<char> = value.chars().collect();
        let mut result = String::new();
        let mut copied = 0;
        let mut from = 0;
        let mut last_end = None;
        while let Some(start) = find(&value, &self.0[0], from, budget)? {
            let Some(end) = self.end_of_match(&value, start, true, budget)? else { break };
            // An empty match right after another match does not count.
            if end > start || last_end != Some(start) {
                budget.spend(new.len())?;
                result.extend(&value[copied..start]);
                result.push_str(new);
                copied = end;
                last_end = Some(end);
                if !all {
                    break;
                }
            }
            from = end.max(start + usize::from(end == start));
            if from > value.len() {
                break;
            }
        }
        result.extend(&value[copied..]);
        Ok(result)
    }

    /// The end of the match that begins at `start`.
    fn end_of_match(
        &self,
        value: &[char],
        start: usize,
        longest: bool,
        budget: &Budget,
    ) -> Result<Option<usize>, String> {
        let Some((first, rest)) = self.0.split_first() else { return Ok(None) };
        if !matches_at(value, first, start) {
            return Ok(None);
        }
        let mut end = start + first.len();
        for (number, part) in (1..).zip(rest) {
            let found = if longest && number == rest.len() {
                find_last(value, part, end, budget)?
            } else {
                find(value, part, end, budget)?
            };
            match found {
                Some(at) => end = at + part.len(),
                None => return Ok(None),
            }
        }
        Ok(Some(end))
    }
}

fn matches_at(value: &[char], part: &[Option<char>], at: usize) -> bool {
    value.get(at..at + part.len()).is_some_and(|value| {
        value.iter().zip(part).all(|(character, piece)| piece.is_none_or(|piece| piece == *character))
    })
}

fn find(value: &[char], part: &[Option<char>], from: usize, budget: &Budget) -> Result<Option<usize>, String> {
    let found = (from..=value.len()).find(|at| matches_at(value, part, *at));
    // The worst case of a search over repetitive text.
    budget.spend(found.unwrap_or(value.len()).saturating_sub(from) * part.len() / 64)?;
    Ok(found)
}

fn find_last(value: &[char], part: &[Option<char>], from: usize, budget: &Budget) -> Result<Option<usize>, String> {
    let found = (from..=value.len()).rev().find(|at| matches_at(value, part, *at));
    budget.spend((value.len() - found.unwrap_or(from)) * part.len() / 64)?;
    Ok(found)
}
