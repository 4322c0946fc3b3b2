//! What administrators can see and change in the broker.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::json;
use tidegate_base::message::Tenant;
use tidegate_engine::audit::{self, View};
use tidegate_engine::writer::WriteError;
use tidegate_server::mqtt::codec::{ProtocolVersion, Reason, ReasonCode};
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_server::mqtt::topics::TopicFilter;
use tidegate_store::Statement;

use super::limits::drops::DropSummary;
use super::limits::statistics::LimitSummary;
use super::permissions::{TopicAccess, TopicPermissions};
use super::service::Broker;
use super::session_state::SessionState;
use super::stored::statements;
use super::topics::retained::{KnownPublisher, RetainedMessage};
use super::topics::subscriptions::SessionId;

const MAX_LISTED_FILTERS: usize = 20;
/// A page of retained messages ends at this size, or after this many steps of the scan.
const MAX_PAGE_BYTES: usize = 4 << 20;
const MAX_PAGE_STEPS: usize = 100;

/// A session, persistent or not.
pub struct SessionSummary {
    /// Its id.
    pub id: SessionId,
    /// The user that it belongs to.
    pub user: Arc<str>,
    /// The client id.
    pub client_id: Arc<str>,
    /// Whether it outlasts its connection.
    pub is_persistent: bool,
    /// Its connection, unless it is offline.
    pub connection: Option<ConnectionSummary>,
    /// When it expires if it is offline, in ms since the epoch.
    pub expires_ms: Option<i64>,
    /// The number of subscriptions.
    pub subscriptions: usize,
    /// The filters of the first subscriptions.
    pub filters: Vec<Box<str>>,
    /// The number of messages that have not been sent yet.
    pub queued: usize,
    /// Their size, as it counts towards `mqtt.queue_bytes`.
    pub queued_bytes: usize,
    /// The number of messages that await an acknowledgement.
    pub in_flight: usize,
    /// The number of messages dropped since startup.
    pub dropped: u64,
}

/// The connection of a session.
pub struct ConnectionSummary {
    /// The client's network address.
    pub address: String,
    /// The protocol version.
    pub version: ProtocolVersion,
    /// When it was opened, in ms since the epoch.
    pub since_ms: i64,
}

/// A retained message.
pub struct RetainedSummary {
    /// The message.
    pub message: Arc<ApplicationMessage>,
    /// When it was published, in ms since the epoch.
    pub time_ms: i64,
    /// `None` if it was imported, came over a bridge, or was stored by an older version.
    pub publisher: Option<KnownPublisher>,
}

/// The totals of one tenant.
pub struct TenantStatistics {
    /// The tenant.
    pub tenant: Tenant,
    /// Connected clients.
    pub clients: usize,
    /// Persistent sessions.
    pub sessions: usize,
    /// The user with the most of them.
    pub user_with_most_sessions: Option<Arc<str>>,
    /// Subscriptions of all sessions.
    pub subscriptions: usize,
    /// Messages that have not been sent yet, counted once per session.
    pub queued_messages: usize,
    /// Their size.
    pub queued_bytes: usize,
    /// Retained messages.
    pub retained_messages: usize,
    /// Their memory.
    pub retained_bytes: usize,
    /// The user with the largest part of it.
    pub user_with_most_retained: Option<Arc<str>>,
    /// Accepted publications since startup.
    pub published: u64,
    /// Dropped messages by reason.
    pub drops: Vec<DropSummary>,
    /// The shared limits that were enforced against its users.
    pub limits: Vec<LimitSummary>,
}

/// What the sessions of all tenants use together, in bytes.
pub struct BrokerUsage {
    /// The memory of the sessions and their filters.
    pub session_memory: usize,
    /// Their part of `mqtt.memory_bytes`.
    pub session_memory_limit: usize,
    /// The disk space of the queued messages.
    pub queue_disk: u64,
    /// Their part of `store.max_bytes`.
    pub queue_disk_limit: u64,
}

impl Broker {
    /// The use of the limits that all tenants share.
    pub fn usage(&self) -> BrokerUsage {
        let state = self.state.lock();
        BrokerUsage {
            session_memory: state.memory.session_bytes(),
            session_memory_limit: state.memory.session_limit(),
            queue_disk: state.disk.used(),
            queue_disk_limit: state.disk.limit(),
        }
    }

    /// Lists the sessions of a tenant's clients, sorted by client id and user.
    pub fn sessions(&self, tenant: &Tenant) -> Vec<SessionSummary> {
        let offset_ms = self.clock.to_wall_ms(0);
        let summary = |(id, session): (SessionId, &SessionState)| SessionSummary {
            id,
            user: session.user.clone(),
            client_id: session.client_id.clone(),
            is_persistent: session.is_persistent(),
            connection: session.connection.as_ref().map(|connection| ConnectionSummary {
                address: connection.peer.as_ref().map(ToString::to_string).unwrap_or_default(),
                version: connection.version,
                since_ms: session.since_ms + offset_ms,
            }),
            expires_ms: session.expires_ms().map(|expires_ms| expires_ms + offset_ms),
            subscriptions: session.subscriptions.len(),
            filters: session.subscriptions.keys().take(MAX_LISTED_FILTERS).cloned().collect(),
            queued: session.queue.waiting_count(),
            queued_bytes: session.queue.waiting_bytes(),
            in_flight: session.queue.in_flight_count(),
            dropped: session.dropped,
        };
        self.state.lock().sessions_of(tenant).filter(|(_, session)| !session.is_bridge).map(summary).collect()
    }

    /// Closes a session's connection, if it has one.
    pub fn disconnect(&self, id: SessionId) {
        if let Some(connection) = self.state.lock().sessions.get(&id).and_then(|session| session.connection.as_ref()) {
            connection.close(Reason::new(ReasonCode::AdministrativeAction, "an administrator closed the connection"));
        }
    }

    /// Deletes a session and closes its connection.
    ///
    /// # Errors
    /// Fails if the deletion is not on disk yet. The session is gone nevertheless, and the deletion is retried.
    pub async fn remove_session(&self, id: SessionId) -> Result<(), WriteError> {
        let flushed = {
            let mut state = self.state.lock();
            state.discard_session(id, self.now_ms());
            state.writes.flush(Some(id))
        };
        flushed.await
    }

    /// Returns up to `limit` retained messages after the topic `after`, and the `after` of the next page. A page can be
    /// short, or even empty, without being the last.
    pub fn retained(
        &self,
        tenant: &Tenant,
        filter: &TopicFilter<'_>,
        after: Option<&str>,
        limit: usize,
    ) -> (Vec<RetainedSummary>, Option<String>) {
        let (now_ms, offset_ms) = (self.now_ms(), self.clock.to_wall_ms(0));
        let mut page = Vec::<RetainedSummary>::new();
        let mut bytes = 0;
        let mut after = after.map(str::to_owned);
        for _ in 0..MAX_PAGE_STEPS {
            let mut found = Vec::new();
            after = self.state.lock().tenants.get(tenant).and_then(|tenant| {
                tenant.retained.scan_step(filter, after.as_deref(), u64::MAX, |message| {
                    let publisher = tenant.retained.entry(&message.topic).and_then(RetainedMessage::publisher);
                    found.push((message.clone(), publisher));
                })
            });
            for (message, publisher) in found.into_iter().filter(|(message, _)| !message.is_expired(now_ms)) {
                if page.len() >= limit || bytes >= MAX_PAGE_BYTES {
                    let last_topic = page.last().map(|last| last.message.topic.clone());
                    return (page, last_topic);
                }
                bytes += message.bytes();
                page.push(RetainedSummary { time_ms: message.time_ms + offset_ms, message, publisher });
            }
            if after.is_none() {
                break;
            }
        }
        (page, after)
    }

    /// Lists the permissions of a tenant's users, sorted by name.
    pub fn permissions(&self, tenant: &Tenant) -> Vec<(Arc<str>, TopicPermissions)> {
        let state = self.state.lock();
        state.tenants.get(tenant).map(|tenant| tenant.permissions.clone().into_iter().collect()).unwrap_or_default()
    }

    /// What a client of this user may do now. If the user does not exist, that is nothing.
    pub fn access(&self, tenant: &Tenant, user: &str, client_id: &str) -> TopicAccess {
        self.state.lock().access_of_client(tenant, user, client_id)
    }

    /// Has the tenant's inputs with discovery check their announcements again.
    pub fn notify_inputs(&self, tenant: &Tenant) {
        self.state.lock().notify_inputs(tenant);
    }

    /// Commits the rows of new users together with their permissions. The caller must hold the tenant's account lock.
    pub async fn add_users(
        &self,
        tenant: &Tenant,
        mut rows: Vec<Statement>,
        mut users: Vec<(String, TopicPermissions)>,
    ) -> Result<(), WriteError> {
        users.retain(|(_, permissions)| *permissions != TopicPermissions::default());
        rows.extend(users.iter().map(|(user, permissions)| statements::put_permissions(tenant, user, permissions)));
        for (user, permissions) in &users {
            audit::change("mqttPermissions", user, || (None, Some(audit_view(permissions))));
        }
        self.writer.commit_rows(rows).await?;
        let mut state = self.state.lock();
        for (user, permissions) in users {
            state.tenants.entry(tenant.clone()).or_default().permissions.insert(user.into(), permissions);
        }
        Ok(())
    }

    /// Stores and applies the permissions of an existing user. The caller must hold the tenant's account lock.
    ///
    /// # Errors
    /// Fails if they cannot be stored. Nothing changes then.
    pub async fn set_permissions(
        &self,
        tenant: &Tenant,
        user: &str,
        permissions: TopicPermissions,
    ) -> Result<(), WriteError> {
        let is_empty = permissions == TopicPermissions::default();
        audit::change("mqttPermissions", user, || {
            let state = self.state.lock();
            let before = state.tenants.get(tenant).and_then(|tenant| tenant.permissions.get(user));
            (before.map(audit_view), (!is_empty).then(|| audit_view(&permissions)))
        });
        if is_empty {
            self.writer.delete_rows(vec![statements::delete_permissions(tenant, user)]).await?;
        } else {
            self.writer.commit_rows(vec![statements::put_permissions(tenant, user, &permissions)]).await?;
        }
        let mut state = self.state.lock();
        let by_user = &mut state.tenants.entry(tenant.clone()).or_default().permissions;
        if is_empty {
            by_user.remove(user)
        } else {
            by_user.insert(user.into(), permissions)
        };
        state.refresh_user(tenant, user, self.now_ms());
        state.notify_inputs(tenant);
        Ok(())
    }

    /// Removes the sessions of a user that has been deleted.
    ///
    /// A trigger deletes the session rows together with the user, but a concurrent commit of the broker can write a row
    /// again. This method waits until the broker has deleted such rows, so that a new user with the same name cannot
    /// inherit a session after a crash.
    pub async fn remove_user(&self, tenant: &Tenant, user: &str) {
        self.refresh_user(tenant, user);
        let flushed = self.state.lock().writes.flush(None);
        // The writer logs a failure, and the broker repeats the deletion.
        let _ = flushed.await;
    }

    /// Applies a change of a user's roles or password to its sessions.
    pub fn refresh_user(&self, tenant: &Tenant, user: &str) {
        let mut state = self.state.lock();
        state.refresh_user(tenant, user, self.now_ms());
        state.notify_inputs(tenant);
    }

    /// Forgets a tenant whose users have been removed.
    pub fn remove_tenant(&self, tenant: &Tenant) {
        let mut state = self.state.lock();
        let users: BTreeSet<_> = state.sessions_of(tenant).map(|(_, session)| session.user.clone()).collect();
        for user in users {
            state.refresh_user(tenant, &user, self.now_ms());
        }
        // A commit that is running may write retained messages after the caller has deleted the tenant's rows.
        for topic in state.tenants.remove(tenant).iter().flat_map(|removed| removed.retained.topics()) {
            state.writes.mark_retained(tenant, topic.to_owned());
        }
    }

    /// The totals of each tenant that has used the broker, sorted by name.
    pub fn statistics(&self) -> Vec<TenantStatistics> {
        let state = self.state.lock();
        let mut all = Vec::new();
        for (name, tenant) in &state.tenants {
            let statistics = all.push_mut(TenantStatistics {
                tenant: name.clone(),
                clients: 0,
                sessions: 0,
                subscriptions: 0,
                queued_messages: 0,
                queued_bytes: 0,
                retained_messages: tenant.retained.count(),
                retained_bytes: tenant.retained.bytes(),
                published: tenant.counters.received.messages,
                drops: state.drops.of_tenant(name),
                limits: state.limits.of_tenant(name),
                user_with_most_sessions: state.user_with_most_sessions(name).map(|(user, _)| user),
                user_with_most_retained: tenant.retained.largest_user().cloned(),
            });
            for (_, session) in state.sessions_of(name) {
                statistics.clients += usize::from(session.connection.is_some() && !session.is_bridge);
                statistics.sessions += usize::from(session.is_persistent());
                statistics.subscriptions += session.subscriptions.len();
                statistics.queued_messages += session.queue.waiting_count();
                // The queues are on disk, so their sum can exceed a 32-bit `usize`.
                statistics.queued_bytes = statistics.queued_bytes.saturating_add(session.queue.waiting_bytes());
            }
        }
        all.sort_by(|left, right| left.tenant.cmp(&right.tenant));
        all
    }
}

fn audit_view(permissions: &TopicPermissions) -> View {
    View::public(json!(permissions))
}
