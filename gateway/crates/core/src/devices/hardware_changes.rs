//! The times from which a device's readings come from other hardware. A counter starts a new baseline at each of them.
//!
//! They are a field of the managed object, so they are committed with the replacement, and deleted with the device.
//!
//! A change is dated just after the last measurement of the earlier hardware, and not at the time of the replacement. A
//! new meter may date its first readings before the replacement, for example at the last full hour.

use tidegate_base::message::Tenant;
use tidegate_store::{Snapshot, StoreError};

use super::managed_object::{self, ManagedObject};
use crate::App;
use crate::device_data::object::{raw_field, with_braces};
use crate::history::chunk_cursor::ChunkCursor;
use crate::history::rows::for_each_row;
use crate::history::selection::Selection;

/// The field of the managed object: an array of times in ms since the epoch.
pub const HARDWARE_CHANGES_FIELD: &str = "tidegate_HardwareChanges";
/// Older changes are forgotten, which bounds the size of the object.
const MAX_CHANGES: usize = 100;

/// Returns the times of a device's changes, oldest first.
pub async fn load(app: &App, tenant: &Tenant, device: u64) -> sqlx::Result<Vec<i64>> {
    let object = managed_object::get(&app.store, tenant.as_str(), device).await?;
    Ok(object.as_ref().map(parse).unwrap_or_default())
}

/// Returns the object's changes together with one that happens now.
pub(super) async fn with_new_change(app: &App, object: &ManagedObject, now_ms: i64) -> Result<Vec<i64>, StoreError> {
    let device = object.id;
    let last_ms =
        app.long_reads.read_step(move |snapshot: &Snapshot| last_measurement_ms(snapshot, device, now_ms)).await?;
    let mut times = parse(object);
    times.extend(last_ms.map(|time_ms| time_ms + 1));
    Ok(normalize(times))
}

/// Clients can write any field of a managed object, so this one may be invalid.
fn parse(object: &ManagedObject) -> Vec<i64> {
    let body = with_braces(&object.body);
    let body = String::from_utf8_lossy(&body);
    let times = raw_field(&body, HARDWARE_CHANGES_FIELD).and_then(|raw| serde_json::from_str(raw).ok());
    normalize(times.unwrap_or_default())
}

fn normalize(mut times: Vec<i64>) -> Vec<i64> {
    times.sort_unstable();
    times.dedup();
    times.split_off(times.len().saturating_sub(MAX_CHANGES))
}

/// Leaves out forecasts.
fn last_measurement_ms(snapshot: &Snapshot, device: u64, now_ms: i64) -> Result<Option<i64>, StoreError> {
    let selection = Selection::of_source(device).between(0, now_ms).newest_first();
    let mut row_ms = None;
    for_each_row(snapshot, &selection, &mut |row| {
        row_ms = Some(row.position.time_ms);
        Ok(false)
    })?;
    let chunk = ChunkCursor::new(snapshot, &selection)?.next()?;
    Ok(row_ms.max(chunk.map(|chunk| chunk.last.time_ms.min(now_ms))))
}
