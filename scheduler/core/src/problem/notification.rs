//! Changes of notifications. The leader decides when a problem deserves a message; the state makes sure that it gets exactly one.

use std::collections::{BTreeMap, VecDeque};

use crate::operation::Moment;
use crate::state::{Message, Notification, NotificationCommand, State};

/// Messages that wait for one receiver: days of a bad time, and less than a megabyte. The oldest are dropped.
const MAX_QUEUED_MESSAGES: usize = 1000;

impl State {
    pub(crate) fn change_notification(&mut self, moment: Moment, name: &str, command: &NotificationCommand) {
        match (command, self.notifications.get_mut(name)) {
            (NotificationCommand::Set(settings), present) => {
                let kept = present.filter(|_| settings.heartbeat_ms.is_none());
                let (open, queue) =
                    kept.map_or((BTreeMap::new(), VecDeque::new()), |it| (it.open.clone(), it.queue.clone()));
                let new = Notification {
                    settings: settings.clone(),
                    open,
                    queue,
                    dropped: 0,
                    delivered_at: None,
                    failure: None,
                };
                self.notifications.insert(name.to_owned(), new);
                self.event(moment, "notification", "create", name, name, "", &[]);
            }
            (_, None) => {}
            (NotificationCommand::Remove, Some(_)) => {
                self.notifications.remove(name);
                self.event(moment, "notification", "remove", name, name, "", &[]);
            }
            (NotificationCommand::Announce { begun, ended }, Some(notification)) => {
                let mut ids = (0..).map(|place: u32| format!("{:016x}-{place}", moment.nonce));
                for problem in begun {
                    if let std::collections::btree_map::Entry::Vacant(open) = notification.open.entry(problem.key()) {
                        let problem =
                            crate::Problem { since: problem.since.or(Some(moment.now_ms)), ..problem.clone() };
                        open.insert(problem.clone());
                        notification.queue.extend(ids.next().map(|id| Message { id, is_end: false, problem }));
                    }
                }
                for problem in ended.iter().filter_map(|key| notification.open.remove(key)) {
                    notification.queue.extend(ids.next().map(|id| Message { id, is_end: true, problem }));
                }
                let surplus = notification.queue.len().saturating_sub(MAX_QUEUED_MESSAGES);
                notification.dropped += notification.queue.drain(..surplus).count() as u64;
            }
            (NotificationCommand::Delivered(id), Some(notification)) => {
                notification.queue.retain(|message| message.id != *id);
                (notification.delivered_at, notification.failure) = (Some(moment.now_ms), None);
            }
            (NotificationCommand::Failed(why), Some(notification)) => {
                let since = notification.failure.as_ref().map_or(moment.now_ms, |(since, _)| *since);
                notification.failure = Some((since, why.clone()));
            }
            (NotificationCommand::Dropped(id), Some(notification)) => {
                notification.dropped += u64::from(notification.queue.pop_front_if(|it| it.id == *id).is_some());
            }
        }
    }
}
