//! The password logins whose tokens are valid. The table is kept in memory, so a restart ends all logins.
//!
//! The only limit is per user, so that no user can end another user's login. The number of users bounds the total.
//! All times are monotonic milliseconds.

use std::collections::HashMap;
use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_base::random::random;

/// How long a login lasts without a renewal.
const LIFETIME_MS: i64 = 15 * 60_000;
/// How long a login lasts with renewals.
const MAX_AGE_MS: i64 = 12 * 3_600_000;
/// A further login of the same user ends the one that was renewed longest ago.
const MAX_LOGINS_PER_USER: usize = 32;
/// Minimum time between two scans for expired logins.
const PRUNE_INTERVAL_MS: i64 = 60_000;

/// A tenant and a user name.
pub(super) type UserKey = (Tenant, Arc<str>);

/// Identifies a login. It is random, so that a token from before a restart matches no new login.
pub(super) type LoginId = u64;

struct Login {
    id: LoginId,
    /// The id of the lasting session whose secret stood in for the password.
    session: Option<String>,
    started_ms: i64,
    expires_ms: i64,
}

/// The logins of each user, ordered by their last renewal.
#[derive(Default)]
pub(super) struct LoginTable {
    users: HashMap<UserKey, Vec<Login>>,
    next_prune_ms: i64,
}

impl LoginTable {
    /// Adds a login. Returns its id and its lifetime.
    pub(super) fn start(&mut self, user: UserKey, session: Option<String>, now_ms: i64) -> (LoginId, i64) {
        if now_ms >= self.next_prune_ms {
            self.next_prune_ms = now_ms + PRUNE_INTERVAL_MS;
            self.users.retain(|_, logins| logins.iter().any(|login| now_ms < login.expires_ms));
        }
        let logins = self.users.entry(user).or_default();
        logins.retain(|login| now_ms < login.expires_ms);
        if logins.len() == MAX_LOGINS_PER_USER {
            logins.remove(0);
        }
        let id = LoginId::from_be_bytes(random());
        logins.push(Login { id, session, started_ms: now_ms, expires_ms: now_ms + LIFETIME_MS });
        (id, LIFETIME_MS)
    }

    pub(super) fn is_active(&self, user: &UserKey, id: LoginId, now_ms: i64) -> bool {
        self.users.get(user).into_iter().flatten().any(|login| login.id == id && now_ms < login.expires_ms)
    }

    /// Extends a login. Returns its remaining lifetime, or `None` if it has ended.
    pub(super) fn renew(&mut self, user: &UserKey, id: LoginId, now_ms: i64) -> Option<i64> {
        let logins = self.users.get_mut(user)?;
        let index = logins.iter().position(|login| login.id == id && now_ms < login.expires_ms)?;
        let login = logins.remove(index);
        let expires_ms = (now_ms + LIFETIME_MS).min(login.started_ms + MAX_AGE_MS);
        logins.push(Login { expires_ms, ..login });
        Some(expires_ms - now_ms)
    }

    /// Ends a login, and returns its session if it has one.
    pub(super) fn end(&mut self, user: &UserKey, id: LoginId) -> Option<String> {
        let logins = self.users.get_mut(user)?;
        let index = logins.iter().position(|login| login.id == id)?;
        logins.remove(index).session
    }

    pub(super) fn end_session(&mut self, user: &UserKey, session: &str) {
        if let Some(logins) = self.users.get_mut(user) {
            logins.retain(|login| login.session.as_deref() != Some(session));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_without_active_logins_are_forgotten() {
        let user = |name: &str| -> UserKey { ("edge".into(), name.into()) };
        let mut table = LoginTable::default();
        table.start(user("ann"), None, 0);
        let (bob, _) = table.start(user("bob"), None, 1);
        table.start(user("eve"), None, LIFETIME_MS);
        assert!(!table.users.contains_key(&user("ann")));
        assert!(table.is_active(&user("bob"), bob, LIFETIME_MS));
    }
}
