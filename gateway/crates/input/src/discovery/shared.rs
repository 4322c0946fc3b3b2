//! The part of an input's discovery that the broker, commands and the API read.
//!
//! The input subscribes to `#`, and selects messages as the broker routes them. Subscribing to each state topic would
//! lose the states that follow an announcement before it is decoded. Instead, the input takes all messages of a user
//! for as long as one of that user's announcements is in its queue.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tidegate_base::message::Tenant;
use tidegate_base::raw_message::RawMessage;
use tidegate_core::App;
use tidegate_engine::plugin_state::StateTable;
use tidegate_plugin::StatefulEvent;
use tidegate_server::mqtt::topics::filters_overlap;
use tidegate_store::StoreError;
use tokio::time::Instant;

use super::availability;
use super::budget::CatalogBudget;
use super::catalog::{Catalog, DiscoveryCounts};
use super::declared_topics::TopicDeclarers;
use super::entry::{CatalogEntry, CommandGrant, EntryState};
use super::format::DiscoveryFormat;
use super::sessions::{Sessions, TIMEOUT_TRANSPORT};

/// Ends the wait for an announcement that never reaches the decoder, because it was refused or evicted.
const PENDING_TIMEOUT: Duration = Duration::from_secs(60);

/// A user's newest announcement, while it is not decoded.
struct PendingAnnouncement {
    topic: String,
    arrival_ms: i64,
    since: Instant,
}

/// How far an input has read the retained messages.
#[derive(PartialEq, Eq)]
enum ScanProgress {
    NotStarted,
    Running,
    Complete,
}

/// The discovery of one input.
pub struct Discovery {
    /// How the input's devices announce themselves.
    pub format: DiscoveryFormat,
    pub(super) catalog: RwLock<Catalog>,
    /// The catalog's counts when the last edit ended. During an edit, the catalog has devices that are not stored yet.
    pub(super) committed_counts: Mutex<DiscoveryCounts>,
    pub(super) budget: Arc<CatalogBudget>,
    pub(super) declarers: Arc<TopicDeclarers>,
    /// `None` unless the format has sessions.
    pub(crate) sessions: Option<Sessions>,
    input: u64,
    /// The filters of announcements. Until the decoder is loaded, any message may be one.
    filters: RwLock<Vec<String>>,
    /// By user, which is empty for an unknown one.
    pending: Mutex<HashMap<String, PendingAnnouncement>>,
    is_scan_requested: AtomicBool,
    first_scan: Mutex<ScanProgress>,
}

impl Discovery {
    pub(crate) async fn load(
        app: &App,
        budget: Arc<CatalogBudget>,
        declarers: Arc<TopicDeclarers>,
        (input, tenant): (u64, &Tenant),
        format: DiscoveryFormat,
    ) -> Result<Self, StoreError> {
        let catalog = Catalog::load(&app.store, input, |entry| forget_lapsed_publisher(app, tenant, entry)).await?;
        budget.set(input, tenant, catalog.bytes());
        Ok(Self {
            format,
            committed_counts: Mutex::new(catalog.counts()),
            catalog: RwLock::new(catalog),
            budget,
            declarers,
            sessions: format.has_sessions().then(Sessions::default),
            input,
            filters: RwLock::new(vec!["#".to_owned()]),
            pending: Mutex::default(),
            is_scan_requested: AtomicBool::new(false),
            first_scan: Mutex::new(ScanProgress::NotStarted),
        })
    }

    /// Call this when the input's definition has changed. A decoder that is not loaded has no filters.
    pub(crate) fn configure(&self, filters: &[String]) {
        if !filters.is_empty() {
            *self.filters.write() = filters.to_vec();
            self.request_scan();
        }
    }

    /// Call this when the input loses its broker, and before it receives messages again.
    pub(crate) fn mark_interruption(&self) {
        if let Some(sessions) = &self.sessions {
            sessions.change_connection_id();
            sessions.request_announcements(&self.entries(EntryState::Active));
        }
    }

    /// With sessions, an announcement carries the values, which were left out while it waited.
    pub(super) fn request_announcements(&self, activated: &[Arc<CatalogEntry>]) {
        if let Some(sessions) = &self.sessions {
            sessions.request_announcements(activated);
        }
    }

    /// Has the worker read all retained announcements and states again, once it is woken.
    pub(crate) fn request_scan(&self) {
        self.is_scan_requested.store(true, Ordering::Release);
    }

    /// Call this when no scan is running. Returns whether to start one.
    pub(super) fn take_scan_request(&self) -> bool {
        let is_requested = self.is_scan_requested.swap(false, Ordering::Acquire);
        let mut progress = self.first_scan.lock();
        match *progress {
            ScanProgress::NotStarted if is_requested => *progress = ScanProgress::Running,
            ScanProgress::Running if !is_requested => *progress = ScanProgress::Complete,
            _ => {}
        }
        is_requested
    }

    pub(super) fn has_read_retained(&self) -> bool {
        *self.first_scan.lock() == ScanProgress::Complete
    }

    fn is_announcement_topic(&self, topic: &str) -> bool {
        self.filters.read().iter().any(|filter| filters_overlap(filter, topic))
    }

    pub(crate) fn reads(&self, topic: &str) -> bool {
        self.is_announcement_topic(topic) || self.catalog.read().has_state_topic(topic)
    }

    /// Whether the input takes a message that the broker is routing.
    pub(crate) fn select(&self, topic: &str, user: Option<&str>, arrival_ms: i64) -> bool {
        if self.format.names_devices_by_topic() || self.format.has_sessions() {
            return self.reads(topic);
        }
        let user = user.unwrap_or_default();
        if self.is_announcement_topic(topic) {
            let announcement = PendingAnnouncement { topic: topic.to_owned(), arrival_ms, since: Instant::now() };
            self.pending.lock().insert(user.to_owned(), announcement);
            return true;
        }
        // The worker changes the catalog before it ends the wait, so this order misses nothing.
        let is_pending = self.pending.lock().get(user).is_some_and(|newest| newest.since.elapsed() < PENDING_TIMEOUT);
        is_pending || self.catalog.read().has_state_topic(topic)
    }

    /// Whether an unchanged message can change a value. Only Home Assistant's format gives a device several
    /// availability topics, so that a repeated `online` on one can follow an `offline` on another.
    pub(crate) fn needs_repetition(&self, topic: &str) -> bool {
        self.format == DiscoveryFormat::HomeAssistant && self.catalog.read().is_only_for_availability(topic)
    }

    /// Call this once the catalog has what the message announces.
    pub(super) fn mark_decoded(&self, message: &RawMessage) {
        let user = message.user.as_deref().unwrap_or_default();
        let mut pending = self.pending.lock();
        if pending.get(user).is_some_and(|newest| newest.arrival_ms == message.time_ms && newest.topic == message.topic)
        {
            pending.remove(user);
        }
    }

    /// The message with the bindings of its topic.
    pub(crate) fn bind(&self, message: Arc<RawMessage>) -> StatefulEvent {
        let catalog = self.catalog.read();
        let bindings = match &*message.transport {
            TIMEOUT_TRANSPORT => catalog.request_bindings(&message.topic),
            _ => catalog.bindings(&message.topic),
        };
        StatefulEvent::Bound(message, bindings.into_iter().collect())
    }

    /// The availability topics that have taken several devices offline, each with their serial numbers.
    pub(crate) fn shared_outages(&self, states: &StateTable) -> BTreeMap<String, BTreeSet<String>> {
        availability::shared_outages(&self.catalog.read(), states)
    }

    /// The number of devices in the catalog, and of entities in each state.
    pub fn counts(&self) -> DiscoveryCounts {
        *self.committed_counts.lock()
    }

    /// Sorted by key.
    pub fn entries(&self, state: EntryState) -> Vec<Arc<CatalogEntry>> {
        self.catalog.read().entries(state).cloned().collect()
    }

    /// The active entries of a managed object.
    pub(crate) fn entries_of_device(&self, app: &App, tenant: &Tenant, device: u64) -> Vec<Arc<CatalogEntry>> {
        let Some(identity) = self.format.identity_of(app, tenant, device) else { return Vec::new() };
        self.catalog.read().of_device(EntryState::Active, &identity)
    }

    /// Whether commands for this device may go to the topic. Another device may have it too.
    pub(crate) fn grants_topic(&self, app: &App, tenant: &Tenant, device: u64, topic: &str) -> bool {
        let Some(identity) = self.format.identity_of(app, tenant, device) else { return false };
        self.catalog.read().with_command_topic(topic).any(|entry| entry.identity() == Some(&*identity))
    }

    pub(crate) fn has_command_topic(&self, topic: &str) -> bool {
        self.catalog.read().has_command_topic(topic)
    }
}

/// Earlier versions kept sending commands after the publisher had lost its rights. Such an entry keeps working, like an
/// approved one of an unknown publisher.
fn forget_lapsed_publisher(app: &App, tenant: &Tenant, entry: &mut CatalogEntry) {
    let Some(publisher) = &entry.publisher else { return };
    if entry.grant != CommandGrant::Inherited || !entry.has_commands() {
        return;
    }
    let access = app.broker.access(tenant, &publisher.user, &publisher.client_id);
    if !entry.command_topics().all(|topic| access.may_receive(topic)) {
        entry.publisher = None;
    }
}

impl Drop for Discovery {
    fn drop(&mut self) {
        self.budget.release(self.input);
    }
}
