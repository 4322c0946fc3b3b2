//! Refused logins of all protocols: counted, logged with the client's address, and delayed when they repeat.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::access::{ClientConnection, LoginThrottle};
use crate::base::telemetry::{Throttle, logins_refused};

/// Log lines per second about addresses that are slowed down.
const LINES: u32 = 5;
/// How long a refusal is held back at most. A legitimate client with an outdated token needs the answer to renew it.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// Logs no part of the credentials, since people type passwords into the field for the name.
pub struct RefusedLogins {
    refusal_lines: Throttle,
    /// Separate, so that a flood of refusals cannot suppress these.
    backoff_lines: Throttle,
    backoff: LoginThrottle<IpAddr>,
}

impl Default for RefusedLogins {
    fn default() -> Self {
        Self { refusal_lines: Throttle::new(1), backoff_lines: Throttle::new(LINES), backoff: LoginThrottle::new() }
    }
}

impl RefusedLogins {
    /// Counts a refusal that is part of normal operation, such as a request before the challenge or an expired token.
    pub(crate) fn count(&self, peer: &ClientConnection, reason: &'static str) {
        logins_refused(reason).increment(1);
        if let Some(suppressed) = self.refusal_lines.pass(Instant::now()) {
            tracing::warn!(address = %peer, reason, suppressed, "a login was refused");
        }
    }

    /// Counts wrong credentials, and returns when the client may be answered.
    ///
    /// This delays only the answer, which is enough for keys and tokens, since they are too long to guess. Passwords
    /// are also throttled before they are checked, by the [`crate::access::Authenticator`].
    pub(crate) async fn count_and_delay(&self, peer: &ClientConnection, reason: &'static str) {
        self.count(peer, reason);
        let mut attempt = self.backoff.begin(peer.network());
        // Boxed, to keep the timers out of the future of every successful request.
        let _ = Box::pin(tokio::time::timeout(MAX_WAIT, attempt.wait(peer))).await;
        if let Some(failures) = attempt.excess_failures()
            && let Some(suppressed) = self.backoff_lines.pass(Instant::now())
        {
            tracing::warn!(address = %peer, failures, suppressed, "repeated failed logins are being slowed down");
        }
    }
}
