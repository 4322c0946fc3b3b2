//! Creates, resumes, expires and removes sessions, and changes their subscriptions.

use tidegate_base::message::Tenant;
use tidegate_server::access::Principal;
use tidegate_server::mqtt::codec::{ProtocolVersion, Reason, ReasonCode, RetainHandling, SubscriptionOptions};
use tidegate_server::mqtt::session::{MqttLogin, SessionStart, login_revoked};
use tidegate_server::mqtt::topics::SYS_PREFIX;

use super::limits::MemoryRequest;
use super::{BrokerState, session_removed};
use crate::commit::pending_writes::QueuedWrite;
use crate::limits::drops::DropReason;
use crate::limits::statistics::SharedLimit;
use crate::permissions::TopicAccess;
use crate::permissions::acl::Grant;
use crate::session_state::{RetainedScan, SessionConnection, SessionState, Will};
use crate::topics::subscriptions::{FilterKind, SessionId, subscription_bytes};

/// How often old messages are removed from idle queues, and expired ones from the retained messages.
const CLEANUP_INTERVAL_MS: i64 = 60_000;
/// Each run of `expire` visits all sessions, so deadlines that are close together share one.
const MIN_EXPIRY_INTERVAL_MS: i64 = 100;
/// A will of this size is stored even if the memory for sessions is full.
const SMALL_WILL_BYTES: usize = 1_024;

impl BrokerState {
    /// Resumes or creates the session of a client that holds the lease on its client id. Also returns whether the
    /// client must wait for a flush: to make the change durable, or to let an earlier connection's will go first.
    pub(crate) fn connect(
        &mut self,
        login: &MqttLogin,
        Principal { tenant, user, .. }: Principal,
        connection: SessionConnection,
        now_ms: i64,
    ) -> Result<(SessionId, SessionStart, bool), Reason> {
        let key = (login.client_id.as_str().into(), user);
        let existing = self.tenants.get(&tenant).and_then(|tenant| tenant.sessions.get(&key)).copied();
        let resumed = existing.filter(|id| self.sessions.get(id).is_some_and(|old| may_resume(old, login, now_ms)));
        let expiry_seconds = login.session_expiry_seconds.min(self.config.session_seconds);
        let new_id = SessionId(self.last_session_id + 1);
        // Clean sessions are limited by `limits.connections`, and an administrator must always be able to connect.
        if existing.is_none() && expiry_seconds > 0 {
            self.reserve_persistent_session(&tenant, &key.1, now_ms)?;
            let bytes = SessionState::base_bytes(&key.1, &key.0);
            self.reserve_memory(&MemoryRequest { tenant: &tenant, user: &key.1, session: new_id, bytes }, now_ms)?;
        }
        if let Some(replaced) = existing.filter(|_| resumed.is_none()) {
            self.end_offline_session(replaced, now_ms);
        }
        if resumed.is_none() {
            let session = SessionState::new(tenant, key.1, key.0, self.new_queue(new_id, 0, &[]));
            self.insert_session(new_id, session);
        }
        let id = resumed.unwrap_or(new_id);
        let session = self.sessions.get_mut(&id).ok_or_else(session_removed)?;
        (session.connection, session.since_ms, session.will) = (Some(connection), now_ms, None);
        session.expiry_seconds = expiry_seconds;
        session.max_packet_bytes = login.max_packet_bytes;
        self.writes.mark_session(id, session);
        self.memory.charge(session);
        // A client that finds no session subscribes again. It also forgets its QoS 2 packet ids, and reuses them.
        let must_subscribe = std::mem::take(&mut session.has_unloaded_filters);
        if must_subscribe {
            session.awaiting_pubrel.clear();
            self.writes.push(QueuedWrite::ForgetClientState(id));
        }
        let start = SessionStart {
            is_resumed: resumed.is_some() && !must_subscribe,
            expiry_seconds,
            has_ordinary_topics: true,
            ..Default::default()
        };
        let needs_flush = session.must_be_stored() || existing.is_some() || self.writes.will_count > 0;
        if let Some(tenant) = self.tenants.get_mut(&session.tenant) {
            tenant.counters.connections += 1;
        }
        self.schedule_statistics(id, now_ms);
        Ok((id, start, needs_flush))
    }

    /// Stores the will of a connected client within a second, so that it can be published after a crash.
    pub(crate) fn store_will(&mut self, id: SessionId, will: Will) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let bytes = will.1.bytes();
        if bytes > SMALL_WILL_BYTES && !self.memory.fits_sessions(bytes) {
            return self.limits.record(SharedLimit::SessionMemory, &session.tenant, &session.user);
        }
        if let Some(connection) = &mut session.connection {
            connection.will = Some(will);
            self.writes.mark_row(id);
            self.memory.charge(session);
        }
    }

    /// Adds a new or restored session.
    pub(crate) fn insert_session(&mut self, id: SessionId, mut session: SessionState) {
        session.set_access(if session.is_bridge { TopicAccess::ADMIN } else { self.access_of(&session) });
        let tenant = self.tenants.entry(session.tenant.clone()).or_default();
        tenant.sessions.insert((session.client_id.clone(), session.user.clone()), id);
        tenant.counters.max_sessions = tenant.counters.max_sessions.max(tenant.sessions.len());
        for (filter, options) in &session.subscriptions {
            session.filter_bytes += subscription_bytes(filter);
            if let Ok(kind) = FilterKind::parse(filter) {
                tenant.subscriptions.insert(kind, id, *options);
            }
            if session.awaiting_retained.contains(filter) {
                let (filter, until) = (filter.clone(), tenant.retained.change_count());
                session.retained_scans.push_back(RetainedScan::new(filter, *options, until));
            }
        }
        self.last_session_id = self.last_session_id.max(id.0);
        self.memory.charge(&mut session);
        self.sessions.insert(id, Box::new(session));
    }

    /// Ends a session's connection.
    pub(crate) fn disconnect(
        &mut self,
        id: SessionId,
        will: Option<Will>,
        new_expiry_seconds: Option<u32>,
        now_ms: i64,
    ) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let is_logged_in = session.connection.take().is_some_and(|connection| !connection.is_revoked());
        session.since_ms = now_ms;
        if let Some(seconds) = new_expiry_seconds.filter(|_| session.is_persistent()) {
            session.expiry_seconds = seconds.min(self.config.session_seconds);
        }
        let will = will.filter(|_| is_logged_in);
        session.will = will.map(|(delay, will)| (now_ms + i64::from(delay) * 1_000, will));
        if !session.is_persistent() {
            return self.end_offline_session(id, now_ms);
        }
        let unsent = session.queue.disconnect();
        if session.is_bridge {
            session.count_drops(&mut self.drops, DropReason::Disconnected, unsent);
        }
        self.writes.mark_session(id, session);
        self.memory.charge(session);
        let has_stored_will = std::mem::take(&mut session.has_stored_will);
        self.publish_due_will(id, now_ms);
        if has_stored_will {
            self.writes.push(QueuedWrite::ForgetWill(id));
        }
        let deadline_ms = self.sessions.get(&id).and_then(|session| session.next_deadline_ms());
        if let Some(deadline_ms) = deadline_ms.filter(|deadline_ms| *deadline_ms < self.next_expiry_ms) {
            self.next_expiry_ms = deadline_ms;
            self.writes.wakeup.notify_one();
        }
    }

    fn publish_due_will(&mut self, id: SessionId, now_ms: i64) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        if let Some((_, will)) = session.will.take_if(|(due_ms, _)| *due_ms <= now_ms) {
            self.writes.mark_session(id, session);
            self.memory.charge(session);
            self.publish_will(id, *will, now_ms);
        }
    }

    /// Ends an offline session, and publishes its will.
    fn end_offline_session(&mut self, id: SessionId, now_ms: i64) {
        if let Some((_, will)) = self.sessions.get_mut(&id).and_then(|session| session.will.take()) {
            self.publish_will(id, *will, now_ms);
        }
        let Some(session) = self.sessions.get(&id) else { return };
        // The client id of a session that has already ended may belong to a new one.
        if let Some(tenant) = self.tenants.get_mut(&session.tenant).filter(|_| !session.has_ended) {
            session.subscriptions.keys().for_each(|filter| tenant.subscriptions.remove(filter, id));
            tenant.sessions.remove(&(session.client_id.clone(), session.user.clone()));
        }
        if !session.is_group_member() || !self.start_reassignment(id) {
            self.remove_session(id);
        }
    }

    /// Removes a session that has ended from memory and from the disk.
    pub(super) fn remove_session(&mut self, id: SessionId) {
        let Some(mut session) = self.sessions.remove(&id) else { return };
        self.memory.release(&mut session);
        if session.must_be_stored() || session.has_stored_will {
            self.writes.mark_session_deleted(id);
        } else {
            self.writes.dirty.sessions.remove(&id);
        }
        if session.has_stored_will {
            self.writes.push(QueuedWrite::ForgetWill(id));
        }
    }

    /// Ends a session that its client still wanted, and counts its messages as dropped. A connected one ends with its
    /// connection, which is closed.
    pub(crate) fn discard_session(&mut self, id: SessionId, now_ms: i64) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        // The messages of a group's member are counted later, if no other member takes them.
        if !session.is_group_member() {
            let lost = session.queue.message_count();
            session.count_drops(&mut self.drops, DropReason::SessionEnded, lost);
        }
        let Some(connection) = &session.connection else { return self.end_offline_session(id, now_ms) };
        connection.close(session_removed());
        // Its first commit may still be running.
        session.has_row |= session.is_persistent();
        session.expiry_seconds = 0;
        self.writes.mark_session(id, session);
    }

    /// Applies a change of a user's roles, permissions or password, or its removal.
    pub(crate) fn refresh_user(&mut self, tenant: &Tenant, user: &str, now_ms: i64) {
        let exists = self.auth.principal(tenant, user).is_some();
        if let Some(tenant) = self.tenants.get_mut(tenant).filter(|_| !exists) {
            tenant.permissions.remove(user);
        }
        let sessions = self.sessions_of(tenant).filter(|(_, session)| *session.user == *user);
        for (id, access) in sessions.map(|(id, session)| (id, self.access_of(session))).collect::<Vec<_>>() {
            let Some(session) = self.sessions.get_mut(&id) else { continue };
            session.set_access(access);
            self.memory.charge(session);
            if let Some(connection) = session.connection.as_ref().filter(|connection| connection.is_revoked()) {
                connection.close(login_revoked());
            }
            if !exists {
                self.discard_session(id, now_ms);
                // A connected session lasts until its connection has closed, and its row must not come back meanwhile.
                self.writes.dirty.deleted_sessions.push(id);
            }
        }
    }

    /// Publishes due wills, and removes expired sessions and messages.
    pub(crate) fn expire(&mut self, now_ms: i64) {
        let (mut due, cutoff_ms) = (Vec::new(), self.queue_cutoff_ms(now_ms));
        for (id, session) in &mut self.sessions {
            let dropped = session.queue.drop_older_than(cutoff_ms);
            session.count_drops(&mut self.drops, DropReason::QueueAge, dropped);
            self.writes.mark_progress(*id, session);
            self.memory.charge(session);
            if session.next_deadline_ms().is_some_and(|deadline_ms| deadline_ms <= now_ms) {
                let is_expired = session.expires_ms().is_some_and(|expires_ms| expires_ms <= now_ms);
                if is_expired && let Some(tenant) = self.tenants.get_mut(&session.tenant) {
                    tenant.counters.expired_sessions += 1;
                }
                due.push((*id, is_expired));
            }
        }
        for (id, is_expired) in due {
            if is_expired { self.discard_session(id, now_ms) } else { self.publish_due_will(id, now_ms) }
        }
        for (name, tenant) in &mut self.tenants {
            for topic in tenant.retained.remove_expired(now_ms) {
                self.writes.mark_retained(name, topic);
            }
        }
        let next_cleanup_ms = now_ms + CLEANUP_INTERVAL_MS.min(i64::from(self.config.queue_seconds) * 1_000);
        let deadlines = self.sessions.values().filter_map(|session| session.next_deadline_ms());
        self.next_expiry_ms = deadlines.fold(next_cleanup_ms, i64::min).max(now_ms + MIN_EXPIRY_INTERVAL_MS);
    }

    /// Checks that a session may have a subscription, and makes space for a new one.
    fn admit_subscription(
        &mut self,
        id: SessionId,
        (name, kind): (&str, FilterKind<'_>),
        now_ms: i64,
    ) -> Result<(), Reason> {
        let session = self.sessions.get(&id).filter(|session| !session.is_evicted).ok_or_else(session_removed)?;
        if let FilterKind::Ordinary { filter, .. } = kind
            && !session.access.may_subscribe(filter)
        {
            let advice = session.access.advice(&session.user, Grant::Read, filter);
            let text = format!("the user may not subscribe to this filter; {advice}");
            return Err(Reason::new(ReasonCode::NotAuthorized, text));
        }
        if session.subscriptions.contains_key(name) {
            return Ok(());
        }
        let limit = self.config.subscriptions_per_client;
        if session.subscriptions.len() >= limit {
            let text = format!("a client can have at most {limit} subscriptions (mqtt.subscriptions_per_client)");
            return Err(Reason::new(ReasonCode::QuotaExceeded, text));
        }
        let (tenant, user) = (session.tenant.clone(), session.user.clone());
        let request = MemoryRequest { tenant: &tenant, user: &user, session: id, bytes: subscription_bytes(name) };
        self.reserve_memory(&request, now_ms)
    }

    /// Adds or replaces a subscription, and returns its previous options. `name` is the filter as the client wrote it.
    pub(crate) fn subscribe(
        &mut self,
        id: SessionId,
        (name, kind): (&str, FilterKind<'_>),
        options: SubscriptionOptions,
        retain_handling: RetainHandling,
        now_ms: i64,
    ) -> Result<Option<SubscriptionOptions>, Reason> {
        self.admit_subscription(id, (name, kind), now_ms)?;
        let is_system = name.starts_with(SYS_PREFIX);
        if is_system && let Some(tenant) = self.sessions.get(&id).map(|session| session.tenant.clone()) {
            // Any later, the new subscription would get the changes twice.
            self.update_statistics(&tenant, now_ms);
        }
        let session = self.sessions.get_mut(&id).ok_or_else(session_removed)?;
        let tenant = self.tenants.get_mut(&session.tenant).ok_or_else(session_removed)?;
        let previous = session.subscriptions.insert(name.into(), options);
        if previous.is_none() {
            session.filter_bytes += subscription_bytes(name);
            self.memory.charge(session);
        }
        if previous != Some(options) {
            tenant.subscriptions.insert(kind, id, options);
            self.writes.mark_subscription(id, session, name, previous.is_none());
        }
        let wants_retained = retain_handling == RetainHandling::Always
            || (retain_handling == RetainHandling::IfNew && previous.is_none());
        if is_system {
            self.schedule_statistics(id, now_ms);
            if wants_retained {
                self.send_system_topics(id, name, options, now_ms);
            }
        } else if wants_retained && matches!(kind, FilterKind::Ordinary { group: None, .. }) {
            if previous.is_some() {
                session.retained_scans.retain(|scan| *scan.filter != *name);
            }
            let until = tenant.retained.change_count();
            session.retained_scans.push_back(RetainedScan::new(name.into(), options, until));
            if options.qos > 0 && session.is_persistent() && tenant.retained.count() > 0 {
                session.awaiting_retained.insert(name.into());
                self.writes.mark_session(id, session);
            }
        }
        Ok(previous)
    }

    /// Undoes a subscription that was not acknowledged. `previous` is the result of [`BrokerState::subscribe`].
    pub(crate) fn revert_subscription(
        &mut self,
        id: SessionId,
        name: &str,
        previous: Option<SubscriptionOptions>,
        now_ms: i64,
    ) {
        if let (Some(options), Ok(kind)) = (previous, FilterKind::parse(name)) {
            // This fails only if the session has ended or lost its permission.
            let _ = self.subscribe(id, (name, kind), options, RetainHandling::Never, now_ms);
        } else {
            self.unsubscribe(id, name);
        }
    }

    /// Removes a subscription. Returns whether it existed. Messages that are already queued are still delivered.
    pub(crate) fn unsubscribe(&mut self, id: SessionId, name: &str) -> bool {
        let Some(session) = self.sessions.get_mut(&id) else { return false };
        if session.subscriptions.remove(name).is_none() {
            return false;
        }
        session.filter_bytes -= subscription_bytes(name);
        self.memory.charge(session);
        session.awaiting_retained.remove(name);
        session.retained_scans.retain(|scan| *scan.filter != *name);
        if let Some(tenant) = self.tenants.get_mut(&session.tenant) {
            tenant.subscriptions.remove(name, id);
        }
        self.writes.mark_subscription(id, session, name, false);
        true
    }
}

fn may_resume(session: &SessionState, login: &MqttLogin, now_ms: i64) -> bool {
    // Cumulocity's MQTT 3 clients expect no session. They may not be ready for messages before they have subscribed.
    let is_cumulocity_client =
        login.version != ProtocolVersion::V5 && !session.subscriptions.is_empty() && session.is_dispensable();
    !login.clean_start && !is_cumulocity_client && session.expires_ms().is_some_and(|expires_ms| now_ms < expires_ms)
}
