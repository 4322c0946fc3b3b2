//! Finds a message that makes the broker close the connection, which is the only way to refuse one in MQTT 3.1.1.
//!
//! A closed connection usually means a network fault, and several messages are in flight. So after a close, the next
//! messages are published one at a time, and a message is blamed only after several closes in a row.

use std::sync::Arc;

use bytes::Bytes;

use crate::engine::push::transport::{PushFailure, PushFailureKind};

const CLOSES_UNTIL_REFUSED: u32 = 5;
/// How many messages are published one at a time after a close. The guilty message need not be the oldest
/// unacknowledged one, because the close may have discarded acknowledgements.
const LONE_MESSAGES_AFTER_CLOSE: u32 = 20;

/// The topic and the payload of a publication.
pub(super) type PublicationContent = (Arc<str>, Bytes);

/// The closes that one consumer has seen.
#[derive(Default)]
pub(super) struct CloseDetector {
    lone_messages_left: u32,
    /// The last message that was alone in flight at a close, and how often in a row that happened.
    suspect: Option<(PublicationContent, u32)>,
}

impl CloseDetector {
    /// Whether the next message must be alone in flight.
    pub(super) fn next_is_lone(&mut self) -> bool {
        let is_lone = self.lone_messages_left > 0;
        self.lone_messages_left -= u32::from(is_lone);
        is_lone
    }

    pub(super) fn clear_suspicion(&mut self, content: &PublicationContent) {
        self.suspect.take_if(|(suspect, _)| suspect == content);
    }

    /// Records that the connection ended before the acknowledgement. Returns the failure to report.
    pub(super) fn record_close(
        &mut self,
        content: PublicationContent,
        was_alone: bool,
        failure: PushFailure,
    ) -> PushFailure {
        // After a timeout, or if the broker is busy or shutting down, the message is not the cause.
        if failure.kind != PushFailureKind::Unreachable {
            self.clear_suspicion(&content);
            return failure;
        }
        self.lone_messages_left = LONE_MESSAGES_AFTER_CLOSE;
        if !was_alone {
            // Even if the broker blames a message, it may be that of another consumer.
            return failure.with_message_specific(false);
        }
        let earlier = self.suspect.take().filter(|(suspect, _)| *suspect == content).map_or(0, |(_, closes)| closes);
        let closes = earlier.saturating_add(1);
        self.suspect = Some((content, closes));
        if closes < CLOSES_UNTIL_REFUSED {
            return failure;
        }
        let reason = format!(
            "the broker closed the connection {closes} times in a row right after this message ({}); check that it \
             allows the topic, the size, qos and retained",
            failure.reason
        );
        PushFailure::message_refused(reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(payload: &'static str) -> PublicationContent {
        ("t".into(), Bytes::from_static(payload.as_bytes()))
    }

    /// Returns the number of the first close that blames the message, out of ten.
    fn first_blame(
        detector: &mut CloseDetector,
        payload: &'static str,
        was_alone: bool,
        kind: PushFailureKind,
    ) -> Option<u32> {
        (1..=10).find(|_| {
            detector.record_close(content(payload), was_alone, PushFailure::new(kind, "")).is_message_specific
        })
    }

    #[test]
    fn only_repeated_closes_after_the_same_lone_message_blame_it() {
        use PushFailureKind::{Timeout, Unavailable, Unreachable};
        let mut detector = CloseDetector::default();
        assert_eq!(first_blame(&mut detector, "a", true, Timeout), None);
        assert_eq!(first_blame(&mut detector, "a", true, Unavailable), None);
        assert!(!detector.next_is_lone());
        assert_eq!(first_blame(&mut detector, "a", false, Unreachable), None);
        assert_eq!((0..100).filter(|_| detector.next_is_lone()).count(), 20);
        assert_eq!(first_blame(&mut detector, "a", true, Unreachable), Some(5));
        assert_eq!(first_blame(&mut detector, "b", true, Unreachable), Some(5));
        detector.clear_suspicion(&content("b"));
        assert_eq!(first_blame(&mut detector, "b", true, Unreachable), Some(5));
    }
}
