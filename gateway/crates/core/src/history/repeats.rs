//! Recognizes data that history already has by its content, for senders whose message ids do not show that.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, Hash as _, Hasher as _, RandomState};

use sqlx::SqlitePool;
use tidegate_base::reading::{DiscreteValue, ReadingValue, StoredReadings};
use tidegate_store::{Snapshot, StoreError};

use super::merge;
use super::selection::Selection;
use crate::App;
use crate::device_data::object::NewObject;

/// Measurements that are further apart are looked up separately, so that one old reading causes no long scan.
const MAX_DISTANCE_MS: i64 = 10 * 60_000;

/// For each measurement, with the id of its device, whether one with the same time, type and numbers is stored. Each
/// stored measurement matches only one of them. Units are ignored, because a user may have set them since.
pub async fn find_measurements(app: &App, measurements: &[(u64, &NewObject)]) -> Result<Vec<bool>, StoreError> {
    let hasher = RandomState::new();
    let mut times = BTreeMap::<u64, Vec<i64>>::new();
    for (device, new) in measurements {
        times.entry(*device).or_default().push(new.time_ms);
    }
    let mut stored = HashMap::<u64, usize>::new();
    for (device, mut times) in times {
        times.sort_unstable();
        let hasher = hasher.clone();
        let read = move |snapshot: &Snapshot| {
            let mut found = Vec::new();
            for run in times.chunk_by(|earlier, later| later - earlier <= MAX_DISTANCE_MS) {
                let selection = Selection::of_source(device).between(run[0], run[run.len() - 1]);
                merge::for_each(snapshot, &selection, &mut |row| {
                    if run.binary_search(&row.position.time_ms).is_ok() {
                        found.push(fingerprint(&hasher, device, row.position.time_ms, row.kind, row.body));
                    }
                    Ok(true)
                })?;
            }
            Ok::<_, StoreError>(found)
        };
        for key in app.long_reads.read_step(read).await? {
            *stored.entry(key).or_default() += 1;
        }
    }
    let mut repeats = Vec::new();
    for (device, new) in measurements {
        let count = stored.entry(fingerprint(&hasher, *device, new.time_ms, &new.kind, &new.body)).or_default();
        repeats.push(*count > 0);
        *count = count.saturating_sub(1);
    }
    Ok(repeats)
}

fn fingerprint(hasher: &RandomState, device: u64, time_ms: i64, kind: &str, body: &[u8]) -> u64 {
    let mut state = hasher.build_hasher();
    (device, time_ms, kind).hash(&mut state);
    StoredReadings::Measurement(body).for_each(|reading| {
        if let ReadingValue::Number(number) = reading.value {
            (reading.name.displayed(), number.number.to_bits()).hash(&mut state);
        }
    });
    state.finish()
}

/// Whether the device has an event with the same time, type and fields, or one of that time and type that was edited.
pub async fn has_event(store: &SqlitePool, device: u64, new: &NewObject) -> sqlx::Result<bool> {
    let sql = "SELECT EXISTS (SELECT 1 FROM event WHERE source = ? AND time = ? AND type = ?
                              AND (body = ? OR updated != created))";
    let query = sqlx::query_scalar(sql).bind(device.cast_signed()).bind(new.time_ms).bind(&*new.kind);
    query.bind(&new.body[..]).fetch_one(store).await
}

/// The time of the last change of a value up to `time_ms`, if that was a change to `value`. A change that its
/// sender has dated `time_ms` counts, also if history has it at a corrected time.
pub async fn state_since(
    store: &SqlitePool,
    device: u64,
    name: &str,
    value: &DiscreteValue,
    time_ms: i64,
) -> sqlx::Result<Option<i64>> {
    let sql = "SELECT dated FROM value_change WHERE source = ?1 AND name = ?2 AND json = ?4 AND dated = ?3
               UNION ALL SELECT time FROM value_change WHERE source = ?1 AND name = ?2 AND json = ?4
               AND time = (SELECT max(time) FROM value_change WHERE source = ?1 AND name = ?2 AND time <= ?3)";
    let json = serde_json::json!(value).to_string();
    sqlx::query_scalar(sql).bind(device.cast_signed()).bind(name).bind(time_ms).bind(json).fetch_optional(store).await
}

/// The time of a tenant's oldest measurement or event among those whose ids are above `id`.
pub async fn earliest_time_after(app: &App, tenant: &str, id: u64) -> sqlx::Result<Option<i64>> {
    let sql = "SELECT min(time) FROM (
                 SELECT min(time) AS time FROM measurement NOT INDEXED WHERE id > ?1 AND tenant = ?2
                 UNION ALL SELECT min(time) FROM event NOT INDEXED WHERE id > ?1 AND tenant = ?2
                 UNION ALL SELECT min(first_time) FROM measurement_chunk WHERE max_id > ?1 AND tenant = ?2)";
    let id = i64::try_from(id).unwrap_or(i64::MAX);
    sqlx::query_scalar(sql).bind(id).bind(tenant).fetch_one(&mut *app.long_reads.begin().await?).await
}
