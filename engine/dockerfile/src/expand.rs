//! Variables in instructions: `$name`, `${name:-word}` and the other forms of a shell, and the removal of quotes.

mod pattern;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::iter::Peekable;
use std::str::Chars;

/// Expressions nested deeper than this are refused, because each level takes space on the stack.
const NESTING_LIMIT: u32 = 50;

/// Total size of all expanded values of one build. A few lines that double a variable would otherwise use all memory.
const WORK_LIMIT_BYTES: usize = 64 << 20;

/// The bytes that an evaluation may still produce.
#[derive(Debug)]
pub(crate) struct Budget(Cell<usize>);

impl Default for Budget {
    fn default() -> Self {
        Self(Cell::new(WORK_LIMIT_BYTES))
    }
}

impl Budget {
    /// Subtracts `bytes`; fails when the budget is used up.
    pub(crate) fn spend(&self, bytes: usize) -> Result<(), String> {
        let left = self.0.get().checked_sub(bytes);
        self.0.set(left.unwrap_or(0));
        left.map(drop).ok_or_else(|| format!("the variables of this build take more than {WORK_LIMIT_BYTES} bytes"))
    }
}

/// The variables and the syntax of an expansion.
#[derive(Clone, Copy)]
pub(crate) struct Reading<'a> {
    /// The values.
    pub(crate) variables: &'a dyn Fn(&str) -> Option<&'a str>,
    /// The escape character.
    pub(crate) escape: char,
    /// Whether quotes are syntax: not in here-documents.
    pub(crate) quotes: bool,
    pub(crate) budget: &'a Budget,
}

/// A text with the values of its variables.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Expanded {
    pub(crate) text: String,
    /// Names of the variables that have a value.
    pub(crate) set: BTreeSet<String>,
    /// Names of those that have none.
    pub(crate) unset: BTreeSet<String>,
}

impl Reading<'_> {
    /// Replaces variables and removes quotes.
    pub(crate) fn expand(&self, text: &str) -> Result<Expanded, String> {
        let mut expansion =
            Expansion { reading: self, rest: text.chars().peekable(), depth: 0, found: Expanded::default() };
        let result = expansion.until(None, false).map_err(|reason| format!("{}: {reason}", excerpt(text)))?;
        Ok(Expanded { text: result, ..expansion.found })
    }
}

/// The text in quotes, without its end if it is long.
fn excerpt(text: &str) -> String {
    const LIMIT_CHARACTERS: usize = 60;
    match text.char_indices().nth(LIMIT_CHARACTERS) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}

struct Expansion<'a, 'v> {
    reading: &'a Reading<'v>,
    rest: Peekable<Chars<'a>>,
    depth: u32,
    found: Expanded,
}

impl Expansion<'_, '_> {
    /// Reads up to `end`, or to the end of the text. `keep_escapes` is for patterns, which have escapes of their own.
    fn until(&mut self, end: Option<char>, keep_escapes: bool) -> Result<String, String> {
        let mut text = String::new();
        while let Some(character) = self.rest.next() {
            match character {
                _ if Some(character) == end => return Ok(text),
                '$' => text.push_str(&self.variable()?),
                '\'' if self.reading.quotes => loop {
                    match self.rest.next() {
                        Some('\'') => break,
                        Some(character) => text.push(character),
                        None => return Err("the single quote is not closed".into()),
                    }
                },
                '"' if self.reading.quotes => self.double_quoted(&mut text, keep_escapes)?,
                _ if character == self.reading.escape => {
                    if keep_escapes {
                        text.push(character);
                    }
                    text.extend(self.rest.next());
                }
                _ => text.push(character),
            }
        }
        match end {
            Some(end) => Err(format!("{end} is missing")),
            None => Ok(text),
        }
    }

    fn double_quoted(&mut self, text: &mut String, keep_escapes: bool) -> Result<(), String> {
        let escape = self.reading.escape;
        loop {
            match self.rest.next() {
                Some('"') => return Ok(()),
                Some('$') => text.push_str(&self.variable()?),
                Some(character) if character == escape => {
                    if keep_escapes {
                        text.push(escape);
                    }
                    // Before any other character it is an ordinary one.
                    let escaped = self.rest.next_if(|next| matches!(next, '"' | '$') || *next == escape);
                    text.push(escaped.unwrap_or(escape));
                }
                Some(character) => text.push(character),
                None => return Err("the double quote is not closed".into()),
            }
        }
    }

    /// Reads the text after `$`.
    fn variable(&mut self) -> Result<String, String> {
        let value = if self.rest.next_if_eq(&'{').is_some() {
            self.depth += 1;
            if self.depth > NESTING_LIMIT {
                return Err(format!("more than {NESTING_LIMIT} expressions are nested"));
            }
            let value = self.braced()?;
            self.depth -= 1;
            value
        } else {
            match self.name() {
                name if name.is_empty() => "$".into(),
                name => self.value(&name).unwrap_or_default(),
            }
        };
        self.reading.budget.spend(value.len())?;
        Ok(value)
    }

    /// A number, a special parameter of the shell, or letters, digits and `_`.
    fn name(&mut self) -> String {
        let mut name = String::new();
        match self.rest.peek() {
            Some(first) if first.is_ascii_digit() => {
                while let Some(digit) = self.rest.next_if(char::is_ascii_digit) {
                    name.push(digit);
                }
            }
            Some('@' | '*' | '#' | '?' | '-' | '$' | '!') => name.extend(self.rest.next()),
            _ => {
                while let Some(letter) = self.rest.next_if(|next| next.is_alphanumeric() || *next == '_') {
                    name.push(letter);
                }
            }
        }
        name
    }

    fn value(&mut self, name: &str) -> Option<String> {
        let value = (self.reading.variables)(name);
        let names = if value.is_some() { &mut self.found.set } else { &mut self.found.unset };
        if !names.contains(name) {
            names.insert(name.to_owned());
        }
        value.map(str::to_owned)
    }

    /// Reads the text after `${`.
    fn braced(&mut self) -> Result<String, String> {
        let name = match self.rest.peek() {
            None => return Err("} is missing".into()),
            Some('{' | '}' | ':') => return Err("${ needs a name".into()),
            Some(_) => self.name(),
        };
        let operator = self.rest.next();
        let (empty_is_unset, operator) = match operator {
            Some(':') => (true, self.rest.next()),
            operator => (false, operator),
        };
        match operator {
            Some('}') if !empty_is_unset => Ok(self.value(&name).unwrap_or_default()),
            Some(operator @ ('-' | '+' | '?')) => {
                let word = self.until(Some('}'), false)?;
                let value = self.value(&name).filter(|value| !(empty_is_unset && value.is_empty()));
                match (operator, value) {
                    ('+', Some(_)) => Ok(word),
                    ('+', None) => Ok(String::new()),
                    (_, Some(value)) => Ok(value),
                    ('-', None) => Ok(word),
                    _ if word.is_empty() && empty_is_unset => Err(format!("{name} must not be empty")),
                    _ if word.is_empty() => Err(format!("{name} must be set")),
                    _ => Err(format!("{name}: {word}")),
                }
            }
            Some(operator @ ('#' | '%')) if !empty_is_unset => {
                let longest = self.rest.next_if_eq(&operator).is_some();
                let pattern = self.until(Some('}'), true)?;
                let value = self.value(&name).unwrap_or_default();
                let pattern = pattern::Pattern::parse(&pattern)?;
                let budget = self.reading.budget;
                if operator == '#' {
                    pattern.trim_start(&value, longest, budget)
                } else {
                    pattern.trim_end(&value, longest, budget)
                }
            }
            Some('/') if !empty_is_unset => {
                let all = self.rest.next_if_eq(&'/').is_some();
                let pattern = self.until(Some('/'), true)?;
                let replacement = self.until(Some('}'), true)?;
                let value = self.value(&name).unwrap_or_default();
                pattern::Pattern::parse(&pattern)?.replace(&value, &replacement, all, self.reading.budget)
            }
            None => Err("} is missing".into()),
            Some(other) => {
                let colon = if empty_is_unset { ":" } else { "" };
                Err(format!("{colon}{other} after ${{{name} is not an operator"))
            }
        }
    }
}

#[cfg(test)]
mod tests;
