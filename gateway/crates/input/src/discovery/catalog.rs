//! The announcements that one input knows, with indexes by topic and device.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sqlx::SqlitePool;
use tidegate_core::devices::object_shares::is_within_share;
use tidegate_plugin::{Announcement, Binding};
use tidegate_store::{Statement, StoreError, Value};

use super::entry::{CatalogEntry, EntryState};
use crate::queue::rows::InputRows;

/// Refused entries get at most this fraction of the memory, because they are only a report.
const REFUSED_FRACTION: usize = 16;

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
struct KeyIndex(HashMap<Box<str>, BTreeSet<Arc<str>>>);

impl KeyIndex {
    fn add<'a>(&mut self, names: impl IntoIterator<Item = &'a str>, key: &Arc<str>) {
        for name in names {
            self.0.entry(name.into()).or_default().insert(key.clone());
        }
    }

    fn remove<'a>(&mut self, names: impl IntoIterator<Item = &'a str>, key: &str) {
        for name in names {
            let Some(keys) = self.0.get_mut(name) else { continue };
            keys.remove(key);
            if keys.is_empty() {
                self.0.remove(name);
            }
        }
    }
}

/// The entries in one state.
#[derive(Default)]
struct EntryTable {
    by_key: BTreeMap<Arc<str>, Arc<CatalogEntry>>,
    by_identity: KeyIndex,
    by_state_topic: KeyIndex,
    by_command_topic: KeyIndex,
    listed: usize,
    unusable: usize,
    bytes: usize,
}

impl EntryTable {
    fn find<'a>(&'a self, index: &'a KeyIndex, name: &str) -> impl Iterator<Item = &'a Arc<CatalogEntry>> + use<'a> {
        index.0.get(name).into_iter().flatten().map(|key| &self.by_key[key])
    }
}

/// The entries of one input.
#[derive(Default)]
pub(super) struct Catalog {
    /// By [`EntryState`].
    tables: [EntryTable; 3],
    bytes_by_user: HashMap<String, usize>,
}

impl Catalog {
    /// Skips unreadable rows, which the next announcement replaces.
    pub(super) async fn load(store: &SqlitePool, input: u64) -> Result<Self, StoreError> {
        let mut catalog = Self::default();
        let query = sqlx::query_as("SELECT is_waiting, body FROM announcement WHERE input = ?");
        let mut rows = query.bind(input.cast_signed()).fetch(store);
        while let Some(row) = rows.try_next().await? {
            let (is_waiting, body): (bool, String) = row;
            let Ok(entry) = serde_json::from_str(&body) else { continue };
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

    /// Whether the announcement only repeats the one entry of its key.
    pub(super) fn is_repetition(&self, announcement: &Announcement) -> bool {
        let [active, waiting, refused] = self.tables.each_ref().map(|table| table.by_key.get(&*announcement.key));
        active.is_some_and(|active| active.announcement == *announcement) && waiting.is_none() && refused.is_none()
    }

    /// Sorted by key.
    pub(super) fn entries(&self, state: EntryState) -> impl Iterator<Item = &Arc<CatalogEntry>> {
        self.table(state).by_key.values()
    }

    pub(super) fn of_device(&self, state: EntryState, identity: &str) -> Vec<Arc<CatalogEntry>> {
        let table = self.table(state);
        table.find(&table.by_identity, identity).cloned().collect()
    }

    /// One active entry of each device.
    pub(super) fn one_per_device(&self) -> Vec<Arc<CatalogEntry>> {
        let table = self.table(EntryState::Active);
        table.by_identity.0.values().filter_map(|keys| table.by_key.get(keys.first()?).cloned()).collect()
    }

    pub(super) fn has_state_topic(&self, topic: &str) -> bool {
        self.table(EntryState::Active).by_state_topic.0.contains_key(topic)
    }

    /// Whether the topic is read, but has the state of no entity.
    pub(super) fn is_only_for_whole_devices(&self, topic: &str) -> bool {
        let table = self.table(EntryState::Active);
        let entities = table.find(&table.by_state_topic, topic).flat_map(|entry| &entry.announcement.entities);
        self.has_state_topic(topic) && entities.flat_map(|entity| &entity.reads).all(|read| read.topic != topic)
    }

    pub(super) fn has_command_topic(&self, topic: &str) -> bool {
        self.table(EntryState::Active).by_command_topic.0.contains_key(topic)
    }

    /// A set, because all entities of a device usually name the same availability topic.
    pub(super) fn bindings(&self, topic: &str) -> BTreeSet<Binding> {
        let table = self.table(EntryState::Active);
        table.find(&table.by_state_topic, topic).flat_map(|entry| entry.bindings(topic)).collect()
    }

    /// Returns the entry that it replaces.
    pub(super) fn insert(&mut self, state: EntryState, entry: Arc<CatalogEntry>) -> Option<Arc<CatalogEntry>> {
        let replaced = self.remove(state, entry.key());
        let table = &mut self.tables[state as usize];
        let key = Arc::from(entry.key());
        table.by_identity.add(entry.identity(), &key);
        table.by_state_topic.add(entry.state_topics(), &key);
        table.by_command_topic.add(entry.command_topics(), &key);
        table.listed += entry.listed_count(state);
        table.unusable += entry.announcement.unusable.len();
        let bytes = entry.memory_bytes();
        table.bytes += bytes;
        *self.bytes_by_user.entry(entry.user().to_owned()).or_default() += bytes;
        table.by_key.insert(key, entry);
        replaced
    }

    pub(super) fn remove(&mut self, state: EntryState, key: &str) -> Option<Arc<CatalogEntry>> {
        let table = &mut self.tables[state as usize];
        let entry = table.by_key.remove(key)?;
        table.by_identity.remove(entry.identity(), key);
        table.by_state_topic.remove(entry.state_topics(), key);
        table.by_command_topic.remove(entry.command_topics(), key);
        table.listed -= entry.listed_count(state);
        table.unusable -= entry.announcement.unusable.len();
        let bytes = entry.memory_bytes();
        table.bytes -= bytes;
        *self.bytes_by_user.entry(entry.user().to_owned()).or_default() -= bytes;
        Some(entry)
    }

    pub(super) fn bytes(&self) -> usize {
        self.tables.iter().map(|table| table.bytes).sum()
    }

    /// Whether the entry fits into `max_bytes` and into its user's share of them. One that does not grow always fits.
    pub(super) fn has_capacity_for(&self, state: EntryState, entry: &CatalogEntry, max_bytes: usize) -> bool {
        let replaced_bytes = self.get(state, entry.key()).map_or(0, |replaced| replaced.memory_bytes());
        let growth = entry.memory_bytes().saturating_sub(replaced_bytes);
        if growth == 0 {
            return true;
        }
        if state == EntryState::Refused && self.table(state).bytes + growth > max_bytes / REFUSED_FRACTION {
            return false;
        }
        let of_user = self.bytes_by_user.get(entry.user()).copied().unwrap_or_default();
        is_within_share(of_user, self.bytes() + growth, max_bytes)
    }

    pub(super) fn counts(&self) -> DiscoveryCounts {
        let [active, waiting, refused] = &self.tables;
        DiscoveryCounts {
            devices: active.by_identity.0.len(),
            active: active.listed,
            waiting: waiting.listed,
            refused: refused.listed,
            unusable: active.unusable,
        }
    }
}
