//! The keys by which the centre recognizes the alarms of a site.

use aws_lc_rs::digest::{SHA256, digest};
use tidegate_base::time::timestamps;
use tidegate_core::alarms::alarm::Alarm;
use tidegate_core::device_data::object::raw_field;

/// A replacement box repeats the ids of alarms, but not their creation times.
fn key(id: u64, created_ms: i64) -> u32 {
    let hash = digest(&SHA256, format!("{id} {created_ms}").as_bytes());
    u32::from_be_bytes(*hash.as_ref().first_chunk().expect("invariant: a digest is longer")).max(1)
}

pub(super) fn key_of(alarm: &Alarm) -> u32 {
    key(alarm.id, alarm.created_ms)
}

/// Returns `None` if a transform has removed the fields.
pub(super) fn key_of_message(body: &[u8]) -> Option<u32> {
    let body = str::from_utf8(body).ok()?;
    let field = |name| Some(raw_field(body, name)?.trim_matches('"'));
    Some(key(field("id")?.parse().ok()?, timestamps::parse(field("creationTime")?).ok()?))
}
