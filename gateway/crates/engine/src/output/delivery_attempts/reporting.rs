//! Reports the outcome of attempts in the output's status, the log and the metrics.

use std::sync::LazyLock;
use std::time::Duration;

use tidegate_base::random::random_fraction;
use tidegate_base::telemetry::LogThrottle;
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::failure::{ClientFailure, without_response_body};
use tokio::time::Instant;

use super::OutputSender;
use crate::backlog::TopicKey;
use crate::metrics;
use crate::output::transport::DeliveryOptions;

/// Rate limit for log lines about endpoints that start failing or recover.
const MAX_LOG_LINES_PER_SECOND: u32 = 20;

static FAILURE_LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(MAX_LOG_LINES_PER_SECOND));

impl OutputSender<'_> {
    /// Clears the failure streak, and logs the recovery.
    pub(super) fn record_success(&self, options: &DeliveryOptions) {
        let failures = self.status.clear();
        if failures > 0 {
            self.log_throttled(options, |TopicKey { tenant, name, non_persistent }, consumer, endpoint, suppressed| {
                tracing::info!(
                    %tenant, topic = name, non_persistent, consumer, %endpoint, failures, suppressed,
                    "delivery recovered"
                );
            });
        }
    }

    /// Records a failure, and returns the backoff.
    pub(super) fn record_failure(&self, failure: &ClientFailure, options: &DeliveryOptions) -> Duration {
        let attempts = self.status.record_failure(&failure.reason, self.clock.now_ms());
        if attempts == 1 {
            self.log_throttled(options, |TopicKey { tenant, name, non_persistent }, consumer, endpoint, suppressed| {
                let reason = without_response_body(&failure.reason);
                tracing::warn!(
                    %tenant, topic = name, non_persistent, consumer, %endpoint, reason, suppressed,
                    "delivery is failing"
                );
            });
        }
        failure.backoff(attempts, self.max_backoff, random_fraction())
    }

    pub(super) fn log_refusal(&self, options: &DeliveryOptions, failure: &ClientFailure, action: &str) {
        self.log_throttled(options, |TopicKey { tenant, name, .. }, consumer, endpoint, suppressed| {
            let reason = without_response_body(&failure.reason);
            tracing::warn!(%tenant, topic = name, consumer, %endpoint, reason, suppressed, "{action}");
        });
    }

    /// Calls `log` with the topic, consumer, endpoint and number of suppressed lines, unless the rate limit is reached.
    fn log_throttled(&self, options: &DeliveryOptions, log: impl FnOnce(&TopicKey, &str, &RemoteEndpoint, u64)) {
        if let Some(suppressed) = FAILURE_LOG_THROTTLE.try_pass(Instant::now().into_std()) {
            log(self.connection.topic().key(), self.connection.consumer_name(), &options.endpoint, suppressed);
        }
    }
}

pub(super) fn count_request(outcome: &Result<(), ClientFailure>) {
    metrics::PUSH_REQUESTS
        .of(outcome.as_ref().map_or_else(|failure| failure.kind.label(), |()| "delivered"))
        .increment(1);
}
