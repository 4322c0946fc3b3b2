//! The task of a source that fetches one payload at a fixed interval.
//!
//! Fetches never overlap, and overdue ones are skipped, so a slow device gets no burst of requests. Nobody waits for a
//! payload, so it is queued like an MQTT message with QoS 0.

use std::time::Duration;

use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tokio::time::{Instant, sleep_until};

use super::kind::{ReaderContext, SourceKind};

pub(super) const MAX_SECONDS: u32 = 86_400;
/// The default `topic`, with which messages get the input's name as their topic.
pub(super) const ANY_TOPIC: &str = "#";
/// With a longer interval, an unreachable source is tried again after this time. The network often comes up after the
/// gateway, which would otherwise cost a daily poll its whole day.
const UNREACHABLE_RETRY: Duration = Duration::from_secs(60);
const SKIPPED: &str = "a poll took longer than the interval, so the next one was skipped; raise 'seconds'";

pub(super) trait PeriodicSource: Send {
    /// An empty payload gives no message.
    fn fetch(&mut self, reader: &ReaderContext) -> impl Future<Output = Result<Vec<u8>, ClientFailure>> + Send;
}

/// There are no topics to select from, so the input's `topic` names that of its messages.
pub(super) fn check_topic(filter: &str) -> Result<(), &'static str> {
    if filter != ANY_TOPIC && filter.contains(['+', '#']) {
        return Err("is the topic that the decoder gets, so it cannot have wildcards; you can omit it");
    }
    Ok(())
}

/// Fetches at once, and then every `seconds` until the reader is stopped.
pub(super) async fn run(
    mut source: impl PeriodicSource,
    kind: &'static SourceKind,
    seconds: u32,
    reader: ReaderContext,
) {
    let ReaderContext { queue, filter, stop, .. } = &reader;
    let topic = if &**filter == ANY_TOPIC { &queue.name } else { filter };
    let interval = Duration::from_secs(seconds.into());
    let mut due = Instant::now();
    queue.failed_polls.reset();
    while let Some(fetched) = stop.run_until_cancelled(source.fetch(&reader)).await {
        let elapsed = due.elapsed();
        due += next_fetch_after(interval, elapsed, fetched.as_ref().err());
        queue.set_connection_error(fetched.as_ref().err().map(describe_failure));
        if let Ok(payload) = fetched {
            if elapsed >= interval {
                queue.notices.report("skipped polls", SKIPPED, queue.clock.now_ms());
            }
            if !payload.is_empty() {
                queue.append_polled(kind.transport, topic.to_string(), payload);
            }
        } else {
            queue.failed_polls.add();
            queue.wakeup.notify_one();
        }
        stop.run_until_cancelled(sleep_until(due)).await;
    }
}

fn describe_failure(failure: &ClientFailure) -> String {
    match failure.retry_after {
        Some(pause) => format!("{}; polling pauses for {} s because of Retry-After", failure.reason, pause.as_secs()),
        None => failure.reason.clone(),
    }
}

/// When the next fetch is due. Like `elapsed`, it counts from the time at which the last one was due.
fn next_fetch_after(interval: Duration, elapsed: Duration, failure: Option<&ClientFailure>) -> Duration {
    let earliest = elapsed + failure.and_then(|failure| failure.retry_after).unwrap_or_default();
    let passed_intervals = earliest.div_duration_f64(interval) as u32;
    let scheduled = interval * (passed_intervals + 1);
    match failure.map(|failure| failure.kind) {
        Some(ClientFailureKind::Unreachable | ClientFailureKind::Timeout | ClientFailureKind::Forbidden) => {
            scheduled.min(elapsed + UNREACHABLE_RETRY)
        }
        _ => scheduled,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(interval: u64, elapsed: u64, failure: Option<&ClientFailure>) -> u64 {
        next_fetch_after(Duration::from_secs(interval), Duration::from_secs(elapsed), failure).as_secs()
    }

    #[test]
    fn overdue_fetches_are_skipped_without_drift() {
        assert_eq!([0, 9, 10, 25].map(|elapsed| next(10, elapsed, None)), [10, 10, 20, 30]);
    }

    #[test]
    fn only_an_unreachable_source_is_retried_early() {
        let unreachable = ClientFailure::new(ClientFailureKind::Unreachable, "");
        assert_eq!(next(10, 2, Some(&unreachable)), 10);
        assert_eq!(next(3600, 2, Some(&unreachable)), 62);
        let mut overloaded = ClientFailure::new(ClientFailureKind::Unavailable, "");
        assert_eq!(next(3600, 2, Some(&overloaded)), 3600);
        overloaded.retry_after = Some(Duration::from_secs(120));
        assert_eq!(next(10, 2, Some(&overloaded)), 130);
        assert!(describe_failure(&overloaded).contains("pauses for 120 s"));
    }
}
