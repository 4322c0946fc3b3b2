//! When rules have fired, for the marks in charts. Times are kept for many more firings than full records are.
//!
//! # Stored format
//!
//! A block has one line for each firing, oldest first: `+` for `then` or `-` for `else`, the time in ms, a space, and
//! the instance.

use std::cmp::Reverse;
use std::ops::Range;

use bytes::Bytes;

use crate::logic::Firing;
use crate::spec::{Branch, Name};

/// For one query.
const MAX_LISTED: usize = 2_000;

pub(super) fn encode(firing: &Firing) -> String {
    let sign = if firing.branch == Branch::Then { '+' } else { '-' };
    format!("{sign}{} {}\n", firing.fired_ms, firing.instance.replace('\n', " "))
}

fn decode(line: &str) -> Option<(i64, Branch, &str)> {
    let (time, instance) = line.get(1..)?.split_once(' ')?;
    Some((time.parse().ok()?, Branch::of(line.starts_with('+')), instance))
}

/// The stored times of one rule.
pub(super) struct TimeBlocks {
    pub(super) blocks: Vec<Bytes>,
    /// Whether no block has been dropped.
    pub(super) is_complete: bool,
}

/// When a rule fired, and with which branch.
pub struct FiringTime {
    /// Milliseconds since the epoch.
    pub time_ms: i64,
    /// Identifies the rule within its tenant.
    pub rule: Name,
    /// Which list of actions ran.
    pub branch: Branch,
}

/// The firings of some rules in a range of time.
#[derive(Default)]
pub struct FiringTimes {
    /// Newest first.
    pub firings: Vec<FiringTime>,
    /// Firings up to this time may be missing.
    pub incomplete_until_ms: Option<i64>,
}

impl FiringTimes {
    pub(super) fn add(
        &mut self,
        rule: &Name,
        stored: &TimeBlocks,
        range: &Range<i64>,
        wants_instance: &dyn Fn(&str) -> bool,
    ) {
        let lines = stored.blocks.iter().flat_map(|block| std::str::from_utf8(block).unwrap_or_default().lines());
        for (index, (time_ms, branch, instance)) in lines.filter_map(decode).enumerate() {
            if index == 0 && !stored.is_complete && time_ms >= range.start {
                self.incomplete_until_ms = self.incomplete_until_ms.max(Some(time_ms));
            }
            if range.contains(&time_ms) && wants_instance(instance) {
                self.firings.push(FiringTime { time_ms, rule: rule.clone(), branch });
            }
        }
        self.firings.sort_by_key(|firing| Reverse(firing.time_ms));
        let newest_omitted = self.firings.get(MAX_LISTED).map(|firing| firing.time_ms);
        self.incomplete_until_ms = self.incomplete_until_ms.max(newest_omitted);
        self.firings.truncate(MAX_LISTED);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_firings_are_reported() {
        let blocks = (100..3_100).map(|time_ms| format!("+{time_ms} a b\n-{time_ms} other\n").into()).collect();
        let stored = TimeBlocks { blocks, is_complete: false };
        for (range, count, until) in [(200..300, 100, None), (0..300, 200, Some(100)), (0..9_000, 2_000, Some(1_099))] {
            let mut times = FiringTimes::default();
            times.add(&"rule".into(), &stored, &range, &|instance| instance == "a b");
            assert_eq!((times.firings.len(), times.incomplete_until_ms), (count, until));
        }
    }
}
