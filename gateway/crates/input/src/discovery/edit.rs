//! Applies a batch of announcements to a catalog.
//!
//! Memory changes first, because each announcement is checked against the earlier ones. An edit that is dropped without
//! a successful commit restores the catalog. Devices that it has created by then are found by their ids the next time.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use tidegate_base::raw_message::RawMessage;
use tidegate_broker::TopicAccess;
use tidegate_core::App;
use tidegate_core::devices::descriptions::{MAX_DESCRIBED_VALUES, forget_statement};
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::error::ApiError;
use tidegate_plugin::Announcement;
use tidegate_store::Statement;

use super::authorization::{Objection, authorize};
use super::budget::MAX_TENANT_BYTES;
use super::devices::{DeviceChanges, unique_name};
use super::entry::{Announcer, CatalogEntry, EntryState};
use super::shared::Discovery;
use crate::queue::InputQueue;
use crate::worker::commit::BatchCommitter;
use crate::worker::descriptions::describe;
use crate::worker::devices::DevicePlan;

/// Uncommitted changes of a catalog.
pub(super) struct CatalogEdit<'a> {
    app: &'a App,
    queue: &'a InputQueue,
    discovery: &'a Discovery,
    devices: DeviceChanges<'a>,
    max_bytes: usize,
    rights: HashMap<Announcer, TopicAccess>,
    /// What each changed entry was before the edit.
    originals: BTreeMap<(EntryState, String), Option<Arc<CatalogEntry>>>,
}

impl<'a> CatalogEdit<'a> {
    pub(super) fn new(committer: &'a BatchCommitter, discovery: &'a Discovery) -> Self {
        let BatchCommitter { context, queue, caller, .. } = committer;
        Self {
            app: &context.app,
            queue,
            discovery,
            devices: DeviceChanges::new(&context.app, caller, discovery.format),
            max_bytes: discovery.budget.max_bytes(queue.id, &queue.tenant),
            rights: HashMap::new(),
            originals: BTreeMap::new(),
        }
    }

    pub(super) fn announce(&mut self, plan: &mut DevicePlan<'_>, announcement: &Announcement, message: &RawMessage) {
        let key = &announcement.key;
        self.remove(EntryState::Refused, key);
        if self.discovery.catalog.read().is_repetition(announcement) {
            return;
        }
        let is_unchanged = self.get(EntryState::Active, key).is_some_and(|active| active.announcement == *announcement);
        let entry = CatalogEntry::new(announcement.clone(), Announcer::of(message));
        match self.authorize(&entry) {
            Ok(()) if is_unchanged => self.remove(EntryState::Waiting, key),
            Ok(()) => self.accept(plan, entry, false),
            Err(objection) => self.set_aside(entry, objection),
        }
    }

    fn authorize(&mut self, entry: &CatalogEntry) -> Result<(), Objection> {
        let look_up =
            |Announcer { user, client_id }: &Announcer| self.app.broker.access(&self.queue.tenant, user, client_id);
        let rights =
            entry.publisher.clone().map(|publisher| &*self.rights.entry(publisher).or_insert_with_key(look_up));
        authorize(&self.discovery.catalog.read(), entry, rights)
    }

    /// Activates an authorized or approved entry, unless it exceeds a limit or needs approval for its device.
    pub(super) fn accept(&mut self, plan: &mut DevicePlan<'_>, mut entry: CatalogEntry, is_approved: bool) {
        self.remove(EntryState::Waiting, entry.key());
        if entry.announcement.is_removal() {
            return self.remove(EntryState::Active, entry.key());
        }
        entry.reason = None;
        match self.assign_names(plan, &mut entry, is_approved) {
            Ok(()) => self.insert(EntryState::Active, entry),
            Err(objection) => self.set_aside(entry, objection),
        }
    }

    /// Checks the limits, and gives the entry its device and the names of its values.
    fn assign_names(
        &mut self,
        plan: &mut DevicePlan<'_>,
        entry: &mut CatalogEntry,
        is_approved: bool,
    ) -> Result<(), Objection> {
        if !self.has_capacity_for(EntryState::Active, entry) {
            return Err(Objection::Refusal(memory_refusal()));
        }
        let Some(device) = &entry.announcement.device else { return Ok(()) };
        let siblings = self.discovery.catalog.read().of_device(EntryState::Active, &device.id);
        let names = value_names(entry, &siblings)?;
        entry.external_id = Some(self.devices.resolve(plan, (entry, device), &siblings, is_approved)?);
        entry.names = names;
        Ok(())
    }

    fn set_aside(&mut self, mut entry: CatalogEntry, objection: Objection) {
        let (state, reason) = match objection {
            Objection::NeedsApproval(reason) => (EntryState::Waiting, reason),
            Objection::Refusal(reason) => (EntryState::Refused, reason),
        };
        entry.reason = Some(reason.clone());
        if self.has_capacity_for(state, &entry) {
            self.insert(state, entry);
        } else if state == EntryState::Waiting {
            self.set_aside(entry, Objection::Refusal(memory_refusal()));
        } else {
            self.report("discovery:limit", &format!("more announcements are refused than can be listed: {reason}"));
        }
    }

    fn report(&self, subject: &str, text: &str) {
        self.queue.notices.report(subject, text, self.app.clock.now_ms());
    }

    fn has_capacity_for(&self, state: EntryState, entry: &CatalogEntry) -> bool {
        self.discovery.catalog.read().has_capacity_for(state, entry, self.max_bytes)
    }

    fn get(&self, state: EntryState, key: &str) -> Option<Arc<CatalogEntry>> {
        self.discovery.catalog.read().get(state, key).cloned()
    }

    fn insert(&mut self, state: EntryState, entry: CatalogEntry) {
        let key = entry.key().to_owned();
        let replaced = self.discovery.catalog.write().insert(state, Arc::new(entry));
        self.originals.entry((state, key)).or_insert(replaced);
    }

    pub(super) fn remove(&mut self, state: EntryState, key: &str) {
        let removed = self.discovery.catalog.write().remove(state, key);
        if removed.is_some() {
            self.originals.entry((state, key.to_owned())).or_insert(removed);
        }
    }

    /// Call this once the planned devices exist. Returns the active entries that are new or have changed.
    pub(super) async fn commit(mut self) -> Result<Vec<Arc<CatalogEntry>>, ApiError> {
        for error in self.devices.commit().await? {
            self.report("discovery:device", &format!("an announced device cannot be updated: {error}"));
        }
        let mut statements = Vec::new();
        let mut activated = Vec::new();
        for ((state, key), original) in &self.originals {
            let current = self.get(*state, key);
            if *state == EntryState::Refused || current == *original {
                continue;
            }
            statements.push(self.discovery.catalog.read().save_statement(self.queue.rows(), *state, key));
            if *state == EntryState::Active {
                statements.extend(original.iter().flat_map(|original| self.forget_values(original)));
                activated.extend(current);
            }
        }
        // These come last, because a name may have moved from one entry to another.
        statements.extend(activated.iter().flat_map(|entry| self.describe_values(entry)));
        if !statements.is_empty() {
            self.app.writer.commit_rows(statements).await?;
        }
        self.originals.clear();
        self.discovery.budget.set(self.queue.id, &self.queue.tenant, self.discovery.catalog.read().bytes());
        Ok(activated)
    }

    fn device_of(&self, entry: &CatalogEntry) -> Option<u64> {
        self.app.inventory.find_external_id(&self.queue.tenant, SERIAL_TYPE, entry.external_id.as_ref()?)
    }

    fn forget_values(&self, entry: &CatalogEntry) -> Vec<Statement> {
        let Some(device) = self.device_of(entry) else { return Vec::new() };
        entry.names.iter().map(|name| forget_statement(device, name)).collect()
    }

    fn describe_values(&self, entry: &CatalogEntry) -> Vec<Statement> {
        let Some(device) = self.device_of(entry) else { return Vec::new() };
        entry.entities().map(|(name, entity)| describe(device, name, &entity.value)).collect()
    }
}

impl Drop for CatalogEdit<'_> {
    fn drop(&mut self) {
        for ((state, key), original) in std::mem::take(&mut self.originals) {
            let mut catalog = self.discovery.catalog.write();
            match original {
                Some(original) => catalog.insert(state, original),
                None => catalog.remove(state, &key),
            };
        }
    }
}

fn memory_refusal() -> String {
    format!("the memory for announcements is full ({} MiB per tenant); remove unused entities", MAX_TENANT_BYTES >> 20)
}

/// Names that are unique among the device's active entries. An entity keeps its name, because rules refer to it.
pub(super) fn value_names(entry: &CatalogEntry, siblings: &[Arc<CatalogEntry>]) -> Result<Vec<String>, Objection> {
    let (replaced, others): (Vec<_>, Vec<_>) = siblings.iter().partition(|sibling| sibling.key() == entry.key());
    let count: usize = others.iter().map(|other| other.listed_count(EntryState::Active)).sum();
    if count + entry.listed_count(EntryState::Active) > MAX_DESCRIBED_VALUES {
        return Err(Objection::Refusal(format!("a device can have at most {MAX_DESCRIBED_VALUES} entities")));
    }
    let previous = replaced.iter().flat_map(|replaced| replaced.entities());
    let kept: HashMap<_, _> = previous.map(|(name, entity)| (&entity.value.name, name)).collect();
    let taken: HashSet<&str> = siblings.iter().flat_map(|sibling| &sibling.names).map(String::as_str).collect();
    let mut names: Vec<String> = Vec::new();
    for entity in &entry.announcement.entities {
        let is_taken = |name: &str| taken.contains(name) || names.iter().any(|earlier| earlier == name);
        let name = match kept.get(&entity.value.name) {
            Some(name) => (*name).to_owned(),
            None => unique_name(&entity.value.name, is_taken),
        };
        names.push(name);
    }
    Ok(names)
}
