//! Deletes what an input's table has for a device when the device is deleted.
//!
//! A decoder's state belongs to a source, such as a topic. So each state records the device that its source's messages
//! have named, and is deleted with that device unless they have named others too. The record is a hash of the external
//! id, because a replacement moves that id along with the hardware.
//!
//! Only the worker may change the table, and a deletion cannot wait for it while it holds object locks. The worker
//! therefore deletes the entries before its next batch, and at startup if the gateway has stopped in between.

use std::collections::HashSet;

use futures_util::TryStreamExt as _;
use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_engine::consumer::stable_hash;
use tidegate_engine::plugin_state::{SourceState, StateKey, StateTable};
use tidegate_plugin::StatefulOutcome;
use tidegate_store::StoreError;

use crate::discovery::availability;
use crate::hubs;

/// Values of [`SourceState::device`]. They are stored, like the hashes.
pub(super) const NO_DEVICE: u64 = 0;
const SEVERAL_DEVICES: u64 = 1;

fn device_hash(kind: &str, value: &str) -> u64 {
    (stable_hash(kind).rotate_left(1) ^ stable_hash(value)).max(SEVERAL_DEVICES + 1)
}

/// The [`SourceState::device`] that follows from the previous one and a decoded message.
pub(super) fn device_after(mut device: u64, outcome: &StatefulOutcome, exists: impl Fn(&str, &str) -> bool) -> u64 {
    let of_objects = outcome.objects.iter().map(|object| (&object.external_id_type, &object.external_id));
    let of_values = outcome.values.iter().map(|values| (&values.external_id_type, &values.external_id));
    for (kind, value) in of_objects.chain(of_values) {
        if device == SEVERAL_DEVICES {
            break;
        }
        let kind = kind.as_deref().unwrap_or(SERIAL_TYPE);
        let named = device_hash(kind, value);
        if named != device && exists(kind, value) {
            device = if device == NO_DEVICE { named } else { SEVERAL_DEVICES };
        }
    }
    device
}

/// Selects the entries of some deleted devices.
#[derive(Default)]
pub(super) struct DeletedDevices {
    hashes: HashSet<u64>,
    /// What hubs and availability topics have said about them.
    keys: HashSet<StateKey>,
}

impl DeletedDevices {
    pub(super) fn of(ids: &[ExternalId]) -> Self {
        let mut deleted = Self::default();
        for ExternalId { kind, value } in ids {
            deleted.hashes.insert(device_hash(kind, value));
            deleted.keys.insert(hubs::device_key(kind, value));
            if &**kind == SERIAL_TYPE {
                deleted.keys.insert((availability::STATE_STEP, (&**value).into()));
            }
        }
        deleted
    }

    /// The devices that have a decoder's state in `table`, and no longer exist.
    pub(super) async fn missing_in(app: &App, tenant: &Tenant, table: &StateTable) -> Result<Self, StoreError> {
        let mut hashes: HashSet<u64> = table.iter_latest().map(|(_, state)| state.device).collect();
        hashes.retain(|device| *device > SEVERAL_DEVICES);
        if !hashes.is_empty() {
            let query = sqlx::query_as::<_, (String, String)>("SELECT type, value FROM external_id WHERE tenant = ?");
            let mut ids = query.bind(tenant.as_str()).fetch(&app.store);
            while let Some((kind, value)) = ids.try_next().await? {
                hashes.remove(&device_hash(&kind, &value));
            }
        }
        Ok(Self { hashes, ..Self::default() })
    }

    pub(super) fn is_in(&self, table: &StateTable) -> bool {
        !self.hashes.is_empty() && table.iter_latest().any(|(key, state)| self.contains(key, state))
    }

    pub(super) fn contains(&self, key: &StateKey, state: &SourceState) -> bool {
        self.hashes.contains(&state.device) || (key.0 != 0 && self.keys.contains(key))
    }
}
