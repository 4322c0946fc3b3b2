//! Refused logins of all protocols: counted, logged with the client's address, and delayed when they repeat.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::access::{ClientConnection, LoginThrottle};
use crate::base::telemetry::{LogThrottle, logins_refused};

/// Maximum log lines per second about throttled addresses.
const BACKOFF_LINES_PER_SECOND: u32 = 5;
/// Maximum delay of a refusal. A legitimate client with an outdated token needs the response in order to renew it.
const MAX_DELAY: Duration = Duration::from_secs(10);

/// Records refused logins. It logs no part of the credentials, since people sometimes type their password as the user
/// name.
pub struct RefusedLogins {
    refusal_lines: LogThrottle,
    /// A separate throttle, so that a flood of refusals cannot suppress these lines.
    backoff_lines: LogThrottle,
    backoff: LoginThrottle<IpAddr>,
}

impl Default for RefusedLogins {
    fn default() -> Self {
        Self {
            refusal_lines: LogThrottle::new(1),
            backoff_lines: LogThrottle::new(BACKOFF_LINES_PER_SECOND),
            backoff: LoginThrottle::new(),
        }
    }
}

impl RefusedLogins {
    /// Counts a refusal that is part of normal operation, such as a request before the challenge or an expired token.
    pub(crate) fn count(&self, peer: &ClientConnection, reason: &'static str) {
        logins_refused(reason).increment(1);
        if let Some(suppressed) = self.refusal_lines.try_pass(Instant::now()) {
            tracing::warn!(address = %peer, reason, suppressed, "a login was refused");
        }
    }

    /// Counts a login with wrong credentials, and waits until the client may get its response.
    ///
    /// This delays only the response, which is enough for keys and tokens, since they are too long to guess. Passwords
    /// are also throttled before they are checked, by the [`crate::access::Authenticator`].
    pub(crate) async fn count_and_delay(&self, peer: &ClientConnection, reason: &'static str) {
        self.count(peer, reason);
        let mut attempt = self.backoff.begin(peer.network());
        // Boxed, to keep the timers out of the future of every successful request.
        let _ = Box::pin(tokio::time::timeout(MAX_DELAY, attempt.wait(peer))).await;
        if let Some(failures) = attempt.excess_failures()
            && let Some(suppressed) = self.backoff_lines.try_pass(Instant::now())
        {
            tracing::warn!(address = %peer, failures, suppressed, "repeated failed logins are being slowed down");
        }
    }
}
