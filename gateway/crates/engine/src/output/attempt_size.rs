//! Decides how many messages the next attempt may have.
//!
//! There are two limits. One finds the message that makes a group fail: it shrinks after failures, and doubles after
//! each success. The other follows the speed of the link. It grows only when a request was fast enough for a larger
//! one, because an endpoint may store a request that has timed out, and then gets its messages twice.

use std::time::Duration;

use tidegate_client::failure::{ClientFailure, ClientFailureKind, Suspicion};

/// A failure that takes this long may be the timeout of a proxy or of the server.
const SLOW_FAILURE: Duration = Duration::from_secs(5);
/// The share of the timeout that a request should take.
const TARGET_SHARE: f64 = 0.6;
/// After this many full requests without growth, a larger one is tried anyway.
const REQUESTS_BEFORE_RETRY: u32 = 100;

/// The limits of one output.
#[derive(Default)]
pub(super) struct AttemptSize {
    search_limit: Option<usize>,
    link_limit: Option<LinkLimit>,
    /// Failures since the last success.
    failures: u32,
}

struct LinkLimit {
    max_messages: usize,
    /// How long the request took that was too slow.
    timeout: Duration,
    full_requests: u32,
}

impl AttemptSize {
    pub(super) fn max_messages(&self) -> usize {
        let link_limit = self.link_limit.as_ref().map_or(usize::MAX, |limit| limit.max_messages);
        self.search_limit.unwrap_or(usize::MAX).min(link_limit)
    }

    pub(super) fn limit_to(&mut self, max_messages: usize) {
        self.search_limit = Some(max_messages.max(1));
    }

    /// Call this after an attempt in which nothing failed.
    pub(super) fn widen(&mut self) {
        self.search_limit = self.search_limit.map(|limit| limit.saturating_mul(2));
    }

    /// Call this when all messages that were searched are done with.
    pub(super) fn end_search(&mut self) {
        self.search_limit = None;
    }

    pub(super) fn record_delivered_batch(&mut self, messages: usize, elapsed: Duration) {
        self.failures = 0;
        let Some(limit) = self.link_limit.as_mut().filter(|limit| messages >= limit.max_messages) else { return };
        limit.full_requests += 1;
        let growth = match limit.full_requests {
            REQUESTS_BEFORE_RETRY.. => 2.0,
            _ => (limit.timeout.as_secs_f64() * TARGET_SHARE / elapsed.as_secs_f64()).min(2.0),
        };
        let grown = (limit.max_messages as f64 * growth).round() as usize;
        if grown > limit.max_messages {
            limit.max_messages = grown;
            limit.full_requests = 0;
        }
    }

    /// Records a failure that does not name a message. Returns whether the next attempt searches for the cause.
    pub(super) fn record_failed_batch(&mut self, messages: usize, elapsed: Duration, failure: &ClientFailure) -> bool {
        self.failures = self.failures.saturating_add(1);
        // One failure is more likely to be a hiccup of the endpoint.
        let min_failures = match failure.suspicion {
            _ if messages == 1 => return false,
            Suspicion::None => return false,
            Suspicion::Weak => 5,
            Suspicion::Strong if self.search_limit.is_some() => 1,
            Suspicion::Strong => 2,
        };
        if failure.kind == ClientFailureKind::Timeout || elapsed >= SLOW_FAILURE {
            self.link_limit = Some(LinkLimit { max_messages: messages / 2, timeout: elapsed, full_requests: 0 });
            return false;
        }
        let searches = self.failures >= min_failures;
        if searches {
            self.limit_to(messages / 2);
        }
        searches
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Sends `requests` batches of up to 1,000 messages. Returns how many messages were delivered, and how many were
    /// in requests that timed out.
    fn send(size: &mut AttemptSize, requests: u32, time_per_message: Duration) -> (usize, usize) {
        let (mut delivered, mut repeated) = (0, 0);
        for _ in 0..requests {
            let messages = size.max_messages().min(1000);
            let elapsed = time_per_message * messages as u32;
            if elapsed < TIMEOUT {
                size.record_delivered_batch(messages, elapsed);
                delivered += messages;
            } else {
                let failure = ClientFailure::timed_out(TIMEOUT).with_suspicion(Suspicion::Strong);
                size.record_failed_batch(messages, TIMEOUT, &failure);
                repeated += messages;
            }
        }
        (delivered, repeated)
    }

    #[test]
    fn full_size_returns_after_an_outage() {
        let mut size = AttemptSize::default();
        send(&mut size, 20, TIMEOUT);
        assert_eq!(size.max_messages(), 1);
        send(&mut size, 10, Duration::from_millis(1));
        assert!(size.max_messages() >= 1000);
    }

    #[test]
    fn only_repeated_failures_that_a_message_may_cause_start_a_search() {
        for (suspicion, expected) in [(Suspicion::None, None), (Suspicion::Weak, Some(5)), (Suspicion::Strong, Some(2))]
        {
            let failure = ClientFailure::new(ClientFailureKind::Unavailable, "").with_suspicion(suspicion);
            let mut size = AttemptSize::default();
            assert_eq!((1..10).find(|_| size.record_failed_batch(100, Duration::ZERO, &failure)), expected);
            assert_eq!(size.max_messages(), expected.map_or(usize::MAX, |_| 50));
        }
    }

    proptest! {
        #[test]
        fn slow_link_settles_on_a_size_that_gets_through(ms_per_message in 1..29_000_u64) {
            let (mut size, time_per_message) = (AttemptSize::default(), Duration::from_millis(ms_per_message));
            send(&mut size, 10, time_per_message);
            let (delivered, repeated) = send(&mut size, 1000, time_per_message);
            prop_assert!(repeated * 20 < delivered, "{} of {}", repeated, delivered);
        }
    }
}
