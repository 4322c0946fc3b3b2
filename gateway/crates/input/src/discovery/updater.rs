//! What an input's worker does for discovery: it follows announcements, retained messages, rights, approvals and
//! deletions.

use std::sync::Arc;

use tidegate_core::error::ApiError;
use tidegate_engine::plugin_state::StateTable;

use super::availability::forget_removed_devices;
use super::command_topics::Candidate;
use super::devices::has_device;
use super::edit::CatalogEdit;
use super::entry::{Announcer, CatalogEntry, CommandGrant, EntryState};
use super::requests::request_states;
use super::retained::{self, PAGE_SIZE, RetainedScan};
use super::sessions::DecodedMessage;
use super::shared::Discovery;
use crate::spec::ActiveInput;
use crate::worker::commit::BatchCommitter;
use crate::worker::descriptions::StoredDescriptions;
use crate::worker::devices::{CreatedDevices, DevicePlan};

/// Changes the catalog of one input.
pub(crate) struct CatalogUpdater {
    input: Arc<BatchCommitter>,
    discovery: Arc<Discovery>,
    scan: RetainedScan,
    /// The revision of the inventory at which deleted devices were last looked for.
    checked_revision: Option<u64>,
    described: StoredDescriptions,
}

impl CatalogUpdater {
    /// Returns `None` for an input without discovery.
    pub(crate) fn new(input: &Arc<BatchCommitter>) -> Option<Self> {
        Some(Self {
            discovery: input.queue.discovery.clone()?,
            input: input.clone(),
            scan: RetainedScan::default(),
            checked_revision: None,
            described: StoredDescriptions::default(),
        })
    }

    /// Removes the entries of deleted devices. Their states would otherwise create them again, without names or units.
    pub(crate) async fn forget_deleted_devices(&mut self) -> Result<(), ApiError> {
        let app = &self.input.context.app;
        let revision = Some(app.inventory.revision());
        if revision == self.checked_revision {
            return Ok(());
        }
        let mut orphans = self.discovery.catalog.read().one_per_device();
        orphans.retain(|entry| !has_device(app, &self.input.queue.tenant, self.discovery.format, entry));
        let mut edit = CatalogEdit::new(&self.input, &self.discovery);
        for identity in orphans.iter().filter_map(|entry| entry.identity()) {
            let entries = self.discovery.catalog.read().of_device(EntryState::Active, identity);
            entries.iter().for_each(|entry| edit.remove(EntryState::Active, entry.key()));
        }
        edit.commit().await?;
        self.checked_revision = revision;
        Ok(())
    }

    /// Whether the announcements of these messages may change the catalog.
    pub(crate) fn has_changes(&self, decoded: &[DecodedMessage]) -> bool {
        let catalog = self.discovery.catalog.read();
        decoded.iter().any(|(message, outcome)| {
            let user = message.user.as_deref();
            outcome.announcements.iter().any(|announcement| !catalog.is_repetition(announcement, user))
        })
    }

    /// Commits the announcements of decoded messages.
    pub(crate) async fn apply(
        &mut self,
        active: &ActiveInput,
        created: &mut CreatedDevices,
        decoded: &[DecodedMessage],
    ) -> Result<(), ApiError> {
        self.forget_deleted_devices().await?;
        if !self.has_changes(decoded) {
            return Ok(());
        }
        let remote_broker = active.spec.source.remote_broker().map(|url| Announcer::remote_broker(url.to_string()));
        let mut candidates = Vec::new();
        for (message, outcome) in decoded {
            for announcement in &outcome.announcements {
                let publisher = Announcer::of(message).or_else(|| remote_broker.clone());
                candidates.push(Candidate { announcement, publisher, grant: CommandGrant::Withheld });
            }
        }
        let announce_all = |edit: &mut CatalogEdit<'_>, plan: &mut DevicePlan<'_>| {
            candidates.iter().for_each(|candidate| edit.announce(plan, candidate));
        };
        self.edit(active, created, &candidates, announce_all).await.map(drop)
    }

    /// Checks the rights of the next page of entries again.
    async fn review(&mut self, active: &ActiveInput, created: &mut CreatedDevices) -> Result<(), ApiError> {
        self.forget_deleted_devices().await?;
        let keys: Vec<_> = std::iter::from_fn(|| self.scan.unreviewed_entries.pop_first()).take(PAGE_SIZE).collect();
        let mut entries = Vec::new();
        for state in [EntryState::Active, EntryState::Waiting] {
            let catalog = self.discovery.catalog.read();
            entries.extend(keys.iter().filter_map(|key| catalog.get(state, key).cloned()));
        }
        let candidates: Vec<_> = entries.iter().map(|entry| Candidate::of(entry)).collect();
        let review_all = |edit: &mut CatalogEdit<'_>, plan: &mut DevicePlan<'_>| {
            keys.iter().for_each(|key| edit.review(plan, key));
        };
        let activated = self.edit(active, created, &candidates, review_all).await?;
        self.discovery.request_announcements(&activated);
        Ok(())
    }

    /// Approves all waiting entries, and returns the number of their entities.
    pub(crate) async fn approve(
        &mut self,
        active: &ActiveInput,
        created: &mut CreatedDevices,
        states: &mut StateTable,
    ) -> Result<usize, ApiError> {
        // An approval that directly follows the input's creation is meant for all retained announcements.
        while self.read_retained(active, created, states).await? {}
        self.forget_deleted_devices().await?;
        let count = self.discovery.counts().waiting;
        for page in self.discovery.entries(EntryState::Waiting).chunks(PAGE_SIZE) {
            let candidates: Vec<_> = page.iter().map(|entry| Candidate::of(entry)).collect();
            let accept_all = |edit: &mut CatalogEdit<'_>, plan: &mut DevicePlan<'_>| {
                page.iter().for_each(|entry| edit.approve(plan, entry));
            };
            let activated = self.edit(active, created, &candidates, accept_all).await?;
            self.discovery.request_announcements(&activated);
        }
        Ok(count)
    }

    /// Returns the active entries that are new or have changed.
    async fn edit(
        &mut self,
        active: &ActiveInput,
        created: &mut CreatedDevices,
        candidates: &[Candidate<'_>],
        change: impl FnOnce(&mut CatalogEdit<'_>, &mut DevicePlan<'_>),
    ) -> Result<Vec<Arc<CatalogEntry>>, ApiError> {
        let BatchCommitter { context, queue, caller, .. } = &*self.input;
        let mut edit = CatalogEdit::new(&self.input, &self.discovery);
        edit.prepare(candidates).await?;
        let mut plan = DevicePlan::new(&context.app, &queue.tenant, &active.spec, created);
        change(&mut edit, &mut plan);
        if plan.new_count() > 0 {
            let (_, creators) = plan.create(caller, queue.rows()).await?;
            created.add(&creators);
            queue.update_statistics(|statistics| statistics.created_devices = created.total());
        }
        let outcome = edit.commit().await?;
        for entry in &outcome.activated {
            self.scan.unread_entries.insert(entry.key().to_owned());
            self.scan.unreviewed_entries.extend(waiting_rivals(&self.discovery, entry));
        }
        if outcome.has_rivals {
            context.app.broker.notify_inputs(&queue.tenant);
        }
        if self.discovery.sessions.is_none() {
            request_states(&context.app, &queue.tenant, &active.spec, outcome.requests);
        }
        Ok(outcome.activated)
    }

    /// Call this once the announcements and devices of a batch are committed.
    pub(crate) async fn finish_batch(&mut self, decoded: &[DecodedMessage]) -> Result<(), ApiError> {
        decoded.iter().for_each(|(message, _)| self.discovery.mark_decoded(message));
        if let Some(sessions) = &self.discovery.sessions {
            sessions.record(decoded);
        }
        Ok(self.described.update(&self.input, decoded).await?)
    }

    /// Reviews the next page of entries, or reads the next page of retained messages. Returns `false` if there is none.
    pub(crate) async fn read_retained(
        &mut self,
        active: &ActiveInput,
        created: &mut CreatedDevices,
        states: &mut StateTable,
    ) -> Result<bool, ApiError> {
        if self.scan.is_done() && self.discovery.take_scan_request() {
            self.scan = RetainedScan::of_everything(&self.discovery, &active.decoder);
            forget_removed_devices(&self.discovery.catalog.read(), states);
        }
        if self.scan.is_done() {
            return Ok(false);
        }
        if !self.scan.unreviewed_entries.is_empty() {
            self.review(active, created).await.inspect_err(|_| self.discovery.request_scan())?;
            return Ok(true);
        }
        let page = self.scan.next_page(&self.input, &self.discovery);
        let stored = async {
            let decoded = retained::decode(&self.input, &active.decoder, &page).await?;
            self.apply(active, created, &decoded).await?;
            self.described.update(&self.input, &decoded).await?;
            retained::store_values(&self.input, states, &decoded).await
        };
        // The next scan repeats a page that has failed.
        stored.await.inspect_err(|_| self.discovery.request_scan())?;
        Ok(true)
    }
}

/// The keys of the entries with which other users wait for the device of an entry that has become active.
fn waiting_rivals(discovery: &Discovery, entry: &CatalogEntry) -> Vec<String> {
    let Some(identity) = entry.identity() else { return Vec::new() };
    let mut waiting = discovery.catalog.read().of_device(EntryState::Waiting, identity);
    waiting.retain(|other| other.publisher.is_some() && other.user() != entry.user());
    waiting.iter().map(|other| other.key().to_owned()).collect()
}
