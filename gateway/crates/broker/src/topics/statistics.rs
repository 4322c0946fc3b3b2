//! A tenant's statistics, under the names and in the formats of Mosquitto's `$SYS/broker/` topics.
//!
//! Mosquitto's `heap/` and `load/sockets/` are missing, because they would tell a tenant about the others.

/// The periods of the moving averages, in minutes.
const LOAD_MINUTES: [u8; 3] = [1, 5, 15];
const RATE_COUNT: usize = 8;

/// The publications in one direction since startup.
#[derive(Clone, Copy, Default)]
pub(crate) struct Traffic {
    pub(crate) messages: u64,
    payload_bytes: u64,
    topic_bytes: u64,
}

impl Traffic {
    pub(crate) fn record(&mut self, topic: &str, payload: &[u8]) {
        self.messages += 1;
        self.payload_bytes += payload.len() as u64;
        self.topic_bytes += topic.len() as u64;
    }

    fn bytes(self) -> u64 {
        self.topic_bytes + self.payload_bytes
    }
}

/// What is counted only when somebody subscribes.
#[derive(Default)]
pub(crate) struct StatisticsSample {
    pub(crate) uptime_ms: i64,
    pub(crate) connected: usize,
    pub(crate) offline: usize,
    pub(crate) subscriptions: usize,
    pub(crate) retained: usize,
    pub(crate) queued: usize,
    /// Of the retained and the queued messages.
    pub(crate) stored_bytes: usize,
    pub(crate) dropped: u64,
}

#[derive(Clone, Copy, Default)]
struct MovingRate {
    total: u64,
    /// One for each of `LOAD_MINUTES`.
    per_minute: [f64; 3],
}

impl MovingRate {
    /// Spreads the increase evenly over `minutes`, which is a long time if nobody has subscribed.
    fn update(&mut self, total: u64, minutes: f64) {
        let rate = total.saturating_sub(self.total) as f64 / minutes;
        self.total = total;
        for (average, period) in self.per_minute.iter_mut().zip(LOAD_MINUTES) {
            let remaining_weight = (-minutes / f64::from(period)).exp();
            *average = rate + remaining_weight * (*average - rate);
        }
    }
}

/// What is counted all the time.
#[derive(Default)]
pub(crate) struct TenantCounters {
    pub(crate) received: Traffic,
    pub(crate) sent: Traffic,
    pub(crate) connections: u64,
    pub(crate) expired_sessions: u64,
    pub(crate) max_sessions: usize,
    /// The uptime at the last sample.
    pub(crate) sampled_ms: Option<i64>,
    rates: [MovingRate; RATE_COUNT],
}

impl TenantCounters {
    /// Updates the moving averages, and returns each topic below `$SYS/broker/` with its payload.
    pub(crate) fn report(&mut self, sample: &StatisticsSample) -> Vec<(String, String)> {
        let mut topics = vec![
            ("version".to_owned(), format!("tidegate version {}", env!("CARGO_PKG_VERSION"))),
            ("uptime".to_owned(), format!("{} seconds", sample.uptime_ms / 1_000)),
        ];
        topics.extend(self.counts(sample).map(|(name, count)| (name.to_owned(), count.to_string())));
        let elapsed_ms = sample.uptime_ms - self.sampled_ms.unwrap_or(0);
        self.sampled_ms = Some(sample.uptime_ms);
        let totals = self.rated_totals(sample);
        for (rate, (name, total)) in self.rates.iter_mut().zip(totals) {
            rate.update(total, elapsed_ms.max(1) as f64 / 60_000.0);
            for (average, period) in rate.per_minute.iter().zip(LOAD_MINUTES) {
                topics.push((format!("load/{name}/{period}min"), format!("{average:.2}")));
            }
        }
        topics
    }

    fn counts(&self, sample: &StatisticsSample) -> impl Iterator<Item = (&'static str, u64)> {
        let stored = sample.retained + sample.queued;
        let gauges = [
            ("clients/total", sample.connected + sample.offline),
            ("clients/connected", sample.connected),
            ("clients/active", sample.connected),
            ("clients/disconnected", sample.offline),
            ("clients/inactive", sample.offline),
            ("clients/maximum", self.max_sessions),
            ("subscriptions/count", sample.subscriptions),
            ("retained messages/count", sample.retained),
            ("messages/stored", stored),
            ("store/messages/count", stored),
            ("store/messages/bytes", sample.stored_bytes),
        ];
        let totals = [
            ("clients/expired", self.expired_sessions),
            ("messages/received", self.received.messages),
            ("messages/sent", self.sent.messages),
            ("bytes/received", self.received.bytes()),
            ("bytes/sent", self.sent.bytes()),
            ("publish/messages/received", self.received.messages),
            ("publish/messages/sent", self.sent.messages),
            ("publish/messages/dropped", sample.dropped),
            ("publish/bytes/received", self.received.payload_bytes),
            ("publish/bytes/sent", self.sent.payload_bytes),
        ];
        gauges.into_iter().map(|(name, count)| (name, count as u64)).chain(totals)
    }

    fn rated_totals(&self, sample: &StatisticsSample) -> [(&'static str, u64); RATE_COUNT] {
        [
            ("messages/received", self.received.messages),
            ("messages/sent", self.sent.messages),
            ("publish/received", self.received.messages),
            ("publish/sent", self.sent.messages),
            ("publish/dropped", sample.dropped),
            ("bytes/received", self.received.bytes()),
            ("bytes/sent", self.sent.bytes()),
            ("connections", self.connections),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_load_does_not_depend_on_how_often_it_is_sampled() {
        for step_seconds in [10, 300] {
            let mut counters = TenantCounters::default();
            let mut topics = Vec::new();
            for seconds in (step_seconds..=300).step_by(step_seconds as usize) {
                counters.connections = seconds as u64;
                topics = counters.report(&StatisticsSample { uptime_ms: seconds * 1_000, ..Default::default() });
            }
            topics.retain(|(name, _)| name.starts_with("load/connections/"));
            let loads: Vec<_> = topics.iter().map(|(_, payload)| payload).collect();
            // 60 a minute for 5 minutes: 60 * (1 - exp(-5 / period)).
            assert_eq!(loads, ["59.60", "37.93", "17.01"]);
        }
    }
}
