//! What scripts know by Compose's words: its version and some errors.

/// The version of Docker Compose whose commands and files orch takes. Tools compare it to decide what they may use.
pub(crate) const COMPOSE_VERSION: &str = "2.40.0";

/// orch's message, in which `*` is any text, and Compose's, in which `$1` is the first such text.
const MESSAGES: &[(&str, &str)] = &[
    ("external network * (key *) does not exist", "network $1 declared as external, but could not be found"),
    ("external volume * (key *) does not exist", "external volume \"$1\" not found"),
    (
        "service * joins the * namespace of service *, which has no container",
        "cannot share $2 namespace with service $3: container missing",
    ),
    (
        "cannot pull *: * does not have a repository of this name",
        "pull access denied for $1, repository does not exist at $2 or may require 'docker login'",
    ),
    ("--ssh *: no SSH agent is running", "invalid empty ssh agent socket: make sure SSH_AUTH_SOCK is set"),
];

/// Compose's form of a message, if it has one.
pub(crate) fn translate(message: &str) -> Option<String> {
    MESSAGES.iter().find_map(|(pattern, words)| {
        let found = captures(pattern, message)?;
        let mut parts = words.split('$');
        let start = parts.next()?.to_owned();
        parts.try_fold(start, |text, part| {
            let (number, rest) = part.split_at_checked(1)?;
            Some(text + found.get(number.parse::<usize>().ok()? - 1)? + rest)
        })
    })
}

/// The texts that stand for each `*`.
fn captures<'m>(pattern: &str, message: &'m str) -> Option<Vec<&'m str>> {
    let mut literals = pattern.split('*');
    let mut rest = message.strip_prefix(literals.next()?)?;
    let mut found = Vec::new();
    for literal in literals {
        let (text, after) = rest.split_once(literal)?;
        found.push(text);
        rest = after;
    }
    rest.is_empty().then_some(found)
}

#[cfg(test)]
mod tests {
    use super::translate;

    #[test]
    fn only_whole_messages_are_translated() {
        let message = "service app joins the network namespace of service $1, which has no container";
        assert_eq!(translate(message).unwrap(), "cannot share network namespace with service $1: container missing");
        assert_eq!(translate(&format!("{message} yet")), None);
        assert_eq!(translate("no such service: app"), None);
    }
}
