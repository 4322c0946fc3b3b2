//! Why an output skips a message, and how often it has done so.

use std::collections::BTreeMap;
use std::time::Instant;

use parking_lot::Mutex;

use super::transport::{OutgoingMessage, TEST_API};
use crate::audit::AUDIT;
use crate::state_message::{STATES, body_fields};

/// Why an output does not send a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SkipReason {
    /// The format reads the fields of the body, which is not a JSON object.
    NotAnObject,
    /// The body has none of the fields that the format sends.
    NoValues,
    /// The format has no form for this kind of message, such as an operation.
    UnsupportedKind,
    /// The receiver would take the deleted object for a new one.
    Deletion,
    /// Without metadata, a gap message would look like data.
    Gap,
    /// The message has come back through an input.
    Loop,
}

impl SkipReason {
    /// Says why a format that sends values, events and alarms has found nothing to send in `message`.
    pub(super) fn of_empty_result(message: &OutgoingMessage) -> Self {
        let api = message.notification_path().api;
        let api = api.strip_suffix("WithChildren").unwrap_or(api);
        if !["measurements", "events", "alarms", STATES, AUDIT, TEST_API].contains(&api) {
            Self::UnsupportedKind
        } else if body_fields(&message.body).is_none() {
            Self::NotAnObject
        } else {
            Self::NoValues
        }
    }

    /// The identifier in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NotAnObject => "not-an-object",
            Self::NoValues => "no-values",
            Self::UnsupportedKind => "unsupported-kind",
            Self::Deletion => "deletion",
            Self::Gap => "gap",
            Self::Loop => "loop",
        }
    }

    /// Whether the format sends this kind of message, and could not use this body.
    #[must_use]
    pub fn concerns_body(self) -> bool {
        matches!(self, Self::NotAnObject | Self::NoValues)
    }

    /// Completes "skipped because".
    #[must_use]
    pub fn cause(self) -> &'static str {
        match self {
            Self::NotAnObject => "the format needs a body that is a JSON object",
            Self::NoValues => "the format finds nothing to send in the body",
            Self::UnsupportedKind => "the format does not send this kind of message",
            Self::Deletion => "the format does not send deletions",
            Self::Gap => "a format or a batch cannot contain gap messages",
            Self::Loop => "the output is in a loop with an input",
        }
    }

    /// How to get such messages delivered.
    #[must_use]
    pub fn advice(self) -> &'static str {
        match self {
            Self::NotAnObject | Self::NoValues => {
                "use the format raw, which sends any body, or keep the message's fields in the transform's result"
            }
            Self::Gap => "they only report missed messages, and `tidegate status` shows the replay that sends those",
            Self::UnsupportedKind | Self::Deletion => {
                "to receive such messages, use an output without a format or batches"
            }
            Self::Loop => "send to a topic or URL outside the input's filter",
        }
    }
}

/// The messages that an output has skipped for one reason since the gateway started.
#[derive(Clone, Copy, Debug)]
pub struct SkipCount {
    /// Why they were skipped.
    pub reason: SkipReason,
    /// Their number.
    pub count: u64,
    /// When the last one was skipped. `None` if the output's target has changed since.
    pub last_at: Option<Instant>,
}

/// Counts the skipped messages of one output.
#[derive(Default)]
pub(super) struct SkipCounter(Mutex<SkipState>);

#[derive(Default)]
struct SkipState {
    by_reason: BTreeMap<SkipReason, SkipCount>,
    /// A message is rendered again at each retry of an earlier one, but must count only once.
    newest_id: u64,
    /// The last message that the renderer has skipped.
    noted: Option<(u64, SkipReason)>,
}

impl SkipCounter {
    /// Remembers the reason for [`Self::record`]. It counts nothing, because a probe renders messages out of order.
    pub(super) fn note_reason(&self, message_id: u64, reason: SkipReason) {
        self.0.lock().noted = Some((message_id, reason));
    }

    /// Counts a message. Without a noted reason, it was rendered and the transport has no use for it.
    /// Returns the reason, unless the message has been counted before.
    pub(super) fn record(&self, message_id: u64) -> Option<SkipReason> {
        let mut state = self.0.lock();
        let noted = state.noted.take().filter(|(id, _)| *id == message_id);
        let reason = noted.map_or(SkipReason::UnsupportedKind, |(_, reason)| reason);
        if message_id <= state.newest_id {
            return None;
        }
        state.newest_id = message_id;
        let entry = state.by_reason.entry(reason).or_insert(SkipCount { reason, count: 0, last_at: None });
        entry.count += 1;
        entry.last_at = Some(Instant::now());
        Some(reason)
    }

    pub(super) fn counts(&self) -> Vec<SkipCount> {
        self.0.lock().by_reason.values().copied().collect()
    }

    /// Keeps the counts, because a metric reports them.
    pub(super) fn forget_times(&self) {
        for entry in self.0.lock().by_reason.values_mut() {
            entry.last_at = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::transport::NOTIFICATION_HEADER;

    #[test]
    fn message_counts_once_and_a_probe_does_not_count() {
        let counter = SkipCounter::default();
        for id in [1, 2, 1] {
            counter.note_reason(id, SkipReason::NoValues);
            counter.record(id);
        }
        counter.note_reason(9, SkipReason::Deletion);
        counter.record(3);
        counter.forget_times();
        let counts: Vec<_> = counter.counts().iter().map(|skips| (skips.reason, skips.count, skips.last_at)).collect();
        assert_eq!(counts, [(SkipReason::NoValues, 2, None), (SkipReason::UnsupportedKind, 1, None)]);
    }

    #[test]
    fn empty_result_is_explained_by_the_kind_and_then_by_the_body() {
        for (api, body, expected) in [
            ("operations", "t=1", SkipReason::UnsupportedKind),
            ("eventsWithChildren", "t=1", SkipReason::NotAnObject),
            ("measurements", "[1]", SkipReason::NotAnObject),
            ("measurements", r#"{"t":1}"#, SkipReason::NoValues),
        ] {
            let headers = vec![(NOTIFICATION_HEADER.into(), format!("/edge/{api}/1"))];
            let message = OutgoingMessage { headers, body: body.into(), ..OutgoingMessage::default() };
            assert_eq!(SkipReason::of_empty_result(&message), expected, "{api} {body}");
        }
    }
}
