//! Tells the messages that have waited at a broker from live ones.
//!
//! MQTT marks neither, so the *backlog* of a resumed session is recognized by its flow. A broker with one keeps
//! its window of unacknowledged messages full. The *load* of a ping is the messages in flight when it is sent, plus
//! those that arrive before its answer. During a backlog that is the whole window, however slow the link is. So the
//! backlog ends once the window has not been full for a second, and a ping has little load. Waiting for silence instead
//! would never end it under steady traffic.
//!
//! A broker that sends its backlog at a limited rate looks like steady traffic after that second.

use std::time::Duration;

use tidegate_base::clock::Clock;
use tokio::time::Instant;

use super::connection::MqttClient;
use super::packets::{AckKind, RemotePacket};

/// How long a broker may take to start or continue its backlog.
const SETTLE_TIME: Duration = Duration::from_secs(1);
const PING_INTERVAL: Duration = Duration::from_millis(200);
/// A smaller load never counts as a full window, because live messages also come in groups.
const MIN_FULL_LOAD: usize = 8;
/// While messages arrive, a checkpoint is due this often.
const CHECKPOINT_INTERVAL_MS: i64 = 30_000;

/// When the client last received messages without delay.
#[derive(Clone, Copy)]
enum CaughtUp {
    Unknown,
    /// At this wall-clock time, in an earlier task or process.
    Checkpoint(i64),
    /// At this monotonic time.
    At(i64),
}

struct OpenPing {
    number: u64,
    load: usize,
}

struct Backlog {
    max_delay_ms: u32,
    /// The highest load so far. After a long backlog, it is the broker's window.
    peak_load: usize,
    next_ping_at: Instant,
    ping: Option<OpenPing>,
}

impl Backlog {
    /// Returns whether the backlog has ended.
    fn update(&mut self, in_flight: usize, answered_pings: u64, now: Instant) -> bool {
        let load = self.ping.as_ref().map_or(in_flight, |ping| ping.load);
        self.peak_load = self.peak_load.max(load);
        if load >= MIN_FULL_LOAD.max(self.peak_load * 3 / 4) {
            self.next_ping_at = now + SETTLE_TIME;
        }
        if self.ping.take_if(|ping| ping.number <= answered_pings).is_none() {
            return false;
        }
        self.next_ping_at = self.next_ping_at.max(now + PING_INTERVAL);
        2 * load <= self.peak_load
    }
}

/// Follows the connections of one persistent session.
pub struct BacklogDetector {
    clock: Clock,
    caught_up: CaughtUp,
    backlog: Option<Backlog>,
    /// Whether a packet has arrived since the last update.
    has_packets: bool,
    is_stalled: bool,
    has_messages_since_checkpoint: bool,
    /// In monotonic time.
    next_checkpoint_ms: i64,
}

impl BacklogDetector {
    /// `checkpoint_ms` is the last stored [`BacklogDetector::checkpoint_ms`].
    pub fn new(clock: Clock, checkpoint_ms: Option<i64>) -> Self {
        Self {
            clock,
            caught_up: checkpoint_ms.map_or(CaughtUp::Unknown, CaughtUp::Checkpoint),
            backlog: None,
            has_packets: false,
            is_stalled: false,
            has_messages_since_checkpoint: false,
            next_checkpoint_ms: i64::MIN,
        }
    }

    /// Call this after each login, and at the end of a stall.
    pub fn resume(&mut self, may_have_backlog: bool) {
        self.is_stalled = false;
        self.has_packets = true;
        self.backlog = may_have_backlog.then(|| Backlog {
            max_delay_ms: self.absence_ms().and_then(|ms| u32::try_from(ms).ok()).map_or(u32::MAX, |ms| ms.max(1)),
            peak_load: 0,
            next_ping_at: Instant::now() + SETTLE_TIME,
            ping: None,
        });
    }

    /// Call this when the client stops acknowledging. That counts as an absence, because the broker's window fills.
    pub fn stall(&mut self) {
        self.is_stalled = true;
    }

    /// It counts from the last packet, and so includes the time that it took to notice a broken link.
    fn absence_ms(&self) -> Option<i64> {
        match self.caught_up {
            CaughtUp::Unknown => None,
            CaughtUp::Checkpoint(wall_ms) => {
                self.clock.is_trusted().then(|| self.clock.now_ms().saturating_sub(wall_ms))
            }
            CaughtUp::At(monotonic_ms) => Some(self.clock.monotonic_ms() - monotonic_ms),
        }
    }

    /// Call this for each packet. Returns how long a message may have waited at the broker: 0 if it is live, and
    /// `u32::MAX` if that is unknown.
    pub fn record(&mut self, packet: &RemotePacket) -> u32 {
        self.has_packets = true;
        let uses_window = match packet {
            RemotePacket::Message(message) | RemotePacket::Unusable(message, _) => message.qos > 0,
            RemotePacket::Ack(ack, _) => ack.kind == AckKind::Released,
            _ => false,
        };
        self.has_messages_since_checkpoint |= uses_window;
        let Some(backlog) = self.backlog.as_mut().filter(|_| uses_window) else { return 0 };
        if let Some(ping) = &mut backlog.ping {
            ping.load += 1;
        }
        backlog.max_delay_ms
    }

    /// Call this after the packets that have arrived together, with the number of unacknowledged messages. Returns when
    /// to call it again if nothing arrives.
    pub fn update(&mut self, client: &mut MqttClient, in_flight: usize) -> Option<Instant> {
        let has_packets = std::mem::take(&mut self.has_packets);
        if let Some(backlog) = &mut self.backlog {
            let now = Instant::now();
            if !backlog.update(in_flight, client.decoder.answered_pings, now) {
                if backlog.ping.is_none() && backlog.next_ping_at <= now {
                    backlog.ping = Some(OpenPing { number: client.ping(), load: in_flight });
                }
                return backlog.ping.is_none().then_some(backlog.next_ping_at);
            }
            self.backlog = None;
        }
        if has_packets && !self.is_stalled {
            self.caught_up = CaughtUp::At(self.clock.monotonic_ms());
        }
        None
    }

    /// The wall-clock time from which an absence would count. Store it when the client stops. An outdated one only
    /// makes the absence seem longer.
    pub fn checkpoint_ms(&self) -> Option<i64> {
        match self.caught_up {
            CaughtUp::Unknown => None,
            CaughtUp::Checkpoint(wall_ms) => Some(wall_ms),
            CaughtUp::At(monotonic_ms) => Some(self.clock.now_ms() - (self.clock.monotonic_ms() - monotonic_ms)),
        }
    }

    /// Whether to store a checkpoint now, for the case of a crash. An idle link causes no writes.
    pub fn take_checkpoint_request(&mut self) -> bool {
        let CaughtUp::At(monotonic_ms) = self.caught_up else { return false };
        let is_due = self.has_messages_since_checkpoint && monotonic_ms >= self.next_checkpoint_ms;
        if is_due {
            self.has_messages_since_checkpoint = false;
            self.next_checkpoint_ms = monotonic_ms + CHECKPOINT_INTERVAL_MS;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The index of the ping that ends the backlog.
    fn last_ping(loads: &[usize]) -> Option<usize> {
        let now = Instant::now();
        let mut backlog = Backlog { max_delay_ms: 1, peak_load: 0, next_ping_at: now, ping: None };
        loads.iter().position(|&load| {
            backlog.ping = Some(OpenPing { number: 1, load });
            !backlog.update(0, 0, now) && backlog.update(0, 1, now)
        })
    }

    #[test]
    fn backlog_ends_when_a_ping_finds_the_window_half_empty() {
        assert_eq!(last_ping(&[0]), Some(0), "nothing has waited");
        assert_eq!(last_ping(&[20, 20, 19, 12, 3]), Some(4), "live messages follow");
        assert_eq!(last_ping(&[1, 1, 1, 0]), Some(3), "a window of one message");
    }

    #[test]
    fn absence_is_unknown_without_a_checkpoint_or_after_the_clock_went_back() {
        let delay_after = |checkpoint_ms| {
            let mut detector = BacklogDetector::new(Clock::manual(9_000), checkpoint_ms);
            detector.resume(true);
            detector.backlog.map(|backlog| backlog.max_delay_ms)
        };
        assert_eq!(
            [Some(2_000), Some(9_000), Some(9_001), None].map(delay_after),
            [7_000, 1, u32::MAX, u32::MAX].map(Some)
        );
    }
}
