//! Keeps the uplink from trying a wrong password so often that the cloud locks the user.
//!
//! Cumulocity locks a user after 100 failed logins, and correcting the password does not help then.

use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::net::backoff::ExponentialBackoff;
use tidegate_base::time::timestamps::format_duration;
use tidegate_client::failure::ClientFailure;
use tokio::time::Instant;

const INITIAL_DELAY: Duration = Duration::from_secs(5 * 60);
/// With this delay, 100 logins take more than six weeks.
const MAX_DELAY: Duration = Duration::from_secs(12 * 3600);

/// Shared by all requests of one uplink.
#[derive(Default)]
pub(super) struct LoginGuard(Mutex<Option<RefusedLogin>>);

struct RefusedLogin {
    failure: ClientFailure,
    backoff: ExponentialBackoff,
    retry_at: Instant,
}

impl LoginGuard {
    /// Repeats the last refusal, unless a request may be sent.
    pub(super) fn check(&self, now: Instant) -> Result<(), ClientFailure> {
        match &*self.0.lock() {
            Some(refused) if now < refused.retry_at => Err(refused.failure.clone()),
            _ => Ok(()),
        }
    }

    /// Records a 401, and returns the failure to report.
    pub(super) fn record_refusal(&self, mut failure: ClientFailure, now: Instant) -> ClientFailure {
        let mut refused = self.0.lock();
        let mut backoff =
            refused.as_ref().map_or(ExponentialBackoff::new(INITIAL_DELAY, MAX_DELAY), |earlier| earlier.backoff);
        // A refusal before `retry_at` belongs to another request that was in flight.
        if refused.as_ref().is_some_and(|earlier| now >= earlier.retry_at) {
            backoff.grow();
        }
        let delay = backoff.delay();
        failure.reason = format!(
            "{}. So that the tenant does not lock the user, the next login waits {}, or until the output is edited or \
             tested",
            failure.reason,
            format_duration(delay.as_secs())
        );
        *refused = Some(RefusedLogin { failure: failure.clone(), backoff, retry_at: now + delay });
        failure
    }

    /// Allows requests again, after a successful one or because a user asks for it.
    pub(super) fn reset(&self) {
        *self.0.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use tidegate_client::failure::ClientFailureKind;

    use super::*;

    #[test]
    fn six_weeks_with_a_wrong_password_do_not_lock_the_user() {
        let (guard, start) = (LoginGuard::default(), Instant::now());
        let mut logins = Vec::new();
        for minute in 0..6 * 7 * 24 * 60 {
            let now = start + Duration::from_secs(60 * minute);
            if guard.check(now).is_ok() {
                guard.record_refusal(ClientFailure::new(ClientFailureKind::Refused, "401"), now);
                logins.push(minute);
            }
        }
        assert!(logins.starts_with(&[0, 5, 15, 35]) && (80..100).contains(&logins.len()), "{logins:?}");
        guard.reset();
        assert_eq!(guard.check(start), Ok(()));
    }
}
