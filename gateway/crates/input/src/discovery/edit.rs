//! Applies a batch of announcements to a catalog.
//!
//! Memory changes first, because each announcement is checked against the earlier ones. An edit that is dropped without
//! a successful commit restores the catalog. Devices that it has created by then are found by their ids the next time.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use tidegate_core::App;
use tidegate_core::devices::descriptions::{MAX_DESCRIBED_VALUES, forget_statement};
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::error::ApiError;
use tidegate_plugin::{AnnouncedEntity, Settable};
use tidegate_store::{Statement, StoreError};

use super::authorization::{Objection, approved_wildcards, authorize, check_wildcards};
use super::budget::CatalogBytes;
use super::command_topics::{Candidate, CommandTopics, active_claims};
use super::devices::{DeviceChanges, unique_name};
use super::entry::{CatalogEntry, CommandGrant, EntryState, Rank};
use super::shared::Discovery;
use crate::command::withdrawn::WithdrawnCommand;
use crate::queue::InputQueue;
use crate::worker::commit::BatchCommitter;
use crate::worker::descriptions::describe;
use crate::worker::devices::DevicePlan;

const MEMORY_REFUSAL: &str =
    "the memory for announcements is full; remove unused entities, or raise limits.announcement_bytes";

/// What a committed edit leaves to be done.
#[derive(Default)]
pub(super) struct EditOutcome {
    /// The active entries that are new or have changed.
    pub(super) activated: Vec<Arc<CatalogEntry>>,
    /// The topic and the payload of each of their state requests that may be sent.
    pub(super) requests: Vec<(String, String)>,
    /// Whether they may have displaced an entry of another publisher, in any input.
    pub(super) has_rivals: bool,
}

/// Uncommitted changes of a catalog.
pub(super) struct CatalogEdit<'a> {
    app: &'a App,
    queue: &'a InputQueue,
    discovery: &'a Discovery,
    devices: DeviceChanges<'a>,
    max_bytes: CatalogBytes,
    topics: CommandTopics<'a>,
    /// What each changed entry was before the edit.
    originals: BTreeMap<(EntryState, String), Option<Arc<CatalogEntry>>>,
    /// The keys whose active entry an announcement may have replaced or removed. A loss of rights is not among them,
    /// because no command at all may use the topic afterwards.
    superseded: BTreeSet<String>,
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
            topics: CommandTopics::new(&context.app, &queue.tenant, discovery),
            originals: BTreeMap::new(),
            superseded: BTreeSet::new(),
        }
    }

    /// Call this first, with all that is going to be announced, reviewed or approved.
    pub(super) async fn prepare(&mut self, candidates: &[Candidate<'_>]) -> Result<(), StoreError> {
        self.topics.prepare(candidates).await
    }

    pub(super) fn announce(&mut self, plan: &mut DevicePlan<'_>, candidate: &Candidate<'_>) {
        let Candidate { announcement, publisher, .. } = candidate;
        let user = publisher.as_ref().map(|publisher| publisher.user.as_str());
        self.remove(EntryState::Refused, &announcement.key);
        if !self.discovery.catalog.read().is_repetition(announcement, user) {
            self.decide(plan, CatalogEntry::new((*announcement).clone(), publisher.clone()));
        }
    }

    fn decide(&mut self, plan: &mut DevicePlan<'_>, mut entry: CatalogEntry) {
        let repeated =
            self.get(EntryState::Active, entry.key()).filter(|active| active.announcement == entry.announcement);
        entry.approved_wildcards = approved_wildcards(&self.discovery.catalog.read(), &entry);
        let decision = self.authorize(&entry).and_then(|()| self.topics.grant(&mut entry));
        match (decision, repeated) {
            (Ok(()), None) => self.accept(plan, entry, false),
            (Ok(()), Some(active)) => {
                self.remove(EntryState::Waiting, entry.key());
                // The entry follows a device to its new login, so that the old one can be deleted.
                if active.is_suspended() || (active.publisher.is_some() && entry.publisher.is_some()) {
                    let CatalogEntry { publisher, grant, allows_timers, approved_wildcards, .. } = entry;
                    let renewed = CatalogEntry {
                        publisher,
                        grant,
                        allows_timers,
                        approved_wildcards,
                        ..CatalogEntry::clone(&active)
                    };
                    self.insert(EntryState::Active, renewed);
                }
            }
            // Repeating what is in use needs no rights.
            (Err(_), Some(active)) if !active.is_suspended() => {}
            (Err(objection), _) => self.set_aside(entry, objection),
        }
    }

    fn authorize(&mut self, entry: &CatalogEntry) -> Result<(), Objection> {
        let rights = entry.publisher.as_ref().map(|publisher| self.topics.access(publisher));
        authorize(&self.discovery.catalog.read(), entry, rights.as_deref(), self.topics.stored_claims(entry))
    }

    /// Checks the entries of a key again, because permissions, inputs or claims may have changed.
    pub(super) fn review(&mut self, plan: &mut DevicePlan<'_>, key: &str) {
        if let Some(waiting) = self.get(EntryState::Waiting, key).filter(|waiting| waiting.publisher.is_some()) {
            self.remove(EntryState::Waiting, key);
            self.decide(plan, waiting.proposal());
        }
        self.review_wildcards(key);
        if let Some(active) = self.get(EntryState::Active, key).filter(|active| active.has_commands()) {
            self.review_commands(&active);
        }
    }

    /// Makes an active entry wait for approval if its publisher has lost the right to a topic with wildcards.
    fn review_wildcards(&mut self, key: &str) {
        let Some(active) = self.get(EntryState::Active, key) else { return };
        let Some(publisher) = &active.publisher else { return };
        let rights = self.topics.access(publisher);
        let decision = check_wildcards(&self.discovery.catalog.read(), &active, &*rights);
        let Err(objection) = decision else { return };
        self.remove(EntryState::Active, key);
        // It must not replace a change that waits.
        if self.get(EntryState::Waiting, key).is_none() {
            self.set_aside(active.proposal(), objection);
        }
    }

    /// Suspends or resumes the commands of an active entry. Its values are read either way. While it is suspended, a
    /// waiting or refused copy shows the reason.
    fn review_commands(&mut self, active: &CatalogEntry) {
        let key = active.key();
        let is_copy = |other: &Arc<CatalogEntry>| other.announcement == active.announcement;
        let mut reviewed = active.clone();
        match self.topics.grant(&mut reviewed) {
            Ok(()) if active.is_suspended() => {
                for state in [EntryState::Waiting, EntryState::Refused] {
                    if self.get(state, key).as_ref().is_some_and(is_copy) {
                        self.remove(state, key);
                    }
                }
            }
            Ok(()) => {}
            Err(objection) => {
                reviewed.grant = CommandGrant::Withheld;
                let needs_approval = matches!(objection, Objection::NeedsApproval(_));
                if needs_approval && self.get(EntryState::Refused, key).as_ref().is_some_and(is_copy) {
                    self.remove(EntryState::Refused, key);
                }
                // The copy must not replace a change that waits.
                if !needs_approval || self.get(EntryState::Waiting, key).is_none() {
                    self.set_aside(active.proposal(), objection);
                }
            }
        }
        if reviewed != *active {
            self.insert(EntryState::Active, reviewed);
        }
    }

    /// An approval does not replace rights. The publisher may have lost them, or the device's owner may have returned.
    pub(super) fn approve(&mut self, plan: &mut DevicePlan<'_>, waiting: &CatalogEntry) {
        let mut entry = waiting.proposal();
        if entry.publisher.is_some()
            && let Err(refusal @ Objection::Refusal(_)) = self.authorize(&entry)
        {
            self.remove(EntryState::Waiting, entry.key());
            return self.set_aside(entry, refusal);
        }
        self.topics.set_grant(&mut entry, CommandGrant::Approved);
        entry.approved_wildcards = entry.wildcard_topics().into_iter().map(str::to_owned).collect();
        self.accept(plan, entry, true);
    }

    /// Activates an authorized or approved entry, unless it exceeds a limit or needs approval for its device.
    fn accept(&mut self, plan: &mut DevicePlan<'_>, mut entry: CatalogEntry, is_approved: bool) {
        self.remove(EntryState::Waiting, entry.key());
        self.superseded.insert(entry.key().to_owned());
        if entry.announcement.is_removal() {
            return self.remove(EntryState::Active, entry.key());
        }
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
            return Err(Objection::Refusal(MEMORY_REFUSAL.to_owned()));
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
            self.set_aside(entry, Objection::Refusal(MEMORY_REFUSAL.to_owned()));
        } else {
            self.remove(EntryState::Refused, entry.key());
            self.discovery.catalog.write().count_unlisted(&entry);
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

    /// Call this once the planned devices exist.
    pub(super) async fn commit(mut self) -> Result<EditOutcome, ApiError> {
        for error in self.devices.commit().await? {
            self.report("discovery:device", &format!("an announced device cannot be updated: {error}"));
        }
        let mut statements = Vec::new();
        let mut activated = Vec::new();
        let mut by_device = BTreeMap::new();
        let mut grows_store = false;
        for ((state, key), original) in &self.originals {
            let current = self.get(*state, key);
            if *state == EntryState::Refused || current == *original {
                continue;
            }
            statements.push(self.discovery.catalog.read().save_statement(self.queue.rows(), *state, key));
            let active = self.get(EntryState::Active, key);
            if *state == EntryState::Waiting {
                let was_active = matches!(self.originals.get(&(EntryState::Active, key.clone())), Some(Some(_)));
                let has_lost_rights = active.map_or(was_active, |active| active.is_suspended());
                grows_store |= current.is_some() && !has_lost_rights;
                continue;
            }
            by_device.extend(active.and_then(|entry| Some((self.device_of(&entry)?, entry))));
            let keeps_values =
                original.as_ref().zip(current.as_ref()).is_some_and(|(old, new)| old.has_same_values(new));
            if !keeps_values {
                statements.extend(original.iter().flat_map(|original| self.forget_values(original)));
                grows_store |= current.is_some();
                activated.extend(current);
            }
        }
        statements.extend(by_device.iter().filter_map(|(device, entry)| self.save_claims(*device, entry)));
        // These come last, because a name may have moved from one entry to another.
        statements.extend(activated.iter().flat_map(|entry| self.describe_values(entry)));
        if grows_store {
            self.app.writer.commit_rows(statements).await?;
        } else if !statements.is_empty() {
            // A full store must not keep a loss of rights from taking effect.
            self.app.writer.commit_bookkeeping(statements).await?;
        }
        self.queue.withdrawn.hand_to_rules(self.app, &self.queue.tenant, self.withdrawn_commands());
        self.originals.clear();
        self.discovery.budget.set(self.queue.id, &self.queue.tenant, self.discovery.catalog.read().bytes());
        Ok(self.outcome(activated))
    }

    /// The commands that were announced before the edit, and that their devices no longer have.
    fn withdrawn_commands(&self) -> Vec<WithdrawnCommand> {
        let mut withdrawn = Vec::new();
        for key in &self.superseded {
            let Some(Some(entry)) = self.originals.get(&(EntryState::Active, key.clone())) else { continue };
            let Some((identity, device)) = entry.identity().zip(self.device_of(entry)) else { continue };
            let remaining = self.discovery.catalog.read().of_device(EntryState::Active, identity);
            let is_kept = |name: &str| remaining.iter().flat_map(|it| it.commands()).any(|(kept, _)| kept == name);
            for (name, command) in entry.commands().filter(|(name, _)| !is_kept(name)) {
                // The input no longer reads the state that would confirm the command, so it is repeated while it can be.
                let settable = Settable { name: name.to_owned(), has_timer: false, ..command.settable.clone() };
                let served = Arc::new(entry.served_device(command));
                withdrawn.push(WithdrawnCommand { device, served, settable, topic: Some(command.topic.clone()) });
            }
        }
        withdrawn
    }

    fn outcome(&mut self, activated: Vec<Arc<CatalogEntry>>) -> EditOutcome {
        let mut outcome = EditOutcome::default();
        for entry in &activated {
            outcome.has_rivals |= self.topics.has_weak_rival(entry);
            let requests = entry.announcement.requests.iter();
            let allowed = requests.filter(|request| self.topics.allows_optional(entry, &request.topic));
            outcome.requests.extend(allowed.map(|request| (request.topic.clone(), request.payload.clone())));
        }
        EditOutcome { activated, ..outcome }
    }

    /// Returns `None` if the claims to the entry's device have not changed. A removal leaves them as they are.
    fn save_claims(&self, device: u64, entry: &CatalogEntry) -> Option<Statement> {
        let mut claims = active_claims(&self.discovery.catalog.read(), entry.identity()?);
        let stored = self.topics.stored_claims(entry);
        if let Some(stored) = stored {
            claims.keep_approvals(stored);
        }
        claims.truncate();
        (stored != Some(&claims)).then(|| claims.save_statement(device))
    }

    fn device_of(&self, entry: &CatalogEntry) -> Option<u64> {
        self.app.inventory.find_external_id(&self.queue.tenant, SERIAL_TYPE, entry.external_id.as_ref()?)
    }

    fn forget_values(&self, entry: &CatalogEntry) -> Vec<Statement> {
        let Some(device) = self.device_of(entry) else { return Vec::new() };
        let catalog = self.discovery.catalog.read();
        let is_still_used = |name, rank: Rank| rank.is_some() && catalog.lowest_rank(entry, name).is_some();
        let unused = entry.entities().filter(|(name, entity)| !is_still_used(name, entity.rank));
        unused.map(|(name, _)| forget_statement(device, name)).collect()
    }

    fn describe_values(&self, entry: &CatalogEntry) -> Vec<Statement> {
        let Some(device) = self.device_of(entry) else { return Vec::new() };
        let catalog = self.discovery.catalog.read();
        let is_read = |name, rank: Rank| rank.is_none() || catalog.lowest_rank(entry, name) == Some(rank);
        let read = entry.entities().filter(|(name, entity)| is_read(name, entity.rank));
        read.map(|(name, entity)| describe(device, name, &entity.value)).collect()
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
        let counts = self.discovery.catalog.read().counts();
        *self.discovery.committed_counts.lock() = counts;
    }
}

/// Names that are unique among the device's active entries. An entity keeps its name, because rules refer to it.
/// One with a rank shares the name that it proposes, and takes it from no other.
pub(super) fn value_names(entry: &CatalogEntry, siblings: &[Arc<CatalogEntry>]) -> Result<Vec<String>, Objection> {
    let (replaced, others): (Vec<_>, Vec<_>) = siblings.iter().partition(|sibling| sibling.key() == entry.key());
    let count: usize = others.iter().map(|other| other.listed_count(EntryState::Active)).sum();
    if count + entry.listed_count(EntryState::Active) > MAX_DESCRIBED_VALUES {
        return Err(Objection::Refusal(format!("a device can have at most {MAX_DESCRIBED_VALUES} entities")));
    }
    let owns_name = |(_, entity): &(&str, &AnnouncedEntity)| entity.rank.is_none();
    let previous = replaced.iter().flat_map(|replaced| replaced.entities()).filter(owns_name);
    let kept: HashMap<_, _> = previous.map(|(name, entity)| (&entity.value.name, name)).collect();
    let owners = siblings.iter().flat_map(|sibling| sibling.entities()).filter(owns_name);
    let taken: HashSet<&str> = owners.map(|(name, _)| name).collect();
    let mut names: Vec<String> = Vec::new();
    for entity in &entry.announcement.entities {
        let earlier = || names.iter().map(String::as_str).zip(&entry.announcement.entities).filter(owns_name);
        let is_taken = |name: &str| taken.contains(name) || earlier().any(|(earlier, _)| earlier == name);
        let name = match kept.get(&entity.value.name) {
            _ if entity.rank.is_some() => entity.value.name.clone(),
            Some(name) => (*name).to_owned(),
            None => unique_name(&entity.value.name, is_taken),
        };
        names.push(name);
    }
    Ok(names)
}
