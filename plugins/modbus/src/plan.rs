//! Groups the fields of a unit into requests, in the order of their addresses.
//!
//! A unit refuses a whole request for one bad address. Such a request is halved within the same poll, until the bad
//! field stands alone. Later polls keep that division for a while, but not for good, because a unit that is starting
//! or asleep may refuse everything.

use std::ops::Range;

use modbus_client::{Failure, ReadResult, Span};

use crate::map::Field;

/// After this many polls, requests are merged afresh.
const POLLS_PER_PLAN: u32 = 100;

/// The settings `maxRegisters`, `maxBits` and `maxGap`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestLimits {
    pub(crate) registers: u16,
    pub(crate) bits: u16,
    pub(crate) gap: u16,
}

/// The requests of a unit, and the progress of its poll.
#[derive(Debug, Default)]
pub(crate) struct ReadPlan {
    /// Ranges of fields.
    requests: Vec<Range<usize>>,
    current: usize,
    remaining_polls: u32,
}

impl ReadPlan {
    /// Returns the request that follows `last`, or starts a poll.
    pub(crate) fn next(&mut self, fields: &[Field], limits: RequestLimits, last: Option<&ReadResult>) -> Option<Span> {
        match last.map(|read| &read.result) {
            None => self.start_poll(fields, limits),
            Some(Err(failure)) if self.should_split(*failure) => self.split_current(fields),
            Some(_) => self.current += 1,
        }
        let request = self.requests.get(self.current)?;
        let first = fields[request.start].span;
        let count = fields[request.end - 1].span.end() - u32::from(first.address);
        Some(Span { count: count as u16, ..first })
    }

    fn start_poll(&mut self, fields: &[Field], limits: RequestLimits) {
        if self.remaining_polls == 0 {
            self.requests = merge(fields, limits);
            self.remaining_polls = POLLS_PER_PLAN;
        }
        self.remaining_polls -= 1;
        self.current = 0;
    }

    fn should_split(&self, failure: Failure) -> bool {
        // Some units report a register that they cannot read as a failure of the device.
        (failure.is_bad_span() || failure.is_device_failure()) && self.requests[self.current].len() > 1
    }

    fn split_current(&mut self, fields: &[Field]) {
        let Range { start, end } = self.requests[self.current];
        let middle = start.midpoint(end);
        let untied = (start + 1..end).filter(|index| !fields[*index].is_tied_to_previous);
        let cut = untied.min_by_key(|index| index.abs_diff(middle)).unwrap_or(middle);
        self.requests[self.current].end = cut;
        self.requests.insert(self.current + 1, cut..end);
    }
}

fn merge(fields: &[Field], limits: RequestLimits) -> Vec<Range<usize>> {
    let mut requests = Vec::new();
    let mut start = 0;
    while start < fields.len() {
        let end = start + count_mergeable(&fields[start..], limits);
        requests.push(start..end);
        start = end;
    }
    requests
}

/// Returns how many of the first fields share a request. A field that exceeds the limit is read alone.
fn count_mergeable(fields: &[Field], limits: RequestLimits) -> usize {
    let first = fields[0].span;
    let max_count = if first.table.has_bits() { limits.bits } else { limits.registers };
    for index in 1..fields.len() {
        let span = fields[index].span;
        let max_gap = if fields[index].follows_write_only { 0 } else { limits.gap };
        if span.table != first.table || u32::from(span.address) - fields[index - 1].span.end() > max_gap.into() {
            return index;
        }
        if span.end() - u32::from(first.address) > max_count.into() {
            return (1..=index).rfind(|cut| !fields[*cut].is_tied_to_previous).unwrap_or(index);
        }
    }
    fields.len()
}
