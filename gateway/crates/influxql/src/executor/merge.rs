//! Merges the points of several series by time. At equal times, the series keep their order.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use super::groups::{GroupScan, Member, Origin};
use super::reader::{Binding, ReadRequest, SeriesReader, retain_points};
use super::rows::{Row, RowStream, Rows};
use crate::plan::calls::Call;
use crate::storage::{Block, Column, Direction, PointBlock, Result};
use crate::value::with_values;

/// The rows of a statement without functions.
pub(super) fn raw_rows(scan: GroupScan<'_>) -> Result<Rows<'_>> {
    let plan = scan.group.plan;
    let variables: Vec<_> = plan.projection.variables.iter().collect();
    let direction = plan.timing.direction;
    let request = ReadRequest { variables: &variables, primary: variables.len(), direction, rows: plan.rows.end() };
    Merge::open(scan, &scan.group.members, request)
}

/// The points that have the argument of a call.
pub(super) fn argument_rows<'a>(scan: GroupScan<'a>, members: &'a [Member<'a>], call: &Call) -> Result<Rows<'a>> {
    let mut variables = vec![&call.argument];
    variables.extend(&scan.group.plan.projection.variables);
    let direction = scan.timing().direction;
    Merge::open(scan, members, ReadRequest { variables: &variables, primary: 1, direction, rows: usize::MAX })
}

struct Merge<'a> {
    inputs: Vec<MergeInput<'a>>,
    /// The position of the next point of each unfinished input, and its index.
    heads: BinaryHeap<Reverse<(i64, usize)>>,
    direction: Direction,
}

struct MergeInput<'a> {
    reader: SeriesReader<'a>,
    block: PointBlock,
    index: usize,
    /// A point is skipped if all of these columns are null. If there are none, no point is.
    required: Vec<usize>,
    /// No input can contribute more rows than the statement's limit.
    remaining: usize,
}

impl<'a> Merge<'a> {
    fn open(scan: GroupScan<'a>, members: &'a [Member<'a>], request: ReadRequest<'_>) -> Result<Rows<'a>> {
        let mut merge = Self { inputs: Vec::new(), heads: BinaryHeap::new(), direction: request.direction };
        let is_raw = scan.group.plan.projection.calls.is_empty();
        for member in members {
            let reader = SeriesReader::open(scan.shared_by(members.len()), member, request)?;
            let required = match member.origin {
                Origin::Subquery(_) if is_raw => Vec::new(),
                _ => reader.bindings()[..request.primary].iter().filter_map(Binding::column).collect(),
            };
            let block = PointBlock::default();
            let mut input = MergeInput { reader, block, index: 0, required, remaining: request.rows };
            if let Some(time) = input.read_block()? {
                merge.heads.push(Reverse((merge.direction.position(time), merge.inputs.len())));
                merge.inputs.push(input);
            }
        }
        Ok(Box::new(merge))
    }
}

impl RowStream for Merge<'_> {
    fn next(&mut self, row: &mut Row) -> Result<bool> {
        let Some(mut head) = self.heads.peek_mut() else { return Ok(false) };
        let Reverse((_, index)) = *head;
        let input = &mut self.inputs[index];
        row.time = input.block.times[input.index];
        row.values.clear();
        row.values.extend(input.reader.bindings().iter().map(|binding| binding.value(&input.block, input.index)));
        input.index += 1;
        let next_time = match input.block.times.get(input.index) {
            Some(time) => Some(*time),
            None => input.read_block()?,
        };
        if let Some(time) = next_time {
            *head = Reverse((self.direction.position(time), index));
        } else {
            PeekMut::pop(head);
        }
        Ok(true)
    }
}

impl MergeInput<'_> {
    /// Moves on to the next block that has a point, and returns its first time.
    fn read_block(&mut self) -> Result<Option<i64>> {
        self.block = PointBlock::default();
        self.index = 0;
        while self.block.times.is_empty()
            && let Some(Block::Points(mut block)) = self.reader.next_block(None)?
        {
            let mut keep = vec![self.required.is_empty(); block.times.len()];
            for column in &self.required {
                with_values!(&block.columns[*column], values => {
                    for (flag, value) in keep.iter_mut().zip(values) {
                        *flag |= value.is_some();
                    }
                });
            }
            retain_points(&mut block, &keep);
            if block.times.len() >= self.remaining {
                retain_points(&mut block, &vec![true; self.remaining]);
                self.reader.close(&block)?;
            }
            self.remaining -= block.times.len();
            self.block = block;
        }
        Ok(self.block.times.first().copied())
    }
}
