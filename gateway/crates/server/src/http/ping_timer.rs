//! Decides when to ping a consumer's WebSocket, and when its client is gone.
//!
//! Behind a proxy, TCP cannot tell that a client has vanished, and its old connection keeps it from reconnecting. A
//! missing pong is no proof either: some clients never answer pings, and others do not while their handler runs. So a
//! ping has a deadline only if the client has answered one before, and another client has been refused meanwhile.

use std::time::Duration;

use tokio::time::Instant;

/// The longest time between pings on a quiet connection. Proxies commonly close a connection after 60 quiet seconds.
const MAX_PING_INTERVAL: Duration = Duration::from_secs(30);
/// The first ping is sent even on a busy connection, to learn whether the client answers pings.
const FIRST_PING_DELAY: Duration = Duration::from_secs(1);

/// The signs of life of one connection.
pub(super) struct PingTimer {
    idle_timeout: Duration,
    interval: Duration,
    last_received: Instant,
    last_ping: Option<Instant>,
    /// When the first ping after `last_received` was sent.
    unanswered_since: Option<Instant>,
    answers_pings: bool,
    /// Whether another client has been refused since `last_received`.
    is_contested: bool,
}

/// What the connection must do.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Liveness {
    Alive {
        needs_ping: bool,
        next_check: Instant,
    },
    /// Nothing has happened for the idle timeout.
    Idle,
    /// The client has stopped answering pings, and another one wants to connect.
    Unresponsive,
}

impl PingTimer {
    pub(super) fn new(idle_timeout: Duration) -> Self {
        Self {
            idle_timeout,
            interval: MAX_PING_INTERVAL.min(idle_timeout / 3),
            last_received: Instant::now(),
            last_ping: None,
            unanswered_since: None,
            answers_pings: false,
            is_contested: false,
        }
    }

    /// When to call [`PingTimer::check`] for the first time.
    pub(super) fn first_check(&self) -> Instant {
        Instant::now() + FIRST_PING_DELAY.min(self.interval)
    }

    /// Records a text message, a ping or a pong.
    pub(super) fn record_received(&mut self, is_pong: bool) {
        self.last_received = Instant::now();
        self.unanswered_since = None;
        self.answers_pings |= is_pong;
        self.is_contested = false;
    }

    /// Records that another client was refused. Returns whether [`PingTimer::check`] is due now.
    pub(super) fn contest(&mut self) -> bool {
        self.is_contested = self.answers_pings;
        self.is_contested
    }

    /// `last_sent` is the time of the last text message. `pong_timeout` is called only if a ping has a deadline.
    pub(super) fn check(&mut self, last_sent: Instant, pong_timeout: impl FnOnce() -> Duration) -> Liveness {
        let now = Instant::now();
        let last_activity = self.last_received.max(last_sent);
        let mut deadline = last_activity + self.idle_timeout;
        if deadline <= now {
            return Liveness::Idle;
        }
        let mut next_ping = self.last_ping.map_or(now, |last_ping| last_ping.max(last_activity) + self.interval);
        let needs_ping = next_ping <= now || (self.is_contested && self.unanswered_since.is_none());
        if needs_ping {
            self.last_ping = Some(now);
            self.unanswered_since.get_or_insert(now);
            next_ping = now + self.interval;
        }
        if let Some(since) = self.unanswered_since.filter(|_| self.is_contested) {
            let remaining = pong_timeout().saturating_sub(now - since);
            if remaining.is_zero() {
                return Liveness::Unresponsive;
            }
            deadline = now + remaining.min(deadline - now);
        }
        Liveness::Alive { needs_ping, next_check: next_ping.min(deadline) }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep_until;

    use super::*;

    const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
    const PONG_TIMEOUT: Duration = Duration::from_secs(20);

    /// Runs the timer of a client that sends nothing more. Returns how it ends, and after how many seconds.
    async fn run_silently(mut timer: PingTimer) -> (Liveness, u64) {
        let started = Instant::now();
        loop {
            match timer.check(started, || PONG_TIMEOUT) {
                Liveness::Alive { next_check, .. } => sleep_until(next_check).await,
                end => return (end, started.elapsed().as_secs()),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_ping_has_a_deadline_only_if_the_client_answers_pings_and_blocks_another() {
        for (answers_pings, is_contested, expected) in [
            (true, true, (Liveness::Unresponsive, 20)),
            (true, false, (Liveness::Idle, 300)),
            (false, true, (Liveness::Idle, 300)),
        ] {
            let mut timer = PingTimer::new(IDLE_TIMEOUT);
            timer.record_received(answers_pings);
            if is_contested {
                timer.contest();
            }
            assert_eq!(run_silently(timer).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_answers_keeps_its_connection() {
        let mut timer = PingTimer::new(IDLE_TIMEOUT);
        timer.record_received(true);
        for _ in 0..2 {
            assert!(timer.contest());
            assert!(matches!(timer.check(Instant::now(), || PONG_TIMEOUT), Liveness::Alive { needs_ping: true, .. }));
            timer.record_received(true);
        }
        assert_eq!(run_silently(timer).await, (Liveness::Idle, 300));
    }
}
