//! Computes all [`Fold`]s of a group together, reading one series after another.
//!
//! Memory grows with the number of buckets, not with series or points. A range with many buckets is read in slices.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::accumulator::Accumulator;
use crate::budget::Reservation;
use crate::executor::groups::{GroupScan, Member, Origin};
use crate::executor::reader::{Binding, ReadRequest, SeriesReader};
use crate::executor::rows::{Row, RowQueue, RowStream, Rows};
use crate::plan::calls::{Fold, Selector};
use crate::plan::schema::Variable;
use crate::plan::time_range::TimeRange;
use crate::storage::{Block, Column, Direction, PointBlock, Result, SummaryBlock};
use crate::value::with_values;

/// Each slice scans every series, which would be slow for countless, mostly empty buckets.
const MAX_SLICES: u64 = 256;

/// Folds share their scans if they read the same time range.
#[derive(Default)]
pub(super) struct SharedFolds<'a>(Vec<Rc<RefCell<FoldSet<'a>>>>);

impl<'a> SharedFolds<'a> {
    /// All folds must be added before any of their rows are read.
    pub(super) fn add(&mut self, scan: GroupScan<'a>, argument: &'a Variable, fold: Fold) -> Rows<'a> {
        let position = self.0.iter().position(|set| set.borrow().scan.range == scan.range).unwrap_or_else(|| {
            let set = FoldSet { scan, unread: scan.range, calls: Vec::new(), queues: Vec::new() };
            self.0.push(Rc::new(RefCell::new(set)));
            self.0.len() - 1
        });
        let mut set = self.0[position].borrow_mut();
        let index = set.calls.len();
        set.calls.push(FoldCall { index, argument, fold });
        set.queues.push(RowQueue::new(scan.budget));
        Box::new(FoldRows { set: self.0[position].clone(), index })
    }
}

#[derive(Clone, Copy)]
struct FoldCall<'a> {
    index: usize,
    argument: &'a Variable,
    fold: Fold,
}

struct FoldRows<'a> {
    set: Rc<RefCell<FoldSet<'a>>>,
    index: usize,
}

impl RowStream for FoldRows<'_> {
    fn next(&mut self, row: &mut Row) -> Result<bool> {
        let mut set = self.set.borrow_mut();
        while !set.queues[self.index].pop(row) {
            if set.unread.is_empty() {
                return Ok(false);
            }
            set.read_slice()?;
        }
        Ok(true)
    }
}

struct FoldSet<'a> {
    scan: GroupScan<'a>,
    unread: TimeRange,
    calls: Vec<FoldCall<'a>>,
    queues: Vec<RowQueue<'a>>,
}

impl FoldSet<'_> {
    fn take_slice(&mut self) -> TimeRange {
        let GroupScan { group, range, .. } = self.scan;
        let timing = self.scan.timing();
        let mut slice = self.unread;
        // The rows of a subquery depend on its range, so it is read in one piece.
        if let Some(buckets) = timing.buckets.as_ref().filter(|_| range.has_start() && group.is_stored()) {
            let count = self.scan.block_rows(bucket_bytes(self.calls.len()));
            let min_width = (range.end.abs_diff(range.start) / MAX_SLICES).cast_signed();
            let width = buckets.interval.saturating_mul(count as i64).max(min_width);
            match timing.direction {
                Direction::Ascending => slice.end = buckets.containing(slice.start.saturating_add(width)).end,
                Direction::Descending => slice.start = buckets.containing(slice.end.saturating_sub(width)).start,
            }
            slice = slice.intersect(self.unread);
        }
        match timing.direction {
            Direction::Ascending => self.unread.start = slice.end + 1,
            Direction::Descending => self.unread.end = slice.start - 1,
        }
        slice
    }

    fn read_slice(&mut self) -> Result<()> {
        let scan = GroupScan { range: self.take_slice(), ..self.scan };
        let mut table = BucketTable::new(scan, self.calls.len());
        for member in &scan.group.members {
            table.read_member(member, &self.calls)?;
        }
        let mut buckets: Vec<_> = table.by_start.into_iter().collect();
        if scan.timing().direction == Direction::Descending {
            buckets.reverse();
        }
        let shows_point_time = scan.group.plan.shows_point_time();
        for (start, bucket) in buckets {
            let row_time = scan.timing().row_time(start, scan.range);
            for (queue, cell) in self.queues.iter_mut().zip(&mut table.cells[bucket * table.width..]) {
                if let Some((time, value, others)) = std::mem::take(cell).finish() {
                    queue.push(time.filter(|_| shows_point_time).unwrap_or(row_time), value, others)?;
                }
            }
        }
        Ok(())
    }
}

fn bucket_bytes(calls: usize) -> usize {
    const INDEX_BYTES: usize = 48;
    INDEX_BYTES + calls * size_of::<Accumulator>()
}

/// The accumulators of the buckets that have points.
struct BucketTable<'a> {
    scan: GroupScan<'a>,
    /// In the order in which they were first needed.
    buckets: Vec<TimeRange>,
    by_start: BTreeMap<i64, usize>,
    latest: usize,
    /// `width` cells for each bucket, one for each call.
    cells: Vec<Accumulator>,
    width: usize,
    memory: Reservation<'a>,
}

impl<'a> BucketTable<'a> {
    fn new(scan: GroupScan<'a>, width: usize) -> Self {
        let memory = scan.budget.reservation();
        Self { scan, buckets: Vec::new(), by_start: BTreeMap::new(), latest: 0, cells: Vec::new(), width, memory }
    }

    fn bucket_at(&mut self, time: i64) -> Result<usize> {
        // Most series follow the buckets of the first one, which saves the calendar and the search.
        for guess in [self.latest + 1, self.latest] {
            if self.buckets.get(guess).is_some_and(|bucket| bucket.contains(time)) {
                self.latest = guess;
                return Ok(guess);
            }
        }
        let bucket = self.scan.timing().bucket(time);
        self.latest = *self.by_start.entry(bucket.start).or_insert(self.buckets.len());
        if self.latest == self.buckets.len() {
            self.memory.grow(bucket_bytes(self.width))?;
            self.buckets.push(bucket);
            self.cells.resize_with(self.cells.len() + self.width, Accumulator::default);
        }
        Ok(self.latest)
    }

    fn read_member(&mut self, member: &'a Member<'a>, calls: &[FoldCall<'a>]) -> Result<()> {
        if self.scan.timing().buckets.is_some() || matches!(member.origin, Origin::Subquery(_)) {
            return self.read_range(member, calls, self.scan.range, self.allows_summaries(calls));
        }
        let mut calls = calls.to_vec();
        for (selector, direction) in [(Selector::First, Direction::Ascending), (Selector::Last, Direction::Descending)]
        {
            let edge_calls = calls.extract_if(.., |call| call.fold == Fold::Select(selector)).collect();
            self.read_edge(member, edge_calls, direction)?;
        }
        match calls[..] {
            [] => Ok(()),
            [FoldCall { fold: Fold::Select(selector), .. }] if self.scan.group.plan.shows_point_time() => {
                self.read_extreme(member, &calls, selector)
            }
            _ => self.read_range(member, &calls, self.scan.range, self.allows_summaries(&calls)),
        }
    }

    fn allows_summaries(&self, calls: &[FoldCall<'_>]) -> bool {
        let group = self.scan.group;
        let is_enough = |call: &FoldCall<'_>| match call.fold {
            Fold::Stddev => false,
            // Only exact times can decide between series.
            Fold::Select(Selector::First | Selector::Last) => group.members.len() == 1,
            _ => true,
        };
        group.plan.projection.variables.is_empty() && calls.iter().all(is_enough)
    }

    fn open(
        &self,
        member: &'a Member<'a>,
        calls: &[FoldCall<'_>],
        range: TimeRange,
        direction: Direction,
        rows: usize,
    ) -> Result<SeriesReader<'a>> {
        let mut variables: Vec<_> = calls.iter().map(|call| call.argument).collect();
        variables.extend(&self.scan.group.plan.projection.variables);
        let request = ReadRequest { variables: &variables, primary: calls.len(), direction, rows };
        // The reader is finished before any other one continues.
        SeriesReader::open(GroupScan { range, concurrency: 1, ..self.scan }, member, request)
    }

    fn read_range(
        &mut self,
        member: &'a Member<'a>,
        calls: &[FoldCall<'_>],
        range: TimeRange,
        allows_summaries: bool,
    ) -> Result<()> {
        let timing = self.scan.timing();
        let is_one_bucket = |start, end| timing.bucket(start).contains(end);
        let mut reader = self.open(member, calls, range, Direction::Ascending, usize::MAX)?;
        while let Some(block) = reader.next_block(allows_summaries.then_some(&is_one_bucket))? {
            match block {
                Block::Points(block) => self.add_points(&block, calls, reader.bindings())?,
                Block::Summary(block) => self.add_summary(&block, calls, reader.bindings())?,
            }
        }
        Ok(())
    }

    /// Reads from one end until each call has a value. Fields that have one are not read any further.
    fn read_edge(&mut self, member: &'a Member<'a>, mut calls: Vec<FoldCall<'_>>, direction: Direction) -> Result<()> {
        while !calls.is_empty() {
            let mut reader = self.open(member, &calls, self.scan.range, direction, 1)?;
            let pending = calls.len();
            while calls.len() == pending {
                let Some(Block::Points(block)) = reader.next_block(None)? else { return Ok(()) };
                self.add_points(&block, &calls, reader.bindings())?;
                let is_null =
                    |column: usize| with_values!(&block.columns[column], all => all.iter().all(Option::is_none));
                let mut bindings = reader.bindings().iter();
                calls.retain(|_| bindings.next().and_then(Binding::column).is_some_and(is_null));
            }
        }
        Ok(())
    }

    /// A lone `min` or `max` needs its point, so the range of the best summary is read again.
    fn read_extreme(&mut self, member: &'a Member<'a>, calls: &[FoldCall<'_>], selector: Selector) -> Result<()> {
        let sign = if selector == Selector::Max { 1.0 } else { -1.0 };
        let mut best: Option<(f64, TimeRange)> = None;
        let mut reader = self.open(member, calls, self.scan.range, Direction::Ascending, usize::MAX)?;
        while let Some(block) = reader.next_block(Some(&|_, _| true))? {
            match block {
                Block::Points(block) => self.add_points(&block, calls, reader.bindings())?,
                Block::Summary(block) => {
                    let field = reader.bindings()[0].column().and_then(|column| block.fields[column]);
                    if let Some(score) = field.map(|field| sign * selector.of(&field))
                        && best.is_none_or(|best| score > best.0)
                    {
                        best = Some((score, TimeRange { start: block.start, end: block.end }));
                    }
                }
            }
        }
        best.map_or(Ok(()), |(_, range)| self.read_range(member, calls, range.intersect(self.scan.range), false))
    }

    fn add_points(&mut self, block: &PointBlock, calls: &[FoldCall<'_>], bindings: &[Binding]) -> Result<()> {
        let (arguments, others) = bindings.split_at(calls.len());
        let mut start = 0;
        while let Some(&time) = block.times.get(start) {
            let bucket = self.bucket_at(time)?;
            let end = start + 1 + leading_times_within(&block.times[start + 1..], self.buckets[bucket]);
            for (call, argument) in calls.iter().zip(arguments) {
                let Some(column) = argument.column() else { continue };
                let cell = &mut self.cells[bucket * self.width + call.index];
                let bytes_before = cell.heap_bytes();
                cell.add_points(call.fold, block, &block.columns[column], start..end, others);
                if cell.heap_bytes() != bytes_before {
                    self.memory.shrink(bytes_before);
                    self.memory.grow(cell.heap_bytes())?;
                }
            }
            start = end;
        }
        Ok(())
    }

    fn add_summary(&mut self, block: &SummaryBlock, calls: &[FoldCall<'_>], bindings: &[Binding]) -> Result<()> {
        let bucket = self.bucket_at(block.start)?;
        for (call, argument) in calls.iter().zip(bindings) {
            if let Some(field) = argument.column().and_then(|column| block.fields[column].as_ref()) {
                let field_type = call.argument.data_type.column_type();
                self.cells[bucket * self.width + call.index].add_summary(call.fold, block, field, field_type);
            }
        }
        Ok(())
    }
}

/// An exponential search, which is quick for buckets with one point and with thousands.
fn leading_times_within(times: &[i64], bucket: TimeRange) -> usize {
    let mut bound = 0;
    while times.get(bound).is_some_and(|time| bucket.contains(*time)) {
        bound = 2 * bound + 1;
    }
    times[..bound.min(times.len())].partition_point(|time| bucket.contains(*time))
}
