//! Remembers which devices an input has reported, because changing the input can blind or mislead their rules.
//!
//! A decoder can name any device, so the definition of an input does not tell.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tidegate_base::fast_hash::FastHashSet;
use tidegate_core::App;
use tidegate_core::devices::rule_use::check_influence;
use tidegate_core::error::ApiError;
use tidegate_server::access::Principal;
use tidegate_store::{Statement, Value};

use crate::queue::InputQueue;

/// Deleted devices leave entries behind, so all are forgotten at this count.
const MAX_CACHED_DEVICES: usize = 100_000;

/// The devices of one input that are known to be in the table `input_reported_device`.
#[derive(Default)]
pub(crate) struct ReportedDevices(Mutex<FastHashSet<u64>>);

impl ReportedDevices {
    /// Returns those of `devices` that may still need a row.
    pub(crate) fn unrecorded(&self, devices: impl Iterator<Item = u64>) -> BTreeSet<u64> {
        let recorded = self.0.lock();
        devices.filter(|device| !recorded.contains(device)).collect()
    }

    /// Call this once the rows of these devices are committed.
    pub(crate) fn mark_recorded(&self, devices: BTreeSet<u64>) {
        let mut recorded = self.0.lock();
        if recorded.len() > MAX_CACHED_DEVICES {
            recorded.clear();
        }
        recorded.extend(devices);
    }
}

pub(crate) fn insert_statement(input: u64, device: u64) -> Statement {
    let sql = "INSERT OR IGNORE INTO input_reported_device(input, device)
               SELECT input.id, managed_object.id FROM input, managed_object WHERE input.id = ? AND managed_object.id = ?";
    Statement { sql, values: [input, device].map(|id| Value::Int(id.cast_signed())).into() }
}

/// Checks that the user has the rights for the rules that use the input's devices.
pub(crate) async fn check_rule_rights(app: &App, user: &Principal, queue: &InputQueue) -> Result<(), ApiError> {
    let query =
        sqlx::query_scalar("SELECT device FROM input_reported_device WHERE input = ?").bind(queue.id.cast_signed());
    let devices: Vec<u64> = query.fetch_all(&app.store).await?;
    let describe = |_| format!("changing the input '{}'", queue.name);
    check_influence(app, user, &devices.into_iter().collect(), &describe).await
}
