//! What a format needs whose announcements hold only as long as no message is missed, as in Sparkplug.
//!
//! The decoder keeps what an announcement defines in the catalog, and follows each source in its state, which stays
//! small. The host marks interruptions, asks for new announcements, and keeps a message from being read with a later one.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tidegate_base::random::random;
use tidegate_base::raw_message::{RawMessage, RawProperty};
use tidegate_plugin::StatefulOutcome;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::entry::{Announcer, CatalogEntry};
use super::request_schedule::{RequestSchedule, SPACING};

pub(crate) type DecodedMessage = (Arc<RawMessage>, Arc<StatefulOutcome>);

/// The transport of the message that notifies the decoder of an unanswered request.
pub(super) const TIMEOUT_TRANSPORT: &str = "timeout";

/// What is due on the topic of a request.
pub(crate) enum SessionEvent {
    /// With the publisher that has caused it.
    Request(String, Option<Announcer>),
    Timeout(String),
}

/// What an input knows about its devices' sessions, apart from the decoder's state.
#[derive(Default)]
pub(crate) struct Sessions {
    connection_id: AtomicU64,
    schedule: Mutex<RequestSchedule>,
    wakeup: Notify,
}

impl Sessions {
    /// The connection id is stored with each message, so that one which waits through a restart can still be read.
    pub(crate) fn connection_property(&self) -> RawProperty {
        RawProperty { name: "connectionId".to_owned(), value: self.connection_id.load(Ordering::Relaxed).to_string() }
    }

    pub(super) fn change_connection_id(&self) {
        self.connection_id.store(u64::from_be_bytes(random()), Ordering::Relaxed);
    }

    pub(super) fn request_announcements(&self, entries: &[Arc<CatalogEntry>]) {
        let mut schedule = self.schedule.lock();
        for entry in entries {
            for topic in entry.request_topics() {
                schedule.add(topic, entry.publisher.clone(), Instant::now());
            }
        }
        self.wakeup.notify_one();
    }

    /// Follows the decoder's calls of `set-announcement-needed`.
    pub(crate) fn record(&self, decoded: &[DecodedMessage]) {
        let mut schedule = self.schedule.lock();
        for (message, outcome) in decoded {
            match &outcome.announcement_need {
                Some((topic, true)) => {
                    schedule.add(topic, Announcer::of(message), Instant::now());
                    self.wakeup.notify_one();
                }
                Some((topic, false)) => schedule.withdraw(topic),
                None => {}
            }
        }
    }

    /// Cancel safe.
    pub(crate) async fn next_event(&self) -> SessionEvent {
        loop {
            if let Some(topic) = self.schedule.lock().take_unanswered(Instant::now()) {
                return SessionEvent::Timeout(topic);
            }
            if let Some((topic, publisher)) = self.schedule.lock().take_due(Instant::now()) {
                return SessionEvent::Request(topic, publisher);
            }
            if self.schedule.lock().is_empty() {
                self.wakeup.notified().await;
            } else {
                sleep(SPACING).await;
            }
        }
    }
}

/// The index of the first message that announces how to read the topic of an earlier one. A batch that changes the
/// catalog must end there, because it is decoded again with the new bindings.
pub(crate) fn first_redefinition(decoded: &[DecodedMessage]) -> Option<usize> {
    let mut earlier_topics = HashSet::new();
    for (index, (message, outcome)) in decoded.iter().enumerate() {
        let mut reads = outcome.announcements.iter().flat_map(|announcement| &announcement.reads);
        if reads.any(|read| earlier_topics.contains(&read.topic)) {
            return Some(index);
        }
        earlier_topics.insert(&message.topic);
    }
    None
}
