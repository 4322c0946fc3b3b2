//! Remembers which windows of a type were emitted.
//!
//! A single watermark would not do: one message from the year 2099 would make every later message late.

use std::ops::Range;

const MAX_RANGES: usize = 8;

/// The emitted windows of one measurement type.
#[derive(Debug)]
pub(crate) struct History<'a> {
    pub(crate) kind: &'a str,
    /// When to forget the type, by the gateway's clock.
    pub(crate) expires: i64,
    /// Sorted, with gaps between them.
    pub(crate) emitted: Vec<Range<i64>>,
}

impl History<'_> {
    pub(crate) fn contains(&self, time: i64) -> bool {
        self.emitted.iter().any(|range| range.contains(&time))
    }

    /// Records a window. If there are too many ranges, closes the smallest gap, unless that exceeds `max_gap`.
    pub(crate) fn record(&mut self, window: Range<i64>, max_gap: i64) {
        let ranges = &mut self.emitted;
        let position = ranges.partition_point(|range| range.start < window.start);
        ranges.insert(position, window);
        ranges.dedup_by(|next, previous| {
            let touches = next.start <= previous.end;
            if touches {
                previous.end = previous.end.max(next.end);
            }
            touches
        });
        if ranges.len() <= MAX_RANGES {
            return;
        }
        let gaps = (1..ranges.len()).map(|index| (ranges[index].start - ranges[index - 1].end, index));
        match gaps.min() {
            Some((gap, index)) if gap <= max_gap => ranges[index - 1].end = ranges.remove(index).end,
            // Forget the range at the far end from the new one.
            _ => drop(ranges.remove(if position > MAX_RANGES / 2 { 0 } else { MAX_RANGES })),
        }
    }
}
