//! Shares the connections of a listener between their owners.
//!
//! A full listener must let a client log in to learn whose connection it is. So `limits.connections` applies to the
//! connections that have logged in, and a small reserve on top of it is left for those that have not.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::connection_handle::ConnectionHandle;
use super::offenders::{ConnectionLimit, ConnectionOwner, record_offender};

/// The reserve has one slot for this many of the limit.
const SLOTS_PER_RESERVE_SLOT: usize = 8;
/// The time that a connection has for its login before it can be evicted for a newer one.
const LOGIN_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// How often a connection that waits for a slot looks for one to evict.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The slots of one listener.
pub(crate) struct ConnectionSlots {
    limit: usize,
    reserve: usize,
    table: Mutex<SlotTable>,
    released: Notify,
}

#[derive(Default)]
struct SlotTable {
    /// Includes evicted connections that have not closed yet, unlike the other fields.
    open: usize,
    logged_in: usize,
    /// Each owner's connections by id, which is their order of arrival.
    by_owner: HashMap<ConnectionOwner, BTreeMap<u64, OpenConnection>>,
}

struct OpenConnection {
    handle: Arc<ConnectionHandle>,
    opened_at: Instant,
}

/// The slot of one socket, released on drop.
pub(crate) struct ConnectionSlot {
    slots: Arc<ConnectionSlots>,
    connection: Arc<ConnectionHandle>,
}

impl ConnectionSlots {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        let reserve = limit / SLOTS_PER_RESERVE_SLOT;
        Arc::new(Self { limit, reserve, table: Mutex::default(), released: Notify::new() })
    }

    pub(crate) fn is_full(&self) -> bool {
        self.table.lock().open >= self.limit
    }

    /// Waits for a slot for a new connection. Only one task may wait at a time.
    pub(crate) async fn acquire(self: &Arc<Self>, connection: &Arc<ConnectionHandle>) -> ConnectionSlot {
        loop {
            if let Some(slot) = self.try_acquire(connection, Instant::now()) {
                return slot;
            }
            let _ = timeout(RETRY_INTERVAL, self.released.notified()).await;
        }
    }

    /// If no slot is free, evicts a connection so that a later call can succeed.
    fn try_acquire(self: &Arc<Self>, connection: &Arc<ConnectionHandle>, now: Instant) -> Option<ConnectionSlot> {
        let mut table = self.table.lock();
        if table.open >= self.limit + self.reserve {
            if self.reserve > 0 {
                table.evict_without_login(now);
            }
            return None;
        }
        table.open += 1;
        table.insert(OpenConnection { handle: connection.clone(), opened_at: now });
        Some(ConnectionSlot { slots: self.clone(), connection: connection.clone() })
    }

    /// Assigns a connection to the owner that has logged in on it. At the limit, it takes the slot of the largest
    /// owner's newest connection, or of the connection that it replaces. Returns `false` if there is neither, because
    /// its own owner has as many connections as any other.
    pub(crate) fn log_in(&self, connection: &ConnectionHandle, owner: ConnectionOwner, is_replacement: bool) -> bool {
        let mut table = self.table.lock();
        if connection.is_logged_in() {
            return true;
        }
        let Some(open) = table.remove(connection) else { return false };
        let is_admitted = table.logged_in < self.limit || is_replacement || table.evict_larger_owner(&owner);
        if is_admitted {
            connection.login.get_or_init(|| owner);
        } else {
            record_offender(owner, ConnectionLimit::Connections);
        }
        table.insert(open);
        is_admitted
    }
}

impl SlotTable {
    fn insert(&mut self, open: OpenConnection) {
        self.logged_in += usize::from(open.handle.is_logged_in());
        self.by_owner.entry(open.handle.owner()).or_default().insert(open.handle.id, open);
    }

    fn remove(&mut self, connection: &ConnectionHandle) -> Option<OpenConnection> {
        let owner = connection.owner();
        let connections = self.by_owner.get_mut(&owner)?;
        let open = connections.remove(&connection.id)?;
        if connections.is_empty() {
            self.by_owner.remove(&owner);
        }
        self.logged_in -= usize::from(connection.is_logged_in());
        Some(open)
    }

    fn evict(&mut self, connection: &ConnectionHandle) {
        self.remove(connection);
        connection.evict(ConnectionLimit::Connections);
    }

    /// The connections of the owner that has the most, among the owners that have logged in or those that have not.
    fn largest_owner(&self, is_logged_in: bool) -> Option<&BTreeMap<u64, OpenConnection>> {
        let owners = self.by_owner.iter();
        let owners = owners.filter(|(owner, _)| matches!(owner, ConnectionOwner::Address(_)) != is_logged_in);
        owners.map(|(_, connections)| connections).max_by_key(|connections| connections.len())
    }

    /// An address with a single connection keeps it, so that a crowd of slow devices can all finish their logins.
    fn evict_without_login(&mut self, now: Instant) {
        let largest = self.largest_owner(false).filter(|connections| connections.len() > 1);
        let Some(oldest) = largest.and_then(|connections| connections.values().next()) else { return };
        if now.saturating_duration_since(oldest.opened_at) >= LOGIN_GRACE_PERIOD {
            let victim = oldest.handle.clone();
            self.evict(&victim);
        }
    }

    /// The victim's owner must keep at least as many connections as `owner` gets, or the two would evict each other in
    /// turn.
    fn evict_larger_owner(&mut self, owner: &ConnectionOwner) -> bool {
        let own_count = self.by_owner.get(owner).map_or(0, BTreeMap::len);
        let largest = self.largest_owner(true).filter(|connections| connections.len() > own_count + 1);
        let Some(newest) = largest.and_then(|connections| connections.values().next_back()) else { return false };
        let victim = newest.handle.clone();
        self.evict(&victim);
        true
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut table = self.slots.table.lock();
        table.remove(&self.connection);
        table.open -= 1;
        self.slots.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn open(slots: &Arc<ConnectionSlots>, host: u8, now: Instant) -> Option<ConnectionSlot> {
        slots.try_acquire(&ConnectionHandle::new([192, 0, 2, host].into()), now)
    }

    fn log_in(slots: &Arc<ConnectionSlots>, user: &str, is_replacement: bool) -> Option<ConnectionSlot> {
        let slot = open(slots, 1, Instant::now()).unwrap();
        let owner = ConnectionOwner::User("edge".into(), user.into());
        slots.log_in(&slot.connection, owner, is_replacement).then_some(slot)
    }

    #[test]
    fn users_share_a_full_listener_equally() {
        let slots = ConnectionSlots::new(8);
        let mut connections: Vec<_> = (0..8).map(|_| log_in(&slots, "hog", false).unwrap()).collect();
        assert!(log_in(&slots, "hog", false).is_none());
        assert!(log_in(&slots, "hog", true).is_some());
        for _ in 0..4 {
            connections.insert(0, log_in(&slots, "ann", false).unwrap());
            assert!(connections.pop().unwrap().connection.is_evicted());
        }
        assert!(log_in(&slots, "ann", false).is_none() && log_in(&slots, "hog", false).is_none());
        drop(connections);
        let table = slots.table.lock();
        assert_eq!((table.open, table.logged_in, table.by_owner.len()), (0, 0, 0));
    }

    #[test]
    fn address_with_the_most_connections_without_login_loses_its_oldest() {
        let slots = ConnectionSlots::new(8);
        let start = Instant::now();
        let mut connections = Vec::from([1, 2, 2, 3, 3, 3, 4, 5, 6].map(|host| open(&slots, host, start).unwrap()));
        let evicted = |connections: &[ConnectionSlot]| connections.iter().position(|slot| slot.connection.is_evicted());
        assert!(open(&slots, 7, start).is_none());
        assert_eq!(evicted(&connections), None);
        assert!(open(&slots, 7, start + LOGIN_GRACE_PERIOD).is_none());
        assert_eq!(evicted(&connections), Some(3));
        connections.remove(3);
        assert!(open(&slots, 7, start + LOGIN_GRACE_PERIOD).is_some());
    }
}
