//! Basic authentication, with argon2 kept off the hot path.
//!
//! An argon2id run takes megabytes and tens of milliseconds, so only one runs at a time, behind a bounded queue.
//! Requests with the same header share one run, and its outcome is cached for a minute under a keyed hash of the
//! header.
//!
//! An uncached login waits in two [`LoginThrottle`] queues: first one for its user name at the client's
//! address, then one for the address. Each name has at most one attempt in the second queue, so guessing one user's
//! password hardly delays other users behind the same address.

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::hash::{Hash as _, Hasher as _};
use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base64::Engine as _;
use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};
use siphasher::sip128::SipHasher24;
use tidegate_base::message::Tenant;
use tidegate_base::random::random;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::access::credentials::{BASE64, Credentials, resolve_login};
use crate::access::passwords::hash_user_password;
use crate::access::user_map::{ANONYMOUS_USER, UNKNOWN_USER, UserError, UserMap, UserRecord, UserRow};
use crate::access::{
    AccountId, AuthError, ClientConnection, DEFAULT_TENANT, LoginThrottle, MAX_PASSWORD_BYTES, MAX_USER_CHARS,
    Principal, Roles,
};

/// How long an outcome stays in the cache.
const CACHE_TTL: Duration = Duration::from_secs(60);

/// Capacity of each outcome cache; an entry takes less than 100 bytes. Refusals have their own cache, so that guessing
/// cannot evict good logins.
const CACHE_CAPACITY: NonZeroUsize = NonZeroUsize::new(16_384).expect("not zero");

/// Maximum verifications queued behind the running one. Further ones fail with [`AuthError::Busy`].
const MAX_QUEUED_VERIFICATIONS: usize = 64;

/// Maximum length of a valid header: two names of four-byte characters and a password, in base64.
const MAX_HEADER_BYTES: usize = (2 * 4 * MAX_USER_CHARS + MAX_PASSWORD_BYTES + 2).div_ceil(3) * 4 + 16;

type AuthOutcome = Result<Principal, AuthError>;
type Fingerprint = u128;
type PendingOutcome = watch::Receiver<Option<AuthOutcome>>;

/// Verifies `Authorization: Basic` headers. Clones share the users and the cache.
#[derive(Clone)]
pub struct Authenticator(Arc<AuthenticatorInner>);

struct AuthenticatorInner {
    /// Randomly keyed, so that nobody can craft a header with the fingerprint of another.
    hasher: SipHasher24,
    state: Mutex<AuthState>,
    /// Permits for the running verification and the queued ones.
    queue_permits: Arc<Semaphore>,
    /// Lets one verification run at a time, in order of arrival.
    argon2_permit: Semaphore,
    verification_count: AtomicU64,
    /// Keyed by client address and hash of the user name, whether or not that user exists.
    name_throttle: LoginThrottle<(IpAddr, u64)>,
    address_throttle: LoginThrottle<IpAddr>,
}

struct AuthState {
    users: UserMap,
    /// Incremented on each change of `users`, so that an outcome from before a change is not cached after it.
    generation: u64,
    accepted: OutcomeCache,
    refused: OutcomeCache,
    /// The verifications in flight, bounded by `queue_permits`.
    in_flight: HashMap<Fingerprint, PendingOutcome>,
}

enum CacheLookup {
    Cached(AuthOutcome),
    InFlight(PendingOutcome),
}

/// The inputs of a verification, captured from the header and the users when it was queued.
struct VerificationJob {
    fingerprint: Fingerprint,
    credentials: Credentials,
    user: Option<UserRecord>,
    generation: u64,
    reply: watch::Sender<Option<AuthOutcome>>,
    permit: OwnedSemaphorePermit,
}

impl Authenticator {
    /// Creates an authenticator with these users and an empty cache.
    #[must_use]
    pub fn new(users: UserMap) -> Self {
        Self(Arc::new(AuthenticatorInner {
            hasher: SipHasher24::new_with_key(&random()),
            state: Mutex::new(AuthState {
                users,
                generation: 0,
                accepted: OutcomeCache::new(),
                refused: OutcomeCache::new(),
                in_flight: HashMap::new(),
            }),
            queue_permits: Arc::new(Semaphore::new(MAX_QUEUED_VERIFICATIONS + 1)),
            argon2_permit: Semaphore::new(1),
            verification_count: AtomicU64::new(0),
            name_throttle: LoginThrottle::new(),
            address_throttle: LoginThrottle::new(),
        }))
    }

    /// Verifies the value of an `Authorization` header: `Basic`, then the base64 (padded or not) of
    /// `tenant/user:password`, or of `user:password` for [`DEFAULT_TENANT`], in UTF-8 or Latin-1. The password may
    /// contain colons. MQTT-only users are refused. Must be called within a tokio runtime.
    ///
    /// The outcome is cached for 60 s, and each use renews a successful one. Dropping the future does not cancel a
    /// verification that other requests are waiting for.
    ///
    /// # Errors
    /// [`AuthError::Missing`], [`AuthError::BadCredentials`], or [`AuthError::Busy`] if 64 verifications are already
    /// queued or the client disconnects while its login is throttled.
    pub(crate) async fn verify_basic(
        &self,
        header: Option<&[u8]>,
        peer: &ClientConnection,
    ) -> Result<Principal, AuthError> {
        let principal = self.verify_header(header.ok_or(AuthError::Missing)?, peer).await?;
        // An MQTT-only user has no roles, so most requests need no lookup.
        if principal.roles == Roles::NONE && self.is_mqtt_only(&principal.tenant, &principal.user) {
            return Err(AuthError::BadCredentials);
        }
        Ok(principal)
    }

    async fn verify_header(&self, header: &[u8], peer: &ClientConnection) -> AuthOutcome {
        if header.len() > MAX_HEADER_BYTES {
            return Err(AuthError::BadCredentials);
        }
        let fingerprint = self.0.fingerprint(header);
        let cached = self.0.state().cached_outcome(&fingerprint, Instant::now());
        if let Some(outcome) = cached {
            let principal = outcome?;
            if peer.has_accepted(fingerprint) {
                return Ok(principal);
            }
            // Bypass the cache while the name is throttled; otherwise a fast reply would reveal a correct guess.
            if !self.0.name_throttle.is_throttled(&self.0.name_key(peer, &principal.tenant, &principal.user)) {
                peer.set_accepted(fingerprint);
                return Ok(principal);
            }
        }
        // Box the slow path so that every request's future stays small.
        let principal = Box::pin(self.verify_throttled(header, fingerprint, peer)).await?;
        peer.set_accepted(fingerprint);
        Ok(principal)
    }

    async fn verify_throttled(&self, header: &[u8], fingerprint: Fingerprint, peer: &ClientConnection) -> AuthOutcome {
        let credentials = Credentials::parse(header, &self.0.state().users).ok_or(AuthError::BadCredentials)?;
        let mut name_attempt =
            self.0.name_throttle.begin(self.0.name_key(peer, &credentials.tenant, &credentials.user));
        if !name_attempt.wait(peer).await {
            return Err(AuthError::Busy);
        }
        let cached = self.0.state().cached_outcome(&fingerprint, Instant::now());
        let principal = match cached {
            Some(outcome) => outcome?,
            None => {
                let mut address_attempt = self.0.address_throttle.begin(peer.network());
                if !address_attempt.wait(peer).await {
                    return Err(AuthError::Busy);
                }
                let principal = self.verify(header).await?;
                address_attempt.record_success();
                principal
            }
        };
        name_attempt.record_success();
        Ok(principal)
    }

    async fn verify(&self, header: &[u8]) -> AuthOutcome {
        match self.0.lookup_or_start(header, Instant::now())? {
            CacheLookup::Cached(outcome) => outcome,
            CacheLookup::InFlight(mut pending) => match pending.wait_for(Option::is_some).await {
                Ok(outcome) => outcome.clone().expect("invariant: waited for an outcome"),
                // The runtime shut down during the verification.
                Err(_) => Err(AuthError::Busy),
            },
        }
    }

    /// Verifies the password of any kind of user. `user` has the same format as in [`Authenticator::verify_basic`].
    ///
    /// # Errors
    /// As for [`Authenticator::verify_basic`].
    pub async fn login(&self, user: &str, password: &[u8], peer: &ClientConnection) -> Result<Principal, AuthError> {
        let credentials = [user.as_bytes(), b":", password].concat();
        self.verify_header(format!("Basic {}", BASE64.encode(credentials)).as_bytes(), peer).await
    }

    /// Returns the tenant and the user name that a login stands for, whether or not they exist.
    pub(crate) fn resolve_login<'a>(&self, login: &'a str) -> (&'a str, &'a str) {
        resolve_login(login, &self.0.state().users)
    }

    /// Whether the user exists, and can log in only over MQTT.
    pub fn is_mqtt_only(&self, tenant: &Tenant, name: &str) -> bool {
        self.user(tenant, name).is_some_and(|user| user.is_mqtt_only)
    }

    /// The guest user for an MQTT client with this login, if the gateway admits such clients.
    pub fn guest(&self, login: Option<&str>) -> Option<Principal> {
        let name = match login.map(|login| self.resolve_login(login)) {
            None => ANONYMOUS_USER,
            Some((tenant, user)) if self.user(&tenant.into(), user).is_none() => UNKNOWN_USER,
            Some(_) => return None,
        };
        let tenant = DEFAULT_TENANT.into();
        self.principal(&tenant, name).filter(|_| self.is_mqtt_only(&tenant, name))
    }

    /// The current record of a user.
    pub(super) fn user(&self, tenant: &Tenant, name: &str) -> Option<UserRecord> {
        self.0.state().users.get(tenant, name).cloned()
    }

    /// Returns a user's current principal without verifying anything. The caller must have established the identity in
    /// another way.
    #[must_use]
    pub fn principal(&self, tenant: &Tenant, name: &str) -> Option<Principal> {
        let UserRecord { roles, password_version, .. } = self.user(tenant, name)?;
        Some(Principal { tenant: tenant.clone(), user: name.into(), roles, password_version, uses_token: false })
    }

    /// Returns `principal` with its current roles, or `None` if the user has since been removed or has a new password.
    #[must_use]
    pub fn refresh(&self, principal: &Principal) -> Option<Principal> {
        let user = self.user(&principal.tenant, &principal.user)?;
        (user.password_version == principal.password_version)
            .then(|| Principal { roles: user.roles, ..principal.clone() })
    }

    /// The id of the user's account, or `None` if the user has been removed.
    #[must_use]
    pub fn account_id(&self, principal: &Principal) -> Option<AccountId> {
        self.0.state().users.account_id(&principal.tenant, &principal.user)
    }

    /// Signals that a user is removed, or loses the role for consumer tokens. `None` if that has happened already.
    pub(super) fn removal_of(&self, tenant: &Tenant, id: AccountId) -> Option<CancellationToken> {
        self.0.state().users.removal_of(tenant, id)
    }

    /// Adds or replaces a user, and invalidates the user's cached outcomes.
    ///
    /// # Errors
    /// As for [`UserMap::put`]. Nothing is changed in that case.
    pub fn put_user(&self, row: UserRow) -> Result<(), UserError> {
        let mut state = self.0.state();
        let (tenant, name) = (row.tenant.clone(), row.name.clone());
        state.users.put(row)?;
        state.invalidate(&tenant, Some(&name));
        Ok(())
    }

    /// Removes a user and invalidates the user's cached outcomes. Returns `false` if the user did not exist.
    pub fn remove_user(&self, tenant: &Tenant, name: &str) -> bool {
        let mut state = self.0.state();
        state.invalidate(tenant, Some(name));
        state.users.remove(tenant, name)
    }

    /// Removes all users of a tenant and invalidates their cached outcomes.
    pub fn remove_tenant(&self, tenant: &Tenant) {
        let mut state = self.0.state();
        state.invalidate(tenant, None);
        state.users.remove_tenant(tenant);
    }

    /// Whether the tenant exists. Every tenant has at least one user.
    #[must_use]
    pub fn has_tenant(&self, tenant: &Tenant) -> bool {
        self.0.state().users.has_tenant(tenant)
    }

    /// All tenants, in no particular order.
    #[must_use]
    pub fn tenants(&self) -> Vec<Tenant> {
        self.0.state().users.tenants().cloned().collect()
    }

    /// Whether there is a tenant besides `edge`.
    #[must_use]
    pub fn has_several_tenants(&self) -> bool {
        self.0.state().users.tenant_count() > 1
    }

    /// Hashes a new password. The job shares the login queue, because it costs as much as a login.
    ///
    /// # Errors
    /// [`AuthError::Password`], or [`AuthError::Busy`] if 64 jobs are already queued.
    pub async fn hash_new_password(&self, password: String) -> Result<String, AuthError> {
        self.hash_user_password(password, false).await
    }

    /// Like [`Self::hash_new_password`], but the password of an MQTT-only user has no minimum length.
    pub async fn hash_user_password(&self, password: String, is_mqtt_only: bool) -> Result<String, AuthError> {
        let _queue_permit = self.0.queue_permits.try_acquire().map_err(|_| AuthError::Busy)?;
        let _argon2_permit = self.0.argon2_permit.acquire().await.expect("invariant: never closed");
        tokio::task::spawn_blocking(move || hash_user_password(&password, is_mqtt_only))
            .await
            .unwrap_or(Err(AuthError::Busy))
    }

    /// The number of password verifications so far.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn verification_count(&self) -> u64 {
        self.0.verification_count.load(Ordering::Relaxed)
    }
}

impl AuthenticatorInner {
    fn state(&self) -> MutexGuard<'_, AuthState> {
        self.state.lock()
    }

    fn fingerprint(&self, header: &[u8]) -> Fingerprint {
        self.hasher.hash(header).as_u128()
    }

    fn name_key(&self, peer: &ClientConnection, tenant: &Tenant, user: &str) -> (IpAddr, u64) {
        let mut hasher = self.hasher;
        (tenant.as_str(), user).hash(&mut hasher);
        (peer.network(), hasher.finish())
    }

    fn lookup_or_start(self: &Arc<Self>, header: &[u8], now: Instant) -> Result<CacheLookup, AuthError> {
        let fingerprint = self.fingerprint(header);
        let mut state = self.state();
        if let Some(outcome) = state.cached_outcome(&fingerprint, now) {
            return Ok(CacheLookup::Cached(outcome));
        }
        if let Some(pending) = state.in_flight.get(&fingerprint) {
            return Ok(CacheLookup::InFlight(pending.clone()));
        }
        let credentials = Credentials::parse(header, &state.users).ok_or(AuthError::BadCredentials)?;
        let permit = Arc::clone(&self.queue_permits).try_acquire_owned().map_err(|_| AuthError::Busy)?;
        let user = state.users.get(&credentials.tenant, &credentials.user).cloned();
        let (reply, pending) = watch::channel(None);
        state.in_flight.insert(fingerprint, pending.clone());
        let job = VerificationJob { fingerprint, credentials, user, generation: state.generation, reply, permit };
        tokio::spawn(Arc::clone(self).run_verification(job));
        Ok(CacheLookup::InFlight(pending))
    }

    /// Runs in its own task, so that the verification outlives the request that started it.
    async fn run_verification(self: Arc<Self>, job: VerificationJob) {
        let argon2_permit = self.argon2_permit.acquire().await.expect("invariant: never closed");
        self.verification_count.fetch_add(1, Ordering::Relaxed);
        let VerificationJob { credentials, user, .. } = job;
        let verification = tokio::task::spawn_blocking(move || credentials.verify(user.as_ref()));
        let outcome = verification.await.unwrap_or(Err(AuthError::Busy));
        drop(argon2_permit);
        self.state().complete(job.generation, job.fingerprint, &outcome, Instant::now());
        drop(job.permit);
        job.reply.send_replace(Some(outcome));
    }
}

impl AuthState {
    fn cached_outcome(&mut self, fingerprint: &Fingerprint, now: Instant) -> Option<AuthOutcome> {
        // Renewing keeps an active client cached, so the client never queues behind other verifications. Changing the
        // user still invalidates the entry.
        self.accepted.get_and_renew(fingerprint, now).or_else(|| self.refused.get(fingerprint, now))
    }

    /// Ends a verification and caches its outcome, unless the users have changed since it began.
    fn complete(&mut self, generation: u64, fingerprint: Fingerprint, outcome: &AuthOutcome, now: Instant) {
        if generation != self.generation {
            return;
        }
        self.in_flight.remove(&fingerprint);
        match outcome {
            Ok(_) => self.accepted.insert(fingerprint, outcome.clone(), now),
            Err(AuthError::BadCredentials) => self.refused.insert(fingerprint, outcome.clone(), now),
            Err(_) => {}
        }
    }

    /// Drops the successful outcomes of this user (or of the whole tenant), and all refusals, since those do not record
    /// their user. Other users stay cached, because verifying everyone again would stall many clients.
    fn invalidate(&mut self, tenant: &Tenant, user: Option<&str>) {
        self.generation += 1;
        self.accepted
            .remove_where(|principal| principal.tenant == *tenant && user.is_none_or(|user| *principal.user == *user));
        self.refused.0.clear();
        self.in_flight.clear();
    }
}

/// An LRU cache of outcomes with their expiry times.
struct OutcomeCache(LruCache<Fingerprint, (AuthOutcome, Instant)>);

impl OutcomeCache {
    fn new() -> Self {
        Self(LruCache::sparse(CACHE_CAPACITY))
    }

    fn get(&mut self, fingerprint: &Fingerprint, now: Instant) -> Option<AuthOutcome> {
        let (outcome, expires_at) = self.0.get(fingerprint)?;
        (now < *expires_at).then(|| outcome.clone())
    }

    /// Like [`OutcomeCache::get`], but also restarts the entry's time to live.
    fn get_and_renew(&mut self, fingerprint: &Fingerprint, now: Instant) -> Option<AuthOutcome> {
        let (outcome, expires_at) = self.0.get_mut(fingerprint).filter(|(_, expires_at)| now < *expires_at)?;
        *expires_at = now + CACHE_TTL;
        Some(outcome.clone())
    }

    fn remove_where(&mut self, mut is_stale: impl FnMut(&Principal) -> bool) {
        let stale = self.0.iter().filter(|(_, (outcome, _))| outcome.as_ref().is_ok_and(&mut is_stale));
        for fingerprint in stale.map(|(fingerprint, _)| *fingerprint).collect::<Vec<_>>() {
            self.0.pop(&fingerprint);
        }
    }

    fn insert(&mut self, fingerprint: Fingerprint, outcome: AuthOutcome, now: Instant) {
        self.0.put(fingerprint, (outcome, now + CACHE_TTL));
    }
}
