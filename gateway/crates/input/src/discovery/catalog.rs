//! The announcements that one input knows, with indexes by topic and device.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::BuildHasher as _;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sqlx::SqlitePool;
use tidegate_core::devices::object_shares::is_within_share;
use tidegate_plugin::{Announcement, Binding};
use tidegate_server::mqtt::topics::{TopicTree, estimated_bytes, filters_overlap};
use tidegate_store::{Statement, StoreError, Value};

use super::budget::CatalogBytes;
use super::entry::{CatalogEntry, EntryState, Rank, has_wildcard};
use crate::queue::rows::InputRows;

/// The memory of a name in an index, beyond its characters: a slot of the map, and the first node of its set.
const INDEXED_NAME_BYTES: usize = 300;
/// How many refused announcements are still counted once the list has no space for them.
const MAX_UNLISTED: usize = 4_096;

/// The number of discovered devices, and of entities in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DiscoveryCounts {
    /// Devices that were discovered.
    pub devices: usize,
    /// Entities that are in use.
    pub active: usize,
    /// Entities that need an administrator's approval.
    pub waiting: usize,
    /// Entities whose announcement was not accepted.
    pub refused: usize,
    /// Entities that the decoder cannot use.
    pub unusable: usize,
}

/// The keys of the entries that have a topic or device.
#[derive(Default)]
struct KeyIndex {
    keys: HashMap<Box<str>, BTreeSet<Arc<str>>>,
    bytes: usize,
}

impl KeyIndex {
    fn add<'a>(&mut self, names: impl IntoIterator<Item = &'a str>, key: &Arc<str>) {
        for name in names {
            let keys = self.keys.entry(name.into()).or_default();
            if keys.is_empty() {
                self.bytes += INDEXED_NAME_BYTES + name.len();
            }
            keys.insert(key.clone());
        }
    }

    fn remove<'a>(&mut self, names: impl IntoIterator<Item = &'a str>, key: &str) {
        for name in names {
            let Some(keys) = self.keys.get_mut(name) else { continue };
            keys.remove(key);
            if keys.is_empty() {
                self.keys.remove(name);
                self.bytes -= INDEXED_NAME_BYTES + name.len();
            }
        }
    }
}

/// The keys of the entries that read a topic. A lookup costs as much as the topic has levels, however many there are.
#[derive(Default)]
struct StateTopicIndex {
    /// By the topic as it is announced, with or without wildcards.
    announced: KeyIndex,
    /// Those with wildcards. A tree takes several times the memory, so the others are not in it.
    filters: TopicTree<Box<str>>,
    filter_bytes: usize,
}

impl StateTopicIndex {
    fn add(&mut self, entry: &CatalogEntry, key: &Arc<str>) {
        self.announced.add(entry.state_topics(), key);
        for filter in entry.state_topics().filter(|topic| has_wildcard(topic)) {
            if self.filters.entry(filter).replace(filter.into()).is_none() {
                self.filter_bytes += estimated_bytes(filter);
            }
        }
    }

    fn remove(&mut self, entry: &CatalogEntry) {
        self.announced.remove(entry.state_topics(), entry.key());
        let is_unused = |topic: &&str| has_wildcard(topic) && !self.announced.keys.contains_key(*topic);
        for filter in entry.state_topics().filter(is_unused) {
            self.filters.update(filter, |slot| {
                if slot.take().is_some() {
                    self.filter_bytes -= estimated_bytes(filter);
                }
            });
        }
    }

    /// Visits the keys of each announced topic that matches.
    fn for_each_match<'a>(&'a self, topic: &str, mut visit: impl FnMut(&'a BTreeSet<Arc<str>>)) {
        if let Some(keys) = self.announced.keys.get(topic) {
            visit(keys);
        }
        self.filters.for_each_match(topic, &mut |filter| visit(&self.announced.keys[filter]));
    }

    fn bytes(&self) -> usize {
        self.announced.bytes + self.filter_bytes
    }
}

/// The memory of an entry that shares no topic and no device with another.
fn max_bytes_of(state: EntryState, entry: &CatalogEntry) -> usize {
    let mut names: BTreeSet<_> = entry.identity().or(entry.announcement.unusable_of.as_deref()).into_iter().collect();
    let mut filters = BTreeSet::new();
    if state == EntryState::Active {
        names.extend(entry.state_topics().chain(entry.granted_topics()));
        filters.extend(entry.state_topics().filter(|topic| has_wildcard(topic)));
    }
    let filter_bytes: usize = filters.into_iter().map(estimated_bytes).sum();
    entry.memory_bytes() + filter_bytes + names.iter().map(|name| INDEXED_NAME_BYTES + name.len()).sum::<usize>()
}

/// The entries in one state.
#[derive(Default)]
struct EntryTable {
    by_key: BTreeMap<Arc<str>, Arc<CatalogEntry>>,
    by_identity: KeyIndex,
    /// The entries without a device, by the id of the one that their unusable entities belong to.
    by_unusable_of: KeyIndex,
    /// Only active entries are indexed by topic.
    by_state_topic: StateTopicIndex,
    by_command_topic: KeyIndex,
    listed: usize,
    unusable: usize,
    entry_bytes: usize,
    /// Without the indexes. A user without entries is absent.
    bytes_by_user: HashMap<String, usize>,
}

impl EntryTable {
    fn find<'a>(&'a self, index: &'a KeyIndex, name: &str) -> impl Iterator<Item = &'a Arc<CatalogEntry>> + use<'a> {
        index.keys.get(name).into_iter().flatten().map(|key| &self.by_key[key])
    }

    fn bytes(&self) -> usize {
        let device_bytes = self.by_identity.bytes + self.by_unusable_of.bytes;
        self.entry_bytes + device_bytes + self.by_state_topic.bytes() + self.by_command_topic.bytes
    }

    fn bytes_of_user(&self, user: &str) -> usize {
        self.bytes_by_user.get(user).copied().unwrap_or_default()
    }
}

/// The entries of one input.
#[derive(Default)]
pub(super) struct Catalog {
    /// By [`EntryState`].
    tables: [EntryTable; 3],
    /// The number of entities in each refused announcement that is not in its table, by the hash of its key.
    unlisted: HashMap<u64, usize>,
}

impl Catalog {
    /// Skips unreadable rows, which the next announcement replaces. `upgrade` gets each active entry.
    pub(super) async fn load(
        store: &SqlitePool,
        input: u64,
        upgrade: impl Fn(&mut CatalogEntry),
    ) -> Result<Self, StoreError> {
        let mut catalog = Self::default();
        let query = sqlx::query_as("SELECT is_waiting, body FROM announcement WHERE input = ?");
        let mut rows = query.bind(input.cast_signed()).fetch(store);
        while let Some(row) = rows.try_next().await? {
            let (is_waiting, body): (bool, String) = row;
            let Ok(parsed) = serde_json::from_str(&body) else { continue };
            // Parsing leaves spare capacity in each list, and a copy has none.
            let mut entry = CatalogEntry::clone(&parsed);
            if !is_waiting {
                upgrade(&mut entry);
            }
            catalog.insert(if is_waiting { EntryState::Waiting } else { EntryState::Active }, Arc::new(entry));
        }
        Ok(catalog)
    }

    /// The statement that makes a row match memory.
    pub(super) fn save_statement(&self, rows: InputRows, state: EntryState, key: &str) -> Statement {
        let body = self.get(state, key).map(|entry| Value::Text(entry.to_row()));
        let sql = if body.is_some() {
            "INSERT OR REPLACE INTO announcement(input, is_waiting, key, body)
             SELECT ?1, ?2, ?3, ?4 FROM input WHERE id = ?1"
        } else {
            "DELETE FROM announcement WHERE input = ? AND is_waiting = ? AND key = ?"
        };
        let mut statement = rows.statement(sql, [u64::from(state == EntryState::Waiting)]);
        statement.values.push(Value::Text(key.to_owned()));
        statement.values.extend(body);
        statement
    }

    fn table(&self, state: EntryState) -> &EntryTable {
        &self.tables[state as usize]
    }

    pub(super) fn get(&self, state: EntryState, key: &str) -> Option<&Arc<CatalogEntry>> {
        self.table(state).by_key.get(key)
    }

    /// Whether the announcement only repeats the one entry of its key. `user` has published it.
    pub(super) fn is_repetition(&self, announcement: &Announcement, user: Option<&str>) -> bool {
        let [active, waiting, refused] = self.tables.each_ref().map(|table| table.by_key.get(&*announcement.key));
        let Some(active) = active.filter(|active| active.announcement == *announcement) else { return false };
        let has_new_login = active.publisher.is_some() && user.is_some_and(|user| user != active.user());
        let is_refused = refused.is_some() || self.unlisted.contains_key(&self.hash(&announcement.key));
        !has_new_login && !active.is_suspended() && waiting.is_none() && !is_refused
    }

    fn hash(&self, key: &str) -> u64 {
        self.unlisted.hasher().hash_one(key)
    }

    /// Counts a refused entry for which the list has no space, until its key is removed from the refused ones.
    pub(super) fn count_unlisted(&mut self, entry: &CatalogEntry) {
        if self.unlisted.len() < MAX_UNLISTED {
            self.unlisted.insert(self.hash(entry.key()), entry.listed_count(EntryState::Refused));
        }
    }

    /// Whether an active or waiting entry has another publisher than this user.
    pub(super) fn has_other_publisher(&self, user: &str) -> bool {
        let [active, waiting, _] = &self.tables;
        active.bytes_by_user.keys().chain(waiting.bytes_by_user.keys()).any(|other| other != user)
    }

    /// The active entries that may send commands to this topic.
    pub(super) fn with_command_topic(&self, topic: &str) -> impl Iterator<Item = &Arc<CatalogEntry>> + use<'_> {
        let table = self.table(EntryState::Active);
        table.find(&table.by_command_topic, topic)
    }

    /// Sorted by key.
    pub(super) fn entries(&self, state: EntryState) -> impl Iterator<Item = &Arc<CatalogEntry>> {
        self.table(state).by_key.values()
    }

    pub(super) fn of_device(&self, state: EntryState, identity: &str) -> Vec<Arc<CatalogEntry>> {
        let table = self.table(state);
        table.find(&table.by_identity, identity).cloned().collect()
    }

    /// The active entries that have nothing but unusable entities of this device.
    pub(super) fn unusable_of_device(&self, identity: &str) -> impl Iterator<Item = &Arc<CatalogEntry>> + use<'_> {
        let table = self.table(EntryState::Active);
        table.find(&table.by_unusable_of, identity)
    }

    /// The lowest rank among the active entities that have this name on the entry's device. No rank is the lowest.
    pub(super) fn lowest_rank(&self, entry: &CatalogEntry, name: &str) -> Option<Rank> {
        let table = self.table(EntryState::Active);
        let entities = table.find(&table.by_identity, entry.identity()?).flat_map(|sibling| sibling.entities());
        entities.filter(|(other, _)| *other == name).map(|(_, entity)| entity.rank).min()
    }

    /// One active entry of each device.
    pub(super) fn one_per_device(&self) -> Vec<Arc<CatalogEntry>> {
        let table = self.table(EntryState::Active);
        table.by_identity.keys.values().filter_map(|keys| table.by_key.get(keys.first()?).cloned()).collect()
    }

    pub(super) fn has_state_topic(&self, topic: &str) -> bool {
        let mut is_read = false;
        self.table(EntryState::Active).by_state_topic.for_each_match(topic, |_| is_read = true);
        is_read
    }

    /// The active entries that read the topic. An entry comes once for each of its topics that matches.
    pub(super) fn with_state_topic(&self, topic: &str) -> impl Iterator<Item = &Arc<CatalogEntry>> + use<'_> {
        let table = self.table(EntryState::Active);
        let mut matches = Vec::new();
        table.by_state_topic.for_each_match(topic, |keys| matches.push(keys));
        matches.into_iter().flatten().map(|key| &table.by_key[key])
    }

    /// Whether the topic is read, but has the state of no entity.
    pub(super) fn is_only_for_availability(&self, topic: &str) -> bool {
        let entities = self.with_state_topic(topic).flat_map(|entry| &entry.announcement.entities);
        let mut reads = entities.flat_map(|entity| &entity.reads);
        self.has_state_topic(topic) && !reads.any(|read| filters_overlap(&read.topic, topic))
    }

    pub(super) fn has_command_topic(&self, topic: &str) -> bool {
        self.table(EntryState::Active).by_command_topic.keys.contains_key(topic)
    }

    /// A set, because all entities of a device usually name the same availability topic.
    pub(super) fn bindings(&self, topic: &str) -> BTreeSet<Binding> {
        let mut bindings = BTreeSet::new();
        // A remote control can have dozens of triggers with one name.
        let mut lowest_ranks = HashMap::new();
        for entry in self.with_state_topic(topic) {
            let is_read = |name, rank: Rank| {
                let lowest = || self.lowest_rank(entry, name);
                rank.is_none() || *lowest_ranks.entry((entry.identity(), name)).or_insert_with(lowest) == Some(rank)
            };
            bindings.extend(entry.bindings(topic, is_read));
        }
        bindings
    }

    /// A binding without data for each device that is asked for its announcement on this topic.
    pub(super) fn request_bindings(&self, topic: &str) -> BTreeSet<Binding> {
        let entries = self.entries(EntryState::Active).filter(|entry| entry.request_topics().any(|own| own == topic));
        let devices = entries.filter_map(|entry| entry.external_id.clone());
        devices.map(|device| Binding { device, name: String::new(), data: Arc::default() }).collect()
    }

    /// Returns the entry that it replaces.
    pub(super) fn insert(&mut self, state: EntryState, entry: Arc<CatalogEntry>) -> Option<Arc<CatalogEntry>> {
        let replaced = self.remove(state, entry.key());
        let table = &mut self.tables[state as usize];
        let key = Arc::from(entry.key());
        table.by_identity.add(entry.identity(), &key);
        table.by_unusable_of.add(entry.announcement.unusable_of.as_deref(), &key);
        if state == EntryState::Active {
            table.by_state_topic.add(&entry, &key);
            table.by_command_topic.add(entry.granted_topics(), &key);
        }
        table.listed += entry.listed_count(state);
        table.unusable += entry.announcement.unusable.len();
        let bytes = entry.memory_bytes();
        table.entry_bytes += bytes;
        *table.bytes_by_user.entry(entry.user().to_owned()).or_default() += bytes;
        table.by_key.insert(key, entry);
        replaced
    }

    pub(super) fn remove(&mut self, state: EntryState, key: &str) -> Option<Arc<CatalogEntry>> {
        if state == EntryState::Refused {
            self.unlisted.remove(&self.hash(key));
        }
        let table = &mut self.tables[state as usize];
        let entry = table.by_key.remove(key)?;
        table.by_identity.remove(entry.identity(), key);
        table.by_unusable_of.remove(entry.announcement.unusable_of.as_deref(), key);
        table.by_state_topic.remove(&entry);
        table.by_command_topic.remove(entry.granted_topics(), key);
        table.listed -= entry.listed_count(state);
        table.unusable -= entry.announcement.unusable.len();
        let bytes = entry.memory_bytes();
        table.entry_bytes -= bytes;
        match table.bytes_by_user.get_mut(entry.user()) {
            Some(of_user) if *of_user > bytes => *of_user -= bytes,
            _ => {
                table.bytes_by_user.remove(entry.user());
            }
        }
        Some(entry)
    }

    pub(super) fn bytes(&self) -> CatalogBytes {
        let [active, waiting, refused] = &self.tables;
        CatalogBytes { stored: active.bytes() + waiting.bytes(), refused: refused.bytes() }
    }

    /// Whether the entry fits into `max_bytes` and into its user's share of them. One that does not grow always fits.
    pub(super) fn has_capacity_for(&self, state: EntryState, entry: &CatalogEntry, max_bytes: CatalogBytes) -> bool {
        let replaced_bytes = self.get(state, entry.key()).map_or(0, |replaced| max_bytes_of(state, replaced));
        let growth = max_bytes_of(state, entry).saturating_sub(replaced_bytes);
        if growth == 0 {
            return true;
        }
        let [of_active, of_waiting, of_refused] = self.tables.each_ref().map(|table| table.bytes_of_user(entry.user()));
        let used = self.bytes();
        if state == EntryState::Refused {
            return is_within_share(of_refused, used.refused + growth, max_bytes.refused);
        }
        is_within_share(of_active + of_waiting, used.stored + growth, max_bytes.stored)
    }

    pub(super) fn counts(&self) -> DiscoveryCounts {
        let [active, waiting, refused] = &self.tables;
        DiscoveryCounts {
            devices: active.by_identity.keys.len(),
            active: active.listed,
            waiting: waiting.listed,
            refused: refused.listed + self.unlisted.values().sum::<usize>(),
            unusable: active.unusable,
        }
    }
}
