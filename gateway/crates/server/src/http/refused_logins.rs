//! Refused logins of all protocols: counted, logged, kept for the status, and delayed when they repeat.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::message::Tenant;
use tidegate_base::telemetry::LogThrottle;
use tidegate_base::text::shorten;

use crate::access::refusal_history::{
    AcceptedLogin, LoginFailure, LoginProtocol, RefusalGroup, RefusalHistory, RefusalKey,
};
use crate::access::{Authenticator, ClientConnection, LoginThrottle, MIN_PASSWORD_CHARS, check_user_name, split_login};
use crate::metrics;

/// Maximum log lines per second about throttled addresses.
const BACKOFF_LINES_PER_SECOND: u32 = 5;
/// Maximum delay of a refusal. A legitimate client with an outdated token needs the response in order to renew it.
const MAX_DELAY: Duration = Duration::from_secs(10);
/// The limit for client ids and unknown user names, which clients choose freely.
const MAX_NAME_CHARS: usize = 64;
const MAX_EXPLANATION_CHARS: usize = 200;
/// How much is kept of a user name that may be a password.
const REVEALED_CHARS: usize = 2;

/// Records refused logins.
pub struct RefusedLogins {
    auth: Authenticator,
    history: Mutex<RefusalHistory>,
    refusal_lines: LogThrottle,
    /// A separate throttle, so that a flood of refusals cannot suppress these lines.
    backoff_lines: LogThrottle,
    backoff: LoginThrottle<IpAddr>,
}

/// The user that a refused client claimed to be.
#[derive(Default)]
pub struct ClaimedUser {
    tenant: Option<Tenant>,
    /// Safe to log and to show.
    pub(crate) name: Option<String>,
    exists: bool,
}

impl RefusedLogins {
    /// Creates an empty record. `auth` is used to look up the users that clients name.
    #[must_use]
    pub fn new(auth: Authenticator) -> Self {
        Self {
            auth,
            history: Mutex::default(),
            refusal_lines: LogThrottle::new(1),
            backoff_lines: LogThrottle::new(BACKOFF_LINES_PER_SECOND),
            backoff: LoginThrottle::new(),
        }
    }

    /// Counts a refusal that is part of normal operation over HTTP, such as a request before the challenge or an
    /// expired token.
    pub fn count(&self, peer: &ClientConnection, reason: &'static str) {
        self.log(peer, reason, None);
        if peer.protocol() == LoginProtocol::WebSocket {
            self.record(peer, ClaimedUser::default(), "", "");
        }
    }

    /// Counts a login with a wrong key or token, and waits until the client may get its response.
    ///
    /// This delays only the response, which is enough for keys and tokens, since they are too long to guess. Passwords
    /// are also throttled before they are checked, by the [`Authenticator`].
    pub async fn count_and_delay(&self, peer: &ClientConnection, reason: &'static str) {
        self.count_user_and_delay(peer, reason, ClaimedUser::default()).await;
    }

    /// Like [`Self::count_and_delay`], for a client that sent a user name.
    pub async fn count_user_and_delay(&self, peer: &ClientConnection, reason: &'static str, user: ClaimedUser) {
        self.log(peer, reason, user.name.as_deref());
        // The MQTT server records its refusals itself, because it has more reasons than wrong credentials.
        if peer.protocol() != LoginProtocol::Mqtt {
            self.record(peer, user, "", "");
        }
        let mut attempt = self.backoff.begin(peer.network());
        // Boxed, to keep the timers out of the future of every successful request.
        let _ = Box::pin(tokio::time::timeout(MAX_DELAY, attempt.wait(peer))).await;
        if let Some(failures) = attempt.excess_failures()
            && let Some(suppressed) = self.backoff_lines.try_pass(Instant::now())
        {
            tracing::warn!(address = %peer, failures, suppressed, "repeated failed logins are being slowed down");
        }
    }

    fn log(&self, peer: &ClientConnection, reason: &'static str, user: Option<&str>) {
        metrics::LOGINS_REFUSED.of(reason).increment(1);
        peer.set_refusal_reason(reason);
        if let Some(suppressed) = self.refusal_lines.try_pass(Instant::now()) {
            tracing::warn!(address = %peer, user, reason, suppressed, "a login was refused");
        }
    }

    /// Looks up a login of the form `[TENANT/]USER`, and hides it if it may be a password.
    ///
    /// People sometimes type their password as the user name. So an unknown name that is long enough to be a password
    /// is cut short. MQTT clients are configured, not typed, and the name is what finds the device. Their names are cut
    /// only if they contain a space, come without a password, or are evidently swapped with it.
    pub fn claimed_user(&self, peer: &ClientConnection, login: &str, password: &[u8]) -> ClaimedUser {
        let (tenant, name) = self.auth.resolve_login(login);
        let tenant = Tenant::from(tenant);
        if self.auth.principal(&tenant, name).is_some() {
            return ClaimedUser { tenant: Some(tenant), name: Some(name.to_owned()), exists: true };
        }
        let is_swapped = str::from_utf8(password).is_ok_and(|password| {
            let (tenant, name) = split_login(password);
            self.auth.principal(&Tenant::from(tenant), name).is_some()
        });
        let is_device_name = peer.protocol() == LoginProtocol::Mqtt
            && !password.is_empty()
            && !is_swapped
            && !name.contains(' ')
            && check_user_name(name).is_ok();
        let tenant = Some(tenant).filter(|tenant| self.auth.has_tenant(tenant));
        let name = if tenant.is_some() { name } else { login };
        let is_safe = is_device_name || name.chars().count() < MIN_PASSWORD_CHARS;
        let name = shorten(name, if is_safe { MAX_NAME_CHARS } else { REVEALED_CHARS });
        ClaimedUser { tenant, name: Some(name.into_owned()), exists: false }
    }

    /// Keeps a refusal for the status, with the reason that was last counted for `peer`.
    pub(crate) fn record(&self, peer: &ClientConnection, user: ClaimedUser, client_id: &str, explanation: &str) {
        let failure = match peer.refusal_reason() {
            Some("credentials") if user.exists => LoginFailure::WrongPassword,
            Some("credentials") if user.name.is_some() => LoginFailure::UnknownUser,
            Some("credentials" | "api_key") => LoginFailure::WrongKey,
            Some("missing") => LoginFailure::NoCredentials,
            Some("token") => LoginFailure::InvalidToken,
            Some("token_expired") => LoginFailure::ExpiredToken,
            Some("certificate") => LoginFailure::Certificate,
            _ => LoginFailure::Other,
        };
        self.record_failure(peer, failure, user, client_id, explanation);
    }

    /// Like [`Self::record`], for a refusal that was not counted.
    pub(crate) fn record_failure(
        &self,
        peer: &ClientConnection,
        failure: LoginFailure,
        ClaimedUser { tenant, name, .. }: ClaimedUser,
        client_id: &str,
        explanation: &str,
    ) {
        let key = RefusalKey { protocol: peer.protocol(), address: peer.address(), tenant, user: name, failure };
        let client_id = shorten(client_id, MAX_NAME_CHARS).into_owned();
        let explanation = shorten(explanation, MAX_EXPLANATION_CHARS).into_owned();
        self.history.lock().record_refusal(key, client_id, explanation, Instant::now());
    }

    /// Notes a successful login, which resolves the client's refusals. `user` is a tenant and a user name.
    pub fn record_login(&self, peer: &ClientConnection, user: Option<(&str, &str)>, client_id: &str) {
        // An HTTP connection logs in with every request.
        if peer.take_unreported_login() {
            let client_id = &shorten(client_id, MAX_NAME_CHARS);
            let login = AcceptedLogin { protocol: peer.protocol(), address: peer.address(), user, client_id };
            self.history.lock().record_login(&login);
        }
    }

    /// Like [`Self::record_login`], with the user name as the client sent it.
    pub(crate) fn record_mqtt_login(&self, peer: &ClientConnection, login: Option<&str>, client_id: &str) {
        self.record_login(peer, login.map(|login| self.auth.resolve_login(login)), client_id);
    }

    /// The latest refusals, the most recent first.
    pub fn history(&self) -> Vec<RefusalGroup> {
        self.history.lock().groups()
    }
}
