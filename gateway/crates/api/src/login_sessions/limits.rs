//! How long a session lasts, and which one makes way for a new one.

use std::cmp::Reverse;

use tidegate_base::clock::Clock;
use tidegate_base::message::Tenant;

const DAY_MS: i64 = 86_400_000;
/// How long a session lasts without use.
const MAX_IDLE_MS: i64 = 30 * DAY_MS;
/// How long a session lasts with use.
const MAX_AGE_MS: i64 = 365 * DAY_MS;
const MAX_PER_USER: usize = 16;
/// The limit is per tenant, so that no tenant can end another's sessions. `limits.tenants` bounds the total.
const MAX_PER_TENANT: usize = 256;

/// A row of `login_session`. Times are in ms since the epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LoginSession {
    pub(crate) id: String,
    pub(crate) tenant: Tenant,
    pub(crate) user: String,
    pub(crate) name: String,
    pub(crate) created_ms: i64,
    pub(crate) used_ms: i64,
}

impl LoginSession {
    /// The time until the session expires unless it is used; zero or less if it has expired.
    pub(crate) fn remaining_ms(&self, clock: &Clock) -> i64 {
        let until_idle = MAX_IDLE_MS - age_ms(self.used_ms, clock);
        let until_old = MAX_AGE_MS - age_ms(self.created_ms, clock);
        until_idle.min(until_old)
    }

    /// Whether a use must be stored now. Once a day is enough, and spares flash memory.
    pub(super) fn is_use_due(&self, clock: &Clock) -> bool {
        age_ms(self.used_ms, clock) >= DAY_MS
    }
}

/// The time since the clock showed `then_ms`, without its forward jumps.
fn age_ms(then_ms: i64, clock: &Clock) -> i64 {
    clock.now_ms().saturating_sub(then_ms).saturating_sub(clock.forward_jump_since_ms(then_ms)).max(0)
}

/// The session of a tenant that must end before `user` gets another: the one that was used longest ago, of this user
/// or, if the tenant is at its limit, of the user who has the most.
pub(super) fn session_to_evict<'a>(sessions: &'a [LoginSession], user: &str) -> Option<&'a LoginSession> {
    let count = |user: &str| sessions.iter().filter(|session| session.user == user).count();
    if count(user) >= MAX_PER_USER {
        return sessions.iter().filter(|session| session.user == user).min_by_key(|session| session.used_ms);
    }
    if sessions.len() < MAX_PER_TENANT {
        return None;
    }
    // The new session counts, so that a user does not displace one who has equally many.
    let count_with_new = |name: &str| count(name) + usize::from(name == user);
    sessions.iter().min_by_key(|session| (Reverse(count_with_new(&session.user)), session.used_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_796_000_000_000;

    fn session(user: &str, ms: i64) -> LoginSession {
        let id = format!("{user}@{ms}");
        LoginSession { id, tenant: "edge".into(), user: user.into(), name: String::new(), created_ms: ms, used_ms: ms }
    }

    #[test]
    fn session_lasts_a_month_without_use_and_a_year_with_one_write_a_day() {
        let clock = Clock::manual(NOW_MS);
        let idle = session("ann", NOW_MS);
        let mut busy = idle.clone();
        let mut writes = 0;
        for hour in 0..365 * 24 {
            assert_eq!(idle.remaining_ms(&clock) > 0, hour < 30 * 24, "hour {hour}");
            assert!(busy.remaining_ms(&clock) > 0, "hour {hour}");
            if busy.is_use_due(&clock) {
                busy.used_ms = clock.now_ms();
                writes += 1;
            }
            clock.advance(DAY_MS / 24);
        }
        assert_eq!(busy.remaining_ms(&clock), 0);
        assert_eq!(writes, 364);
    }

    #[test]
    fn forward_jump_neither_ends_nor_extends_a_session() {
        let clock = Clock::manual(NOW_MS);
        let session = session("ann", NOW_MS);
        clock.advance(10 * DAY_MS);
        clock.jump(3_000 * DAY_MS);
        assert_eq!(session.remaining_ms(&clock), 20 * DAY_MS);
        clock.advance(20 * DAY_MS);
        assert_eq!(session.remaining_ms(&clock), 0);
    }

    #[test]
    fn full_tenant_evicts_from_the_user_with_the_most_sessions() {
        let evicted =
            |sessions: &[LoginSession], user| session_to_evict(sessions, user).map(|session| session.id.clone());
        let mut sessions: Vec<_> = (0..MAX_PER_TENANT - 5).map(|number| session(&format!("user{number}"), 0)).collect();
        sessions.extend([session("ann", 4), session("ann", 3), session("bob", 1), session("bob", 2)]);
        assert_eq!(evicted(&sessions, "eve"), None);
        sessions.push(session("cat", 0));
        assert_eq!(evicted(&sessions, "ann").as_deref(), Some("ann@3"));
        sessions[0] = session("ann", 5);
        assert_eq!(evicted(&sessions, "eve").as_deref(), Some("ann@3"));
    }
}
