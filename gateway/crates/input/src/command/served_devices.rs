//! Which devices each input can send commands to, and what its decoder has declared about them.
//!
//! Only inputs with commands have entries. An entry changes in memory when a message is decoded, so that a rule can
//! answer a device's first message. Its row is written with the input's next batch, and only if it has changed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sqlx::SqlitePool;
use tidegate_base::message::Tenant;
use tidegate_core::devices::pair::DevicePair;
use tidegate_plugin::Settable;
use tidegate_store::{Statement, StoreError, Value};

use crate::queue::rows::InputRows;

/// The limits on the memory of the entries. A tenant's is enough for 30,000 devices with the decoder's defaults.
pub(crate) const MAX_TENANT_BYTES: usize = 12 << 20;
const MAX_TOTAL_BYTES: usize = 3 * MAX_TENANT_BYTES;
/// The memory of an entry, without its texts and values.
const ENTRY_BYTES: usize = 256;

/// A device as one input knows it. Its serialized form is stored, so the names must never change.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ServedDevice {
    pub(crate) external_id: String,
    pub(crate) external_id_type: String,
    /// `None` stands for the decoder's defaults.
    pub(crate) values: Option<Vec<Settable>>,
    pub(crate) context: Option<String>,
    /// Whether the decoder has changed since it declared `values`. They apply until the device's next message.
    pub(crate) is_outdated: bool,
    /// The names in [`Settable::requires`] that the device is known to have.
    pub(crate) has_values: Vec<String>,
}

impl ServedDevice {
    fn to_row(&self) -> String {
        serde_json::to_string(self).expect("invariant: the entry has only string keys")
    }

    fn memory_bytes(&self) -> usize {
        ENTRY_BYTES + self.to_row().len() + self.values.as_deref().map_or(0, size_of_val)
    }
}

struct InputDevices {
    tenant: Tenant,
    name: Arc<str>,
    /// Each with the memory that it was charged.
    by_id: HashMap<u64, (Arc<ServedDevice>, usize)>,
    bytes: usize,
    unsaved: BTreeSet<u64>,
    /// The revision of the inventory at which deleted devices were last removed.
    pruned_at: Option<u64>,
}

impl InputDevices {
    fn insert(&mut self, id: u64, device: ServedDevice, bytes: usize) {
        self.bytes += bytes;
        if let Some((_, replaced_bytes)) = self.by_id.insert(id, (Arc::new(device), bytes)) {
            self.bytes -= replaced_bytes;
        }
    }
}

/// The id, tenant and name of an input.
pub(crate) type InputIdentity<'a> = (u64, &'a Tenant, &'a Arc<str>);

/// The entries of all inputs, by the id of the input.
#[derive(Default)]
pub(crate) struct ServedDevices(Mutex<BTreeMap<u64, InputDevices>>);

impl ServedDevices {
    /// Skips unreadable rows, which the next message of their device replaces.
    pub(crate) async fn load(store: &SqlitePool) -> Result<Self, StoreError> {
        let mut inputs = BTreeMap::new();
        let sql = "SELECT input, tenant, name, device, input_device.body FROM input_device JOIN input ON id = input";
        let mut rows = sqlx::query_as(sql).fetch(store);
        while let Some(row) = rows.try_next().await? {
            let (input, tenant, name, id, body): (u64, String, String, u64, String) = row;
            let Ok(device) = serde_json::from_str::<ServedDevice>(&body) else { continue };
            let bytes = device.memory_bytes();
            entry(&mut inputs, (input, &tenant.as_str().into(), &name.into())).insert(id, device, bytes);
        }
        Ok(Self(Mutex::new(inputs)))
    }

    pub(crate) fn get(&self, input: u64, id: u64) -> Option<Arc<ServedDevice>> {
        self.0.lock().get(&input)?.by_id.get(&id).map(|(device, _)| device.clone())
    }

    /// The names of the inputs that serve a device, oldest first.
    pub(crate) fn inputs_of(&self, id: u64) -> Vec<Arc<str>> {
        let inputs = self.0.lock();
        inputs.values().filter(|devices| devices.by_id.contains_key(&id)).map(|devices| devices.name.clone()).collect()
    }

    /// Adds or replaces an entry. Returns `false` if that would exceed a limit.
    pub(crate) fn put(&self, input: InputIdentity<'_>, id: u64, device: ServedDevice) -> bool {
        let bytes = device.memory_bytes();
        let mut inputs = self.0.lock();
        let total: usize = inputs.values().map(|devices| devices.bytes).sum();
        let of_tenant: usize = inputs.values().filter(|other| other.tenant == *input.1).map(|other| other.bytes).sum();
        let free = MAX_TOTAL_BYTES.saturating_sub(total).min(MAX_TENANT_BYTES.saturating_sub(of_tenant));
        let devices = entry(&mut inputs, input);
        let replaced_bytes = devices.by_id.get(&id).map_or(0, |(_, bytes)| *bytes);
        if bytes > free + replaced_bytes {
            return false;
        }
        devices.insert(id, device, bytes);
        devices.unsaved.insert(id);
        true
    }

    /// Adds a name to [`ServedDevice::has_values`].
    pub(crate) fn record_value(&self, input: u64, id: u64, name: &str) {
        let mut inputs = self.0.lock();
        let Some(devices) = inputs.get_mut(&input) else { return };
        let Some((device, bytes)) = devices.by_id.get_mut(&id) else { return };
        if device.has_values.iter().all(|known| known != name) {
            Arc::make_mut(device).has_values.push(name.to_owned());
            *bytes += name.len();
            devices.bytes += name.len();
            devices.unsaved.insert(id);
        }
    }

    /// Gives each of two devices the entries of the other.
    pub(crate) fn exchange(&self, pair: DevicePair) {
        for devices in self.0.lock().values_mut() {
            pair.swap_entries(&mut devices.by_id);
            // A batch that was under way may have written the row under the other id.
            devices.unsaved.extend(pair.both());
        }
    }

    /// Frees the entries of deleted devices, unless the inventory still has the same revision.
    pub(crate) fn prune(&self, revision: u64, exists: impl Fn(&Tenant, u64) -> bool) {
        for devices in self.0.lock().values_mut().filter(|devices| devices.pruned_at != Some(revision)) {
            devices.by_id.retain(|id, _| exists(&devices.tenant, *id));
            devices.bytes = devices.by_id.values().map(|(_, bytes)| bytes).sum();
            devices.pruned_at = Some(revision);
        }
    }

    /// Adds the statements that write an input's changed entries, and returns their devices. If the commit fails, pass
    /// those to [`ServedDevices::restore_unsaved`].
    pub(crate) fn take_unsaved(&self, input: u64, statements: &mut Vec<Statement>) -> BTreeSet<u64> {
        let mut inputs = self.0.lock();
        let Some(devices) = inputs.get_mut(&input) else { return BTreeSet::new() };
        let sql = "INSERT OR REPLACE INTO input_device(input, device, body)
                   SELECT ?1, ?2, ?3 FROM input, managed_object WHERE input.id = ?1 AND managed_object.id = ?2";
        for (id, (device, _)) in devices.unsaved.iter().filter_map(|id| devices.by_id.get_key_value(id)) {
            statements.push_mut(InputRows(input).statement(sql, [*id])).values.push(Value::Text(device.to_row()));
        }
        std::mem::take(&mut devices.unsaved)
    }

    pub(crate) fn restore_unsaved(&self, input: u64, ids: BTreeSet<u64>) {
        if let Some(devices) = self.0.lock().get_mut(&input) {
            devices.unsaved.extend(ids);
        }
    }

    /// Updates memory once the statement of `change` is committed.
    pub(crate) fn invalidate(&self, input: u64, change: Invalidation) {
        let mut inputs = self.0.lock();
        if change == Invalidation::Devices {
            inputs.remove(&input);
        } else if let Some(devices) = inputs.get_mut(&input) {
            for (device, _) in devices.by_id.values_mut().filter(|(device, _)| device.values.is_some()) {
                Arc::make_mut(device).is_outdated = true;
            }
        }
    }
}

fn entry<'a>(inputs: &'a mut BTreeMap<u64, InputDevices>, input: InputIdentity<'_>) -> &'a mut InputDevices {
    let (id, tenant, name) = input;
    inputs.entry(id).or_insert_with(|| InputDevices {
        tenant: tenant.clone(),
        name: name.clone(),
        by_id: HashMap::new(),
        bytes: 0,
        unsaved: BTreeSet::new(),
        pruned_at: None,
    })
}

/// What a change of an input makes invalid.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Invalidation {
    /// It may serve other devices now, and could misread their contexts.
    Devices,
    /// Its decoder has other settings or another version.
    Values,
}

impl Invalidation {
    pub(crate) fn statement(self, rows: InputRows) -> Statement {
        let sql = match self {
            Self::Devices => "DELETE FROM input_device WHERE input = ?",
            Self::Values => {
                "UPDATE input_device SET body = json_set(body, '$.isOutdated', json('true'))
                 WHERE input = ? AND CASE WHEN json_valid(body) THEN json_type(body, '$.values') = 'array' END"
            }
        };
        rows.statement(sql, [])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each input has its own tenant.
    fn put(served: &ServedDevices, input: u64, id: u64, context_bytes: usize) -> bool {
        let device = ServedDevice { context: Some("x".repeat(context_bytes)), ..ServedDevice::default() };
        served.put((input, &format!("t{input}").as_str().into(), &"plugs".into()), id, device)
    }

    #[test]
    fn memory_is_limited_per_tenant_and_in_sum() {
        let served = ServedDevices::default();
        for input in 1..=3 {
            assert!(put(&served, input, 1, MAX_TENANT_BYTES - 1_000));
            assert!(!put(&served, input, 2, 1_000));
        }
        assert!(!put(&served, 4, 2, 3_000));
        assert!(put(&served, 1, 1, MAX_TENANT_BYTES - 1_000), "a replacement needs no space");
        served.prune(1, |_, id| id != 1);
        assert!(put(&served, 4, 2, 3_000));
    }

    #[test]
    fn change_is_written_until_a_commit_succeeds() {
        let served = ServedDevices::default();
        put(&served, 1, 7, 0);
        let mut statements = Vec::new();
        let failed = served.take_unsaved(1, &mut statements);
        served.restore_unsaved(1, failed);
        assert_eq!(served.take_unsaved(1, &mut statements), [7].into());
        assert!(served.take_unsaved(1, &mut statements).is_empty());
        assert_eq!(statements.len(), 2);
    }
}
