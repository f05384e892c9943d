//! A client of Docker's socket that reacts to the event `die` as Traefik does: it asks at once whether the container runs.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::time::Duration;

use serde_json::Value;

use super::observation::text;
use crate::http::{get_at_socket, lines_at_socket};

/// After this long without an event it connects again, unless it has been dropped.
const IDLE_TIME: Duration = Duration::from_secs(2);
const DAY_SECONDS: f64 = 86_400.0;

/// Watches in a thread until it is dropped.
#[derive(Debug)]
pub(super) struct Watcher {
    stale: Mutex<Receiver<String>>,
    _alive: Sender<()>,
}

impl Watcher {
    pub(super) fn start(socket: PathBuf) -> Self {
        let ((found, stale), (alive, is_alive)) = (channel(), channel());
        std::thread::spawn(move || {
            while is_alive.try_recv() == Err(TryRecvError::Empty) {
                let lines = lines_at_socket(&socket, "/events", IDLE_TIME).into_iter().flatten();
                let events = lines.filter_map(|line| serde_json::from_str::<Value>(&line).ok());
                for event in events.filter(|it| it["Action"] == "die" && is_early(&socket, it) == Some(true)) {
                    let _ = found.send(text(&event["Actor"]["Attributes"], "name").to_owned());
                }
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        Self { stale: Mutex::new(stale), _alive: alive }
    }

    /// A container that was shown as running after the event of its exit.
    pub(super) fn stale_container(&self) -> Option<String> {
        self.stale.lock().ok()?.try_recv().ok()
    }
}

/// Whether the run that an event ends is still shown as running.
fn is_early(socket: &Path, event: &Value) -> Option<bool> {
    let answer = get_at_socket(socket, &format!("/containers/{}/json", text(&event["Actor"], "ID"))).ok()?;
    let state = &serde_json::from_str::<Value>(&answer).ok()?["State"];
    // 2027-01-04T09:41:07.123Z
    let clock = text(state, "StartedAt").split_once('T')?.1.trim_end_matches('Z').split(':');
    let started = clock.map(str::parse::<f64>).try_fold(0.0, |sum, part| Some(sum * 60.0 + part.ok()?))?;
    let age = (event["timeNano"].as_f64()? / 1e9 - started).rem_euclid(DAY_SECONDS);
    // A later run has started after the event. Times are cut to milliseconds.
    Some(state["Running"] == true && state["Restarting"] != true && (0.002..DAY_SECONDS / 2.0).contains(&age))
}
