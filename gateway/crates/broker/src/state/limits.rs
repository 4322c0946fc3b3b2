//! Enforces the limits that all sessions share. The largest user pays first; see `limits/ranking.rs`.

use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_server::mqtt::codec::{Reason, ReasonCode};
use tidegate_server::mqtt::message::ApplicationMessage;

use super::BrokerState;
use crate::limits::drops::DropReason;
use crate::limits::ranking::{SessionUsage, UsageRanking};
use crate::limits::statistics::SharedLimit;
use crate::session_state::SessionState;
use crate::topics::retained::RetainedGrowth;
use crate::topics::subscriptions::SessionId;

/// A session that uses more than this fraction of the limit for all sessions pays before its user's other sessions.
const DOMINANT_SESSION_FRACTION: usize = 8;
/// How long a session's requests for memory are refused without ranking all sessions again.
const REFUSAL_PERIOD_MS: i64 = 1_000;

/// A client's need for more memory.
pub(super) struct MemoryRequest<'a> {
    pub(super) tenant: &'a Tenant,
    pub(super) user: &'a Arc<str>,
    /// The session may not exist yet.
    pub(super) session: SessionId,
    pub(super) bytes: usize,
}

impl BrokerState {
    fn usage(&self, amount: impl Fn(&SessionState) -> usize) -> impl Iterator<Item = SessionUsage<'_>> {
        self.sessions.iter().map(move |(id, session)| SessionUsage {
            tenant: &session.tenant,
            user: &session.user,
            session: *id,
            amount: amount(session),
        })
    }

    /// The user with the most persistent sessions in a tenant, and their number.
    pub(crate) fn user_with_most_sessions(&self, tenant: &Tenant) -> Option<(Arc<str>, usize)> {
        let persistent = self.sessions_of(tenant).filter(|(_, session)| session.is_persistent());
        let mut users: Vec<&Arc<str>> = persistent.map(|(_, session)| &session.user).collect();
        users.sort_unstable();
        let largest = users.chunk_by(|left, right| left == right).max_by_key(|sessions| sessions.len())?;
        Some((largest[0].clone(), largest.len()))
    }

    /// The persistent session of a user that has been offline for longest, or else its newest connected one.
    fn least_needed_session(&self, tenant: &Tenant, user: &str) -> Option<(SessionId, &SessionState)> {
        let own = self.sessions_of(tenant).filter(|(_, session)| *session.user == *user && session.is_persistent());
        own.min_by_key(|(id, session)| match session.connection {
            None => (false, session.since_ms, *id),
            Some(_) => (true, -session.since_ms, *id),
        })
    }

    /// Makes sure that the tenant can have another persistent session for `user`.
    pub(super) fn reserve_persistent_session(
        &mut self,
        tenant: &Tenant,
        user: &str,
        now_ms: i64,
    ) -> Result<(), Reason> {
        let limit = self.config.sessions_per_tenant;
        let persistent = || self.sessions_of(tenant).filter(|(_, session)| session.is_persistent());
        if self.tenants.get(tenant).is_none_or(|tenant| tenant.sessions.len() < limit) || persistent().count() < limit {
            return Ok(());
        }
        // Clients that ask for a session with a random id would otherwise use up the limit.
        let dispensable = persistent().filter(|(_, session)| session.connection.is_none() && session.is_dispensable());
        if let Some((oldest, _)) = dispensable.min_by_key(|(_, session)| session.since_ms) {
            self.discard_session(oldest, now_ms);
            return Ok(());
        }
        let own_count = persistent().filter(|(_, session)| *session.user == *user).count();
        if let Some((largest_user, count)) = self.user_with_most_sessions(tenant) {
            self.limits.record(SharedLimit::Sessions, tenant, &largest_user);
            // With a difference of one, two users would take the session from each other in turn.
            if count > own_count + 1
                && let Some((id, _)) = self.least_needed_session(tenant, &largest_user)
            {
                self.evict_session(id, now_ms);
                return Ok(());
            }
        }
        let text = format!(
            "the tenant has {limit} persistent sessions, which is the maximum (mqtt.sessions_per_tenant); raise the \
             limit, remove a session, or connect with a clean session"
        );
        Err(Reason::new(ReasonCode::QuotaExceeded, text))
    }

    /// Makes sure that there is memory for a session or filter, by removing sessions of a user that uses more.
    pub(super) fn reserve_memory(&mut self, request: &MemoryRequest<'_>, now_ms: i64) -> Result<(), Reason> {
        // If the sessions are already above the limit, only the request itself is compensated.
        let limit = self.memory.session_limit().max(self.memory.session_bytes());
        while self.memory.session_bytes() + request.bytes > limit {
            let was_refused =
                self.last_refusal.is_some_and(|(id, until_ms)| id == request.session && now_ms < until_ms);
            let payer = if was_refused { None } else { self.session_to_evict(Some(request)) };
            let Some(id) = payer else {
                if !was_refused && self.sessions.contains_key(&request.session) {
                    self.last_refusal = Some((request.session, now_ms + REFUSAL_PERIOD_MS));
                }
                self.limits.record(SharedLimit::SessionMemory, request.tenant, request.user);
                let text = "the broker's memory is full (mqtt.memory_bytes), and this user has the largest part; use \
                            fewer filters, remove unused sessions, or raise the limit";
                return Err(Reason::new(ReasonCode::QuotaExceeded, text));
            };
            self.evict_for_memory(id, now_ms);
        }
        Ok(())
    }

    /// Removes sessions if they have grown too far beyond their limit.
    pub(crate) fn enforce_session_memory(&mut self, now_ms: i64) {
        while self.memory.is_overdrawn()
            && let Some(id) = self.session_to_evict(None)
        {
            self.evict_for_memory(id, now_ms);
        }
    }

    /// Chooses the session that pays. Returns `None` if the request should be refused instead.
    fn session_to_evict(&self, request: Option<&MemoryRequest<'_>>) -> Option<SessionId> {
        let requested = request.map(|request| SessionUsage {
            tenant: request.tenant,
            user: request.user,
            session: request.session,
            amount: request.bytes,
        });
        let evictable = self.usage(|session| if session.is_bridge { 0 } else { session.charged_bytes });
        let largest_id = UsageRanking::new(evictable.chain(requested)).largest()?;
        let largest = self.sessions.get(&largest_id).filter(|session| !session.is_bridge)?;
        let is_dominant = largest.charged_bytes > self.memory.session_limit() / DOMINANT_SESSION_FRACTION;
        let is_own = |request: &&MemoryRequest<'_>| *request.tenant == largest.tenant && *request.user == largest.user;
        if let Some(request) = request.filter(is_own) {
            // Ordinary sessions of one user do not displace each other, but one device must not lock out the rest.
            let own_bytes = request.bytes + self.sessions.get(&request.session).map_or(0, |own| own.charged_bytes);
            return (is_dominant && largest.charged_bytes > 2 * own_bytes).then_some(largest_id);
        }
        let least_needed = self.least_needed_session(&largest.tenant, &largest.user);
        let abandoned = least_needed.filter(|(_, session)| session.connection.is_none() && !is_dominant);
        Some(abandoned.map_or(largest_id, |(id, _)| id))
    }

    fn evict_for_memory(&mut self, id: SessionId, now_ms: i64) {
        if let Some(session) = self.sessions.get(&id) {
            self.limits.record(SharedLimit::SessionMemory, &session.tenant, &session.user);
        }
        self.evict_session(id, now_ms);
    }

    /// Ends a session. Its memory counts as free at once, although a connection takes a moment to close.
    fn evict_session(&mut self, id: SessionId, now_ms: i64) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.is_evicted = true;
            self.memory.charge(session);
        }
        self.discard_session(id, now_ms);
    }

    /// Accounts for memory that messages in queues have started to use, and frees some at the limit.
    pub(crate) fn add_message_memory(&mut self, bytes: usize) {
        self.memory.message_bytes += bytes;
        let limit = self.memory.message_limit();
        if self.memory.message_bytes <= limit {
            return;
        }
        let mut ranking = self.rank_message_memory();
        let used = ranking.total() as usize;
        // Staying well below the limit keeps measurements rare.
        if used > limit / 8 * 7 {
            ranking.free(used - limit / 4 * 3, |id, missing| self.free_message_memory(id, missing));
            ranking = self.rank_message_memory();
        }
        self.memory.message_bytes = ranking.total() as usize;
    }

    fn rank_message_memory(&self) -> UsageRanking {
        UsageRanking::new(self.usage(|session| {
            let is_retained = |message: &Arc<ApplicationMessage>| {
                self.tenants.get(&session.tenant).is_some_and(|tenant| tenant.retained.contains(message))
            };
            session.queue.message_memory(session.connection.is_some(), &is_retained)
        }))
    }

    /// Returns how much was freed.
    fn free_message_memory(&mut self, id: SessionId, wanted_bytes: usize) -> usize {
        let Some(session) = self.sessions.get_mut(&id) else { return 0 };
        let tenant = self.tenants.get(&session.tenant);
        let is_retained =
            |message: &Arc<ApplicationMessage>| tenant.is_some_and(|tenant| tenant.retained.contains(message));
        let is_connected = session.connection.is_some();
        let before = session.queue.message_memory(is_connected, &is_retained);
        // A small step, so that equally slow clients lose equally.
        let dropped = session.queue.free_memory(wanted_bytes.min(before / 4).max(1), &is_retained);
        let after = session.queue.message_memory(is_connected, &is_retained);
        if dropped > 0 {
            session.count_drops(&mut self.drops, DropReason::MemoryFull, dropped);
            self.limits.record(SharedLimit::MessageMemory, &session.tenant, &session.user);
        }
        self.writes.mark_progress(id, session);
        self.memory.charge(session);
        session.wake();
        before.saturating_sub(after)
    }

    /// Drops the oldest messages of the largest queues if the stored messages exceed their limit. Call it when the
    /// unneeded rows have been deleted. Returns `false` if they exceed it, but nothing can be dropped.
    pub(crate) fn trim_stored_queues(&mut self) -> bool {
        let Some(excess) = self.disk.excess() else { return true };
        let mut ranking = UsageRanking::new(self.usage(|session| session.queue.disk_share()));
        // The shares add up to less than the rows if some of their receivers have finished with them.
        let scaled_excess = u128::from(excess) * u128::from(ranking.total()) / u128::from(self.disk.used());
        ranking.free(scaled_excess.clamp(1, isize::MAX as u128) as usize, |id, _| {
            let Some(session) = self.sessions.get_mut(&id) else { return 0 };
            let (dropped, share) = session.queue.free_disk_space();
            if dropped > 0 {
                session.count_drops(&mut self.drops, DropReason::AllQueuesFull, dropped);
                self.limits.record(SharedLimit::QueueDisk, &session.tenant, &session.user);
            }
            self.writes.mark_progress(id, session);
            self.memory.charge(session);
            session.wake();
            share
        })
    }

    /// Returns the reason why a retained message does not fit, if it does not.
    pub(super) fn retained_refusal(&mut self, id: SessionId, growth: RetainedGrowth) -> Option<&'static str> {
        let session = self.sessions.get(&id)?;
        let retained = &self.tenants.get(&session.tenant)?.retained;
        let tenant_bytes = self.tenants.values().map(|tenant| tenant.retained.bytes());
        let text = if !retained.has_capacity_for(growth, &session.user, self.config.retained_bytes) {
            "the retained messages have reached mqtt.retained_bytes; delete some, or raise the limit"
        } else if !growth.fits_gateway(retained.bytes(), tenant_bytes, &self.config) {
            "the retained messages of all tenants have reached their limit; delete some, or raise mqtt.retained_bytes"
        } else {
            return None;
        };
        let user = retained.largest_user().unwrap_or(&session.user);
        self.limits.record(SharedLimit::Retained, &session.tenant, user);
        Some(text)
    }
}
