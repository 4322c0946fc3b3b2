//! The streams that connect the stages of a `SELECT`.

use std::collections::VecDeque;

use crate::budget::{Budget, Reservation};
use crate::storage::{Direction, Result};
use crate::value::Value;

/// In the stream of a function, its value comes first, and then the other fields of a selected point.
#[derive(Clone, Debug, Default)]
pub(super) struct Row {
    pub(super) time: i64,
    pub(super) values: Vec<Value>,
}

impl Row {
    pub(super) fn set(&mut self, time: i64, value: Value) {
        self.time = time;
        self.values.clear();
        self.values.push(value);
    }
}

pub(super) fn values_bytes(values: &[Value]) -> usize {
    size_of_val(values) + values.iter().map(Value::heap_bytes).sum::<usize>()
}

/// Rows in the direction of the statement.
pub(super) trait RowStream {
    /// Overwrites `row`, to reuse its memory. Returns false at the end, also if it is called again.
    fn next(&mut self, row: &mut Row) -> Result<bool>;
}

pub(super) type Rows<'a> = Box<dyn RowStream + 'a>;

impl Direction {
    /// A number that rises as a stream in this direction proceeds.
    pub(super) fn position(self, time: i64) -> i64 {
        if self == Self::Ascending { time } else { !time }
    }
}

/// Shows the next row of a stream without taking it.
pub(super) struct Lookahead<'a> {
    input: Rows<'a>,
    row: Row,
    has_row: bool,
}

impl<'a> Lookahead<'a> {
    pub(super) fn new(input: Rows<'a>) -> Self {
        Self { input, row: Row::default(), has_row: false }
    }

    pub(super) fn peek(&mut self) -> Result<Option<&mut Row>> {
        if !self.has_row {
            self.has_row = self.input.next(&mut self.row)?;
        }
        Ok(self.has_row.then_some(&mut self.row))
    }

    pub(super) fn consume(&mut self) {
        self.has_row = false;
    }
}

/// Finished rows that have not been read yet.
pub(super) struct RowQueue<'a> {
    rows: VecDeque<(i64, Value, Box<[Value]>)>,
    memory: Reservation<'a>,
}

impl<'a> RowQueue<'a> {
    pub(super) fn new(budget: &'a Budget<'a>) -> Self {
        Self { rows: VecDeque::new(), memory: budget.reservation() }
    }

    fn bytes(entry: &(i64, Value, Box<[Value]>)) -> usize {
        size_of_val(entry) + entry.1.heap_bytes() + values_bytes(&entry.2)
    }

    pub(super) fn push(&mut self, time: i64, value: Value, others: Box<[Value]>) -> Result<()> {
        let entry = (time, value, others);
        self.memory.grow(Self::bytes(&entry))?;
        self.rows.push_back(entry);
        Ok(())
    }

    pub(super) fn pop(&mut self, row: &mut Row) -> bool {
        let Some(entry) = self.rows.pop_front() else { return false };
        self.memory.shrink(Self::bytes(&entry));
        row.set(entry.0, entry.1);
        row.values.extend(entry.2);
        true
    }
}
