//! Merges the logs of several containers, on any nodes, in the order of their timestamps, and prints lines as they arrive.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Poll;
use std::time::Duration;

use orch_api::client::{Client, ClientError, Lines};
use orch_api::error::{ErrorCode, chain};
use orch_api::history::FormerLine;
use orch_api::node::{FollowEnd, HOOK_STREAM, LogLine, LogQuery};
use orch_api::routes;
use orch_console::printer;
use orch_notice as notice;
use tokio::sync::{mpsc, watch};

use crate::client::reconnect::{AGENT_POLL_INTERVAL, AGENT_RESTART_TIMEOUT};

/// Lines of one container waiting to be printed. A blocked terminal stops the readers instead of filling the memory.
const LOG_QUEUE_LINES: usize = 256;

/// How long a line waits for older lines of a silent container while logs are followed. Old entries arrive at once, and new ones must not
/// be delayed by silent containers.
const SILENT_LOG_TIMEOUT: Duration = Duration::from_millis(50);

/// Pause between requests for a log on a node that is away: each may be a login by ssh.
const NODE_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Limit for joining the parts of one line; a longer line is printed in parts.
const PARTIAL_LINE_MAX_BYTES: usize = 4 << 20;

/// Follows the name of a container in the prefix of a hook's output.
const HOOK_SIGN: &str = " ->";
/// Colours of prefixes, readable on dark and light backgrounds.
const PREFIX_COLORS: [&str; 10] = ["36", "33", "32", "35", "34", "36;1", "33;1", "32;1", "35;1", "34;1"];

/// Format of printed lines.
#[derive(Debug, Clone, Copy, Default)]
pub struct Style {
    /// Print the prefix `service-1  | `.
    pub prefix: bool,
    /// Colour the prefix.
    pub color: bool,
    /// Print timestamps.
    pub timestamps: bool,
}

/// Reads the logs of several containers and prints their lines in the order of their timestamps.
pub struct Collector {
    client: Client,
    style: Style,
    /// Whether logs are followed: then no line is delayed longer than [`SILENT_LOG_TIMEOUT`].
    follow: bool,
    known: BTreeSet<String>,
    /// Tells the readers to stop following and to read up to the end.
    finish: watch::Sender<bool>,
    sources: Vec<Source>,
    /// Beginnings of incomplete lines, by prefix and stream.
    partial: BTreeMap<(String, String), String>,
    width: usize,
    /// A container's standard error goes to standard error.
    pub(crate) keeps_streams: bool,
    /// Logs continue when their node is back, however long it was away.
    pub waits_for_nodes: bool,
}

/// A line with the name of its container.
type NamedLine = (String, LogLine);

/// The log of one container, or those of all removed ones.
struct Source {
    lines: mpsc::Receiver<NamedLine>,
    /// The log's next line, if that has arrived.
    head: Option<NamedLine>,
    /// The container has sent nothing lately, so lines of other containers do not wait for it.
    silent: bool,
    /// Its lines exist already, so it is never silent.
    is_former: bool,
    ended: bool,
}

fn container_name(service: &str, slot: u32) -> String {
    if slot == 0 { format!("{service}-run") } else { format!("{service}-{slot}") }
}

impl Collector {
    pub fn new(client: Client, style: Style, follow: bool) -> Self {
        Self {
            client,
            style,
            follow,
            known: BTreeSet::new(),
            finish: watch::Sender::new(false),
            sources: Vec::new(),
            partial: BTreeMap::new(),
            width: 0,
            keeps_streams: false,
            waits_for_nodes: false,
        }
    }

    /// Starts reading the log of this container, once.
    pub fn add_query(&mut self, service: &str, slot: u32, container: &str, query: &LogQuery) {
        if !self.known.insert(container.to_owned()) {
            return;
        }
        let name = container_name(service, slot);
        self.width = self.width.max(name.chars().count() + if query.hooks { HOOK_SIGN.len() } else { 0 });
        let (sender, lines) = mpsc::channel(LOG_QUEUE_LINES);
        let log = Log {
            client: self.client.clone(),
            name: name.clone(),
            container: container.to_owned(),
            query: query.clone(),
            reconnect: self.follow,
            waits_for_node: self.waits_for_nodes,
            last: String::new(),
            seen: 0,
        };
        self.sources.push(Source::new(lines));
        let finish = self.finish.subscribe();
        tokio::spawn(async move {
            if let Err(e) = log.read(&sender, finish).await {
                printer::say(notice::log_unreadable(&name, &chain(&e)));
            }
        });
    }

    /// Starts reading the logs of removed containers.
    pub(crate) fn add_former(&mut self, mut former: Lines<FormerLine>) {
        let (sender, lines) = mpsc::channel(LOG_QUEUE_LINES);
        self.sources.push(Source { is_former: true, ..Source::new(lines) });
        tokio::spawn(async move {
            loop {
                match former.next().await {
                    Ok(Some(FormerLine { warning: Some(warning), .. })) => printer::say(warning),
                    Ok(Some(FormerLine { service, slot, time, stream, log, warning: None })) => {
                        if sender.send((container_name(&service, slot), LogLine { time, stream, log })).await.is_err() {
                            return;
                        }
                    }
                    Ok(None) => return,
                    Err(e) => {
                        return printer::say(notice::former_logs_unreadable(&chain(&e)));
                    }
                }
            }
        });
    }

    /// Prints the next line. Never returns when all logs have ended, because containers may be added. Cancellation loses no line.
    pub(crate) async fn print_next(&mut self) {
        match self.next().await {
            Some((name, line)) => self.print(&name, &line),
            None => std::future::pending().await,
        }
    }

    /// Stops following and prints the rest of all logs.
    pub async fn finish(self) {
        self.finish.send_replace(true);
        self.drain().await;
    }

    /// Prints all lines until all logs have ended.
    pub async fn drain(mut self) {
        while let Some((name, line)) = self.next().await {
            self.print(&name, &line);
        }
        // Last lines without a newline.
        for ((name, stream), log) in std::mem::take(&mut self.partial) {
            self.print(&name, &LogLine { time: String::new(), stream, log: log + "\n" });
        }
    }

    /// The oldest line that has not been printed; `None` when all logs have ended.
    pub async fn next(&mut self) -> Option<(String, LogLine)> {
        loop {
            for source in &mut self.sources {
                source.poll();
            }
            self.sources.retain(|source| !source.ended || source.head.is_some());
            if self.sources.is_empty() {
                return None;
            }
            let incomplete = self.sources.iter().any(|source| source.head.is_none() && !source.silent);
            if !incomplete && let Some(line) = self.take_oldest() {
                return Some(line);
            }
            let timeout = if incomplete && self.follow { SILENT_LOG_TIMEOUT } else { Duration::MAX };
            if tokio::time::timeout(timeout, self.wait_for_line()).await.is_err() {
                let quiet = self.sources.iter_mut().filter(|source| source.head.is_none() && !source.is_former);
                for source in quiet {
                    source.silent = true;
                }
            }
        }
    }

    fn take_oldest(&mut self) -> Option<(String, LogLine)> {
        let headed = self.sources.iter_mut().filter(|source| source.head.is_some());
        let oldest = headed.min_by(|a, b| a.time().cmp(b.time()))?;
        oldest.head.take()
    }

    /// Waits until a log without a head has a line, or ends.
    async fn wait_for_line(&mut self) {
        let sources = &mut self.sources;
        std::future::poll_fn(|context| {
            let mut result = Poll::Pending;
            for source in sources.iter_mut().filter(|source| source.head.is_none() && !source.ended) {
                if let Poll::Ready(line) = source.lines.poll_recv(context) {
                    source.take(line);
                    result = Poll::Ready(());
                }
            }
            result
        })
        .await;
    }

    /// Prints a complete line, or the parts of one that is too long.
    fn print(&mut self, name: &str, line: &LogLine) {
        let key = (name.to_owned(), line.stream.clone());
        let beginning = self.partial.remove(&key).unwrap_or_default();
        let complete = line.log.ends_with('\n') || beginning.len() > PARTIAL_LINE_MAX_BYTES;
        let log = beginning + &line.log;
        if !complete {
            self.partial.insert(key, log);
            return;
        }
        let mut text = String::new();
        if self.style.prefix {
            self.width = self.width.max(name.chars().count());
            let sign = if line.stream == HOOK_STREAM { HOOK_SIGN } else { "" };
            let padded = format!("{:width$}  | ", name.to_owned() + sign, width = self.width);
            if self.style.color {
                let sum: usize = name.bytes().map(usize::from).sum();
                text.push_str(&format!("\x1b[{}m{padded}\x1b[0m", PREFIX_COLORS[sum % PREFIX_COLORS.len()]));
            } else {
                text.push_str(&padded);
            }
        }
        if self.style.timestamps {
            text.push_str(&line.time);
            text.push(' ');
        }
        text.push_str(log.strip_suffix('\n').unwrap_or(&log));
        if self.keeps_streams && line.stream == "stderr" {
            printer::error_bytes((text + "\n").as_bytes());
        } else {
            printer::data_line(&text);
        }
    }
}

impl Source {
    fn new(lines: mpsc::Receiver<NamedLine>) -> Self {
        Self { lines, head: None, silent: false, is_former: false, ended: false }
    }

    /// Takes the next line as head if one has arrived.
    fn poll(&mut self) {
        if self.head.is_some() || self.ended {
            return;
        }
        match self.lines.try_recv() {
            Ok(line) => self.take(Some(line)),
            Err(mpsc::error::TryRecvError::Disconnected) => self.take(None),
            Err(mpsc::error::TryRecvError::Empty) => {}
        }
    }

    fn take(&mut self, line: Option<NamedLine>) {
        self.ended = line.is_none();
        self.head = line;
        self.silent = false;
    }

    /// Timestamps sort as text: they have nine digits after the second and end with `Z`.
    fn time(&self) -> &str {
        self.head.as_ref().map_or("", |(_, line)| &line.time)
    }
}

/// Reads one log, and continues after a restart of the agent.
struct Log {
    client: Client,
    name: String,
    container: String,
    query: LogQuery,
    reconnect: bool,
    waits_for_node: bool,
    /// Timestamp of the last line.
    last: String,
    /// Number of forwarded lines with that timestamp.
    seen: usize,
}

impl Log {
    async fn read(
        mut self,
        to: &mpsc::Sender<NamedLine>,
        mut finish: watch::Receiver<bool>,
    ) -> Result<(), ClientError> {
        loop {
            let finished = *finish.borrow_and_update();
            let read = tokio::select! {
                read = self.read_once(to, !finished) => read,
                // Start again without following, to read up to the end.
                Ok(()) = finish.changed(), if !finished => continue,
                () = to.closed() => return Ok(()),
            };
            match read {
                Ok(()) => return Ok(()),
                // The container was removed before its log was requested.
                Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::NotFound => return Ok(()),
                Err(ClientError::Refused(refusal)) if self.waits_for_node && refusal.code == ErrorCode::Unavailable => {
                    tokio::time::sleep(NODE_RETRY_DELAY).await;
                }
                Err(e) if self.reconnect && e.is_unavailable() => self.wait_for_agent(e).await?,
                Err(e) => return Err(e),
            }
        }
    }

    /// Cancellation loses no line.
    async fn read_once(&mut self, to: &mpsc::Sender<NamedLine>, follow: bool) -> Result<(), ClientError> {
        let query = resumed(self.query.clone(), &self.last, follow);
        let mut passed = self.seen;
        let mut log = self.client.call(&routes::CONTAINER_LOGS, [&self.container], &query).await?;
        while let Some(line) = log.next().await? {
            if passed > 0 && line.time == self.last {
                passed -= 1;
                continue;
            }
            passed = 0;
            let time = line.time.clone();
            if to.send((self.name.clone(), line)).await.is_err() {
                return Ok(());
            }
            self.seen = if time == self.last { self.seen + 1 } else { 1 };
            self.last = time;
        }
        Ok(())
    }

    /// Waits until an agent accepts connections again.
    async fn wait_for_agent(&self, lost: ClientError) -> Result<(), ClientError> {
        let until = tokio::time::Instant::now() + AGENT_RESTART_TIMEOUT;
        let mut lost = lost;
        while tokio::time::Instant::now() < until {
            tokio::time::sleep(AGENT_POLL_INTERVAL).await;
            match self.client.endpoint().connect().await {
                Ok(_) => return Ok(()),
                Err(source) => lost = ClientError::Connect { to: self.client.endpoint().to_string(), source },
            }
        }
        Err(lost)
    }
}

/// The query that continues a log at the timestamp `last`, which is empty before the first line.
fn resumed(mut query: LogQuery, last: &str, follow: bool) -> LogQuery {
    if !follow {
        query.follow = false;
        query.until_end = FollowEnd::Exit;
    }
    if !last.is_empty() {
        // Earlier lines are known; `since` includes its own timestamp.
        query.tail = None;
        query.since = Some(last.to_owned());
    }
    query
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(name: &str, time: u32, text: &str) -> NamedLine {
        let time = format!("2026-01-01T00:00:{time:02}.000000000Z");
        (name.to_owned(), LogLine { time, stream: "stdout".into(), log: format!("{text}\n") })
    }

    fn collector(follow: bool, logs: Vec<mpsc::Receiver<NamedLine>>) -> Collector {
        let style = Style { prefix: true, color: false, timestamps: false };
        let mut collector = Collector::new(Client::unix("/unused"), style, follow);
        collector.sources = logs.into_iter().map(Source::new).collect();
        collector
    }

    async fn next_line(collector: &mut Collector) -> String {
        collector.next().await.map_or_else(|| "end".to_owned(), |(name, line)| format!("{name} {}", line.log.trim()))
    }

    #[tokio::test]
    async fn ended_logs_are_merged_in_order_of_their_timestamps() {
        let (a, from_a) = mpsc::channel(4);
        let (b, from_b) = mpsc::channel(4);
        let mut collector = collector(false, vec![from_a, from_b]);
        a.send(line("s-0", 2, "two")).await.unwrap();
        a.send(line("s-0", 4, "four")).await.unwrap();
        drop(a);
        let late = tokio::spawn(async move {
            tokio::task::yield_now().await;
            b.send(line("s-1", 1, "one")).await.unwrap();
            b.send(line("s-1", 3, "three")).await.unwrap();
        });
        for expected in ["s-1 one", "s-0 two", "s-1 three", "s-0 four", "end"] {
            assert_eq!(next_line(&mut collector).await, expected);
        }
        late.await.unwrap();
    }

    #[tokio::test]
    async fn silent_container_does_not_delay_followed_logs() {
        let (a, from_a) = mpsc::channel(4);
        let (b, from_b) = mpsc::channel(4);
        let mut collector = collector(true, vec![from_a, from_b]);
        a.send(line("s-0", 2, "two")).await.unwrap();
        assert_eq!(next_line(&mut collector).await, "s-0 two");
        b.send(line("s-1", 1, "late")).await.unwrap();
        assert_eq!(next_line(&mut collector).await, "s-1 late");
        drop((a, b));
        assert_eq!(next_line(&mut collector).await, "end");
    }

    #[test]
    fn resumed_log_has_no_tail_parameter() {
        let query = LogQuery { follow: true, tail: Some(5), until_end: FollowEnd::End, ..LogQuery::default() };
        assert_eq!(resumed(query.clone(), "", true), query);
        assert_eq!(resumed(query.clone(), "t", true), LogQuery { tail: None, since: Some("t".to_owned()), ..query });
    }
}
