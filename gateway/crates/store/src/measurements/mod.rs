//! What a commit of measurements updates besides their rows.

pub(crate) mod changed_devices;
pub(crate) mod corrections;
pub mod current_numbers;
pub(crate) mod index;
pub(crate) mod series;
pub(crate) mod unsaved;
pub(crate) mod value_feed;

/// A measurement without fields, at the time 0.
#[cfg(test)]
fn empty_row(id: u64, source: u64) -> crate::ObjectRow {
    crate::ObjectRow {
        id,
        tenant: "edge".into(),
        source,
        kind: "t".into(),
        time_ms: 0,
        current_ms: None,
        created_ms: 0,
        body: bytes::Bytes::new(),
        series: 0,
        typed: None,
    }
}
