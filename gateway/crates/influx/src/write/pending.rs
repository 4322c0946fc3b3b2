//! Merges the points of a batch that have the same device and time.

use std::collections::BTreeMap;
use std::collections::hash_map::Entry;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_store::chunk::MAX_ROW_BYTES;
use tokio::task::coop::consume_budget;

use super::new_point::NewPoint;
use super::refusals::RefusedLines;
use crate::point::BodyMerger;

/// The distinct points of a batch, in the order of their first lines.
pub(super) struct PendingPoints {
    /// `None` once a point has been found in the store.
    pub(super) points: Vec<Option<NewPoint>>,
    /// By [`NewPoint::key`].
    pub(super) indexes: FastHashMap<(u64, i64), usize>,
}

impl PendingPoints {
    pub(super) async fn new(all: Vec<NewPoint>, refused: &mut RefusedLines) -> Self {
        let mut points = Vec::with_capacity(all.len());
        let mut indexes: FastHashMap<_, usize> = FastHashMap::default();
        indexes.reserve(all.len());
        let mut later_points = BTreeMap::<usize, Vec<NewPoint>>::new();
        for point in all {
            match indexes.entry(point.key()) {
                Entry::Occupied(entry) => later_points.entry(*entry.get()).or_default().push(point),
                Entry::Vacant(entry) => {
                    if check_size(&point, refused) {
                        entry.insert(points.len());
                        points.push(Some(point));
                    }
                }
            }
        }
        for (index, later) in later_points {
            let first = points[index].take();
            points[index] = merge(first.into_iter().chain(later), refused).await;
        }
        Self { points, indexes }
    }
}

/// Refuses each line that would make the merged point too large.
async fn merge(points: impl Iterator<Item = NewPoint>, refused: &mut RefusedLines) -> Option<NewPoint> {
    let mut merger = BodyMerger::default();
    let mut accepted = Vec::new();
    for point in points {
        if merger.try_add(&point.body, MAX_ROW_BYTES) {
            accepted.push(point);
        } else {
            refuse_as_too_large(&point, refused);
        }
        // Other clients' tasks share this thread.
        consume_budget().await;
    }
    let mut last = accepted.pop()?;
    last.merge_earlier(merger.finish(), accepted);
    Some(last)
}

/// Returns whether a point fits into a chunk, and refuses its line otherwise.
pub(super) fn check_size(point: &NewPoint, refused: &mut RefusedLines) -> bool {
    let fits = point.body.len() <= MAX_ROW_BYTES;
    if !fits {
        refuse_as_too_large(point, refused);
    }
    fits
}

fn refuse_as_too_large(point: &NewPoint, refused: &mut RefusedLines) {
    let describe = || format!("the merged point exceeds {} KiB; use several measurements", MAX_ROW_BYTES >> 10);
    refused.add(point.line_number, describe);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::pin::pin;
    use std::time::{Duration, Instant};

    use futures_util::FutureExt as _;
    use tidegate_base::reading::DiscreteValue;
    use tidegate_core::device_data::object::Arrival;

    use super::*;
    use crate::line_protocol::{Precision, parse_line};
    use crate::point::count_fields;
    use crate::write::point_spec::PointSpec;

    #[tokio::test]
    async fn one_field_per_line_merges_in_linear_time_and_yields() {
        let texts = (0..5000).map(|number| format!("plc tag{number}=true")).chain(["plc tag0=false".to_owned()]);
        let to_point = |text: String| {
            let line = parse_line(text.as_bytes(), Precision::NANOSECONDS).unwrap();
            NewPoint::new(&PointSpec::of_test_line(1, &line))
        };
        let points = texts.map(to_point).collect();
        let mut refused = RefusedLines::default();
        let started = Instant::now();
        let mut merging = pin!(PendingPoints::new(points, &mut refused));
        assert!(merging.as_mut().now_or_never().is_none(), "other tasks must get to run");
        let mut points = merging.await.points;
        // Merging each line with the whole point takes 5 s even in a release build.
        assert!(started.elapsed() < Duration::from_secs(4));

        let merged = points.pop().flatten().unwrap();
        assert!(points.is_empty());
        assert_eq!(count_fields(&merged.body), 5000);
        let states = merged.into_parts(Arrival::default()).1.unwrap().values;
        assert_eq!(states.len(), 5000);
        assert!(states.contains(&("plc.tag0".to_owned(), DiscreteValue::OnOff(false))));
    }
}
