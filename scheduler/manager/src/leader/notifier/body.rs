//! The body of a message.

use std::collections::BTreeMap;

use orch_core::{Message, NotificationSettings, Problem, ProblemKind, State};
use orch_notice::Notice;
use orch_template::{Form, Template};
use serde_json::{Value, json};

use crate::raft::random::random;
use crate::view::problems;

/// Discord refuses more than 2000 characters.
const MAX_TEXT_CHARACTERS: usize = 1500;

/// What a receiver is called for.
#[derive(Debug)]
pub(crate) enum Event {
    Problem(Message),
    /// The end of a problem that has only lost its subject, with the reason.
    Unsolved(Message, String),
    Test,
    Heartbeat,
}

impl Event {
    /// The event of a queued message.
    pub(crate) fn of(state: &State, message: Message) -> Self {
        match state.why_unsolved(&message.problem) {
            Some(why) if message.is_end => Self::Unsolved(message, why),
            _ => Self::Problem(message),
        }
    }

    /// That of a problem's message is the same in every attempt.
    pub(crate) fn id(&self) -> String {
        match self {
            Self::Problem(message) | Self::Unsolved(message, _) => message.id.clone(),
            Self::Test | Self::Heartbeat => format!("{:016x}", random()),
        }
    }
}

/// Where a message comes from.
#[derive(Debug, Default)]
pub(crate) struct Sender {
    pub(crate) cluster: String,
    /// The host name of the leader, by which people tell their clusters apart.
    pub(crate) host: String,
}

/// The body, as JSON or by the template.
///
/// # Errors
/// When the template is invalid.
pub(crate) fn render(
    settings: &NotificationSettings,
    event: &Event,
    id: &str,
    sender: &Sender,
) -> Result<String, String> {
    let fields = fields(event, id, sender);
    let Some(template) = &settings.template else { return Ok(fields.to_string()) };
    let template = Template::parse(&String::from_utf8_lossy(&template.0))?;
    template.fill(&fields, &BTreeMap::new(), Form::Json).map_err(|error| match error {
        orch_template::Error::Field(name) => format!("a message has no field `{name}`"),
        orch_template::Error::Other(text) => text,
    })
}

fn fields(event: &Event, id: &str, sender: &Sender) -> Value {
    // Templates read the same fields in every message.
    let none = |message: &str| Problem::new(ProblemKind::ServiceUnavailable, "", "", Notice::relayed(message));
    let (name, problem, sentence) = match event {
        Event::Problem(Message { is_end: false, problem, .. }) => {
            ("begin", problem.clone(), format!("{}. Next: {}", shorten(&problem.message), problem.hint))
        }
        Event::Problem(Message { problem, .. }) => {
            ("end", problem.clone(), format!("resolved: {}", shorten(&problem.message)))
        }
        Event::Unsolved(Message { problem, .. }, why) => {
            ("end", problem.clone(), format!("no longer watched, because {why}: {}", shorten(&problem.message)))
        }
        Event::Test => ("test", none("this is a test"), "this is a test; problems will arrive here".to_owned()),
        Event::Heartbeat => ("heartbeat", none("the cluster has a leader"), "the cluster has a leader".to_owned()),
    };

    let mut problem = problems::view(&problem);
    if matches!(event, Event::Test | Event::Heartbeat) {
        name.clone_into(&mut problem.kind);
    }

    let text = plain(&format!("orch on {}: {sentence}", sender.host));
    json!({
        "event": name, "id": id, "cluster": sender.cluster, "problem": problem,
        "solved": matches!(event, Event::Problem(Message { is_end: true, .. })),
        // Slack and Mattermost read `text`, Discord `content`. The last two switch off Slack's markup and Discord's mentions.
        "text": text, "content": text, "mrkdwn": false, "allowed_mentions": {"parse": []},
    })
}

fn shorten(message: &str) -> String {
    let end = message.char_indices().nth(MAX_TEXT_CHARACTERS).map(|(end, _)| end);
    end.map_or_else(|| message.to_owned(), |end| format!("{}…", &message[..end]))
}

/// Text that no chat takes for a mention or for markup, and that needs no escapes in a JSON string. Users and containers have chosen parts
/// of it. Similar characters replace the special ones, since each chat has its own escapes.
pub(super) fn plain(text: &str) -> String {
    let characters: Vec<char> = text.chars().collect();
    let is_word = |place: Option<usize>| {
        place.and_then(|place| characters.get(place)).is_some_and(|character| character.is_alphanumeric())
    };
    let replace = |(place, character): (usize, &char)| match *character {
        '_' if is_word(place.checked_sub(1)) && is_word(Some(place + 1)) => '_',
        '_' => '＿',
        '@' => '＠',
        '<' => '‹',
        '>' => '›',
        '[' => '(',
        ']' => ')',
        '*' => '∗',
        '~' => '∼',
        '|' => '¦',
        '\\' => '∖',
        '`' | '"' => '\'',
        '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => ' ',
        other if other.is_control() => ' ',
        other => other,
    };
    characters.iter().enumerate().map(replace).collect()
}

#[cfg(test)]
mod tests {
    use orch_spec::model::ContentBytes;

    use super::*;

    fn body(template: Option<&str>, what: &str) -> Result<String, String> {
        let settings = NotificationSettings {
            url: ContentBytes(Vec::new()),
            headers: Vec::new(),
            template: template.map(|it| ContentBytes(it.into())),
            stacks: [].into(),
            heartbeat_ms: None,
        };
        let problem = Problem::of_service(
            ProblemKind::CrashLoop,
            "my_shop",
            "web",
            orch_notice::crash_loop(&"web", &"my_shop", &what),
        );
        let event = Event::Problem(Message { id: "7".to_owned(), is_end: false, problem });
        render(&settings, &event, &event.id(), &Sender { cluster: "c".to_owned(), host: "host1".to_owned() })
    }

    #[test]
    fn foreign_text_is_neither_mention_nor_markup() {
        let sent: Value =
            serde_json::from_str(&body(None, "says @all <!here> *a* _b_ [c](d)\n\"e\"").unwrap()).unwrap();
        let text = "orch on host1: service web of stack my_shop keeps failing: says ＠all ‹!here› ∗a∗ ＿b＿ (c)(d) 'e'. Next: orch -p my_shop why web";
        assert_eq!([&sent["text"], &sent["content"], &sent["event"], &sent["id"]], [text, text, "begin", "7"]);
        assert_eq!(sent["problem"]["kind"], "crash-loop");
    }

    #[test]
    fn problem_of_a_removed_stack_is_not_called_solved() {
        let problem = Problem::of_service(
            ProblemKind::CrashLoop,
            "shop",
            "web",
            orch_notice::crash_loop(&"web", &"shop", &"it exits"),
        );
        let event = Event::of(&State::new("c"), Message { id: "7".to_owned(), is_end: true, problem });
        let sent = fields(&event, "7", &Sender::default());
        assert_eq!((&sent["event"], &sent["solved"]), (&json!("end"), &json!(false)));
        assert!(sent["text"].as_str().unwrap().contains("no longer watched, because stack shop is removed"), "{sent}");
    }

    #[test]
    fn long_message_fits_discord_and_keeps_its_hint() {
        let sent: Value = serde_json::from_str(&body(None, &"é".repeat(9000)).unwrap()).unwrap();
        let text = sent["content"].as_str().unwrap();
        assert!(text.chars().count() < 2000 && text.ends_with("why web"), "{text}");
    }

    #[test]
    fn template_gives_valid_json_whatever_the_text_is() {
        let template = r#"{"chat_id": 1, "text": "{{.text}}", "about": {{json .problem.message}}}"#;
        let sent: Value = serde_json::from_str(&body(Some(template), "says \"a\\\n").unwrap()).unwrap();
        assert_eq!(sent["about"], "service web of stack my_shop keeps failing: says \"a\\\n");
        assert_eq!(body(Some("{{.txet}}"), "").unwrap_err(), "a message has no field `txet`");
    }
}
