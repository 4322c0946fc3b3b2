//! Recognizes retained messages that a client repeats only because it has reconnected. Inputs must not store them as
//! new readings.
//!
//! MQTT does not mark such a message, and a sensor that connects for each reading may really measure the same value
//! again. So a repetition counts as a replay only if it comes from a bridge, or from a client that used to stay
//! connected.

use tidegate_server::mqtt::message::ApplicationMessage;

use super::retained::RetainedMessage;

/// How long after CONNECT a client replays its messages.
const REPLAY_PERIOD_MS: i64 = 5_000;
/// The period lasts at least this long after a replay, because a bridge can have thousands of them.
const REPLAY_GAP_MS: i64 = 2_000;
/// A client that publishes this long after CONNECT did not connect for that one reading.
const LONG_CONNECTION_MS: i64 = 60_000;

/// The state of one connection.
pub(crate) struct ReplayDetector {
    pub(crate) is_bridge: bool,
    connected_ms: i64,
    replays_until_ms: i64,
    /// The tenant's [change count](super::retained::RetainedMessages::change_count) at CONNECT.
    changes_at_connect: u64,
}

/// What is known about a retained publication.
#[derive(Clone, Copy, Default)]
pub(crate) struct RetainedClassification {
    pub(crate) is_replay: bool,
    /// Whether a bridge may have taken it from its retained messages. It can still be new to the gateway.
    pub(crate) may_be_old: bool,
    /// See [`RetainedOrigin::stays_connected`](super::retained::RetainedOrigin::stays_connected).
    pub(crate) stays_connected: bool,
}

impl ReplayDetector {
    pub(crate) fn new(is_bridge: bool, now_ms: i64, changes_at_connect: u64) -> Self {
        Self { is_bridge, connected_ms: now_ms, replays_until_ms: now_ms + REPLAY_PERIOD_MS, changes_at_connect }
    }

    /// See [`RetainedClassification::may_be_old`].
    pub(crate) fn may_be_old(&self, message: &ApplicationMessage) -> bool {
        self.is_bridge && message.time_ms <= self.replays_until_ms
    }

    /// Classifies a retained publication of `user`, which replaces `previous`.
    pub(crate) fn classify(
        &mut self,
        message: &ApplicationMessage,
        user: &str,
        previous: Option<&RetainedMessage>,
    ) -> RetainedClassification {
        let is_long_connection = message.time_ms - self.connected_ms >= LONG_CONNECTION_MS;
        let may_be_old = self.may_be_old(message);
        let Some(previous) = previous else {
            return RetainedClassification { is_replay: false, may_be_old, stays_connected: is_long_connection };
        };
        let is_own = previous.user() == user;
        let is_from_this_connection = is_own && previous.change > self.changes_at_connect;
        // After a failed commit, the repetition is the only copy that inputs will get. Within one connection, the
        // failure also discards the repetition.
        let inputs_have_it = !previous.awaits_inputs() || is_from_this_connection;
        let is_reconnection = is_own && previous.stays_connected && !is_from_this_connection;
        let is_replay = (self.is_bridge || is_reconnection)
            && inputs_have_it
            && message.time_ms <= self.replays_until_ms
            && message.payload == previous.message.payload;
        if is_replay && !is_from_this_connection {
            self.replays_until_ms = self.replays_until_ms.max(message.time_ms + REPLAY_GAP_MS);
        }
        RetainedClassification {
            is_replay,
            may_be_old,
            stays_connected: is_long_connection || is_from_this_connection || is_replay,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::topics::retained::{RetainedMessages, RetainedOrigin};

    /// Connects at `connected_ms`, and publishes the same value at each of `times_ms`. Returns which were replays.
    fn connect(retained: &mut RetainedMessages, is_bridge: bool, connected_ms: i64, times_ms: &[i64]) -> Vec<bool> {
        let mut detector = ReplayDetector::new(is_bridge, connected_ms, retained.change_count());
        let publish = |time_ms: &i64| {
            let message = ApplicationMessage { payload: b"21.5".into(), time_ms: *time_ms, ..Default::default() };
            let class = detector.classify(&message, "sensor", retained.entry(""));
            let origin =
                RetainedOrigin { user: "sensor".into(), stays_connected: class.stays_connected, ..Default::default() };
            retained.put(&Arc::new(message), origin, 0);
            class.is_replay
        };
        times_ms.iter().map(publish).collect()
    }

    #[test]
    fn only_repetitions_right_after_a_reconnection_are_replays() {
        let mut retained = RetainedMessages::default();
        for wakeup_ms in [0, 10_000, 20_000] {
            assert_eq!(connect(&mut retained, false, wakeup_ms, &[wakeup_ms + 100]), [false], "a sleeping sensor");
        }
        assert_eq!(connect(&mut retained, false, 30_000, &[95_000]), [false]);
        assert_eq!(connect(&mut retained, false, 100_000, &[100_100, 100_200]), [true, false]);
        assert_eq!(connect(&mut retained, false, 110_000, &[116_000]), [false], "too late for a replay");
        assert_eq!(connect(&mut retained, true, 120_000, &[124_000, 125_500, 126_500]), [true, true, false]);
    }
}
