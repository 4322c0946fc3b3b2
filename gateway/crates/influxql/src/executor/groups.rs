//! Assigns the series of the sources to the series of the result.

use std::collections::{BTreeMap, BTreeSet};

use super::rows::Rows;
use crate::budget::Budget;
use crate::plan::condition::Predicate;
use crate::plan::select::{Measurement, Plan, Table, TableContent, Timing};
use crate::plan::time_range::TimeRange;
use crate::storage::{Direction, Result, SeriesKey};
use crate::syntax::ast::Page;

const MIN_BLOCK_ROWS: usize = 16;
const MAX_BLOCK_ROWS: usize = 8_192;

/// One series of a result.
pub(super) struct Group<'a> {
    pub(super) plan: &'a Plan,
    pub(super) name: &'a str,
    /// Sorted by key. A missing tag is empty.
    pub(super) tags: Vec<(&'a str, &'a str)>,
    pub(super) members: Vec<Member<'a>>,
}

impl<'a> Group<'a> {
    pub(super) fn tag(&self, key: &str) -> Option<&'a str> {
        self.tags.binary_search_by_key(&key, |tag| tag.0).ok().map(|index| self.tags[index].1)
    }

    pub(super) fn is_stored(&self) -> bool {
        self.members.iter().all(|member| matches!(member.origin, Origin::Stored(..)))
    }
}

/// One series that a group reads.
pub(super) struct Member<'a> {
    pub(super) table: &'a Table,
    pub(super) predicate: &'a Predicate,
    pub(super) origin: Origin<'a>,
}

pub(super) enum Origin<'a> {
    Stored(&'a Measurement, &'a SeriesKey),
    Subquery(Group<'a>),
}

/// A group that is being read.
#[derive(Clone, Copy)]
pub(super) struct GroupScan<'a> {
    pub(super) group: &'a Group<'a>,
    pub(super) range: TimeRange,
    /// The range of the outer statement. Not even a transformation reads points beyond it.
    pub(super) outer_range: TimeRange,
    pub(super) budget: &'a Budget<'a>,
    /// How many such scans share the memory.
    pub(super) concurrency: usize,
    /// Builds the whole pipeline for a group of a subquery.
    pub(super) open_subquery: fn(GroupScan<'a>) -> Result<Rows<'a>>,
}

impl<'a> GroupScan<'a> {
    pub(super) fn timing(&self) -> &'a Timing {
        &self.group.plan.timing
    }

    pub(super) fn shared_by(self, scans: usize) -> Self {
        Self { concurrency: self.concurrency.saturating_mul(scans.max(1)), ..self }
    }

    /// How many rows to buffer at a time, so that all scans together use a quarter of the memory.
    pub(super) fn block_rows(&self, row_bytes: usize) -> usize {
        (self.budget.limits.max_memory_bytes / 4 / self.concurrency / row_bytes).clamp(MIN_BLOCK_ROWS, MAX_BLOCK_ROWS)
    }
}

/// The groups in the order of the response. A subquery is also grouped by the tags of its outer statements.
pub(super) fn groups<'a>(plan: &'a Plan, outer: &BTreeSet<&'a str>, budget: &Budget<'_>) -> Result<Vec<Group<'a>>> {
    let mut dimensions = outer.clone();
    dimensions.extend(plan.dimensions.iter().map(String::as_str));
    let mut measurements = BTreeMap::<&str, BTreeMap<_, Vec<_>>>::new();
    for table in &plan.tables {
        let mut add = |name, tags: Vec<(&'a str, &'a str)>, predicate, origin| {
            budget.spend(1 + tags.len())?;
            let group_bytes = size_of::<Group<'_>>() + size_of_val(tags.as_slice());
            let members = measurements.entry(name).or_default().entry(tags).or_insert_with(|| Vec::with_capacity(1));
            members.push(Member { table, predicate, origin });
            budget.allocate(size_of::<Member<'_>>() + if members.len() == 1 { group_bytes } else { 0 })
        };
        match &table.content {
            TableContent::Measurement(measurement) => {
                for (series, predicate) in &measurement.series {
                    let tags = dimensions.iter().map(|key| (*key, series.tag(key).unwrap_or_default())).collect();
                    add(measurement.name.as_str(), tags, predicate, Origin::Stored(measurement, series))?;
                }
            }
            TableContent::Subquery(inner) => {
                for group in groups(inner, &dimensions, budget)? {
                    let tags = dimensions.iter().map(|key| (*key, group.tag(key).unwrap_or_default())).collect();
                    add(group.name, tags, &table.condition.predicate, Origin::Subquery(group))?;
                }
            }
        }
    }
    let mut all = Vec::new();
    for (name, by_tags) in measurements {
        let groups = by_tags.into_iter().map(|(tags, members)| Group { plan, name, tags, members });
        all.extend(limit_series(groups.collect(), plan.series));
    }
    if plan.timing.direction == Direction::Descending {
        all.reverse();
    }
    Ok(all)
}

/// InfluxDB applies `SLIMIT` to each measurement, before it looks for points, and in another order than its response.
fn limit_series(mut groups: Vec<Group<'_>>, page: Page) -> Vec<Group<'_>> {
    if page == Page::ALL {
        return groups;
    }
    groups.sort_by_cached_key(|group| {
        let (keys, values): (Vec<_>, Vec<_>) = group.tags.iter().copied().filter(|tag| !tag.1.is_empty()).unzip();
        [keys, values].concat().join("|")
    });
    groups = page.of(groups).collect();
    groups.sort_unstable_by(|left, right| left.tags.cmp(&right.tags));
    groups
}
