//! Decides whether an address that a poll lacks is unavailable, or has only been missed.
//!
//! An exception is the unit's own word, and counts at once. Frames get lost, so silence counts only in the third poll.

use std::collections::VecDeque;

use crate::request::{ReadResult, Span, Table};

/// How many polls in a row may miss an address before it is unavailable.
const TOLERATED_POLLS: usize = 2;

/// What the driving instance knows about the addresses that a poll lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Misses {
    /// The reads that the unit has refused.
    pub(crate) refused: Vec<Span>,
    /// The successful reads of the [`TOLERATED_POLLS`] before. `None` if there have been fewer, or nothing has failed.
    pub(crate) recent: Option<Vec<Span>>,
}

/// The successful reads of a target's last polls.
#[derive(Debug, Default)]
pub(crate) struct ReadHistory(VecDeque<Vec<Span>>);

impl ReadHistory {
    pub(crate) fn add_poll(&mut self, done: &[ReadResult], has_values: bool) -> Misses {
        let read: Vec<_> = done.iter().filter(|read| read.result.is_ok()).map(|read| read.span).collect();
        let mut misses = Misses::default();
        for (index, read) in done.iter().enumerate() {
            if read.result.as_ref().is_err_and(|failure| failure.is_refusal()) && !ReadResult::was_split(done, index) {
                misses.refused.push(read.span);
            }
        }
        if self.0.len() == TOLERATED_POLLS {
            if !has_values || read.len() < done.len() {
                misses.recent = Some(self.0.iter().flatten().copied().collect());
            }
            self.0.pop_front();
        }
        self.0.push_back(read);
        misses
    }
}

/// The addresses that a poll lacks.
#[derive(Debug)]
pub struct Gaps {
    read: AddressSet,
    refused: AddressSet,
    recent: Option<AddressSet>,
}

impl Gaps {
    pub(crate) fn new(read: Vec<Span>, misses: &Misses) -> Self {
        Self {
            read: AddressSet::new(read),
            refused: AddressSet::new(misses.refused.clone()),
            recent: misses.recent.clone().map(AddressSet::new),
        }
    }

    /// Whether the unit has refused these addresses, or three polls have missed them.
    pub fn is_unavailable(&self, span: Span) -> bool {
        let is_overdue = || self.recent.as_ref().is_some_and(|recent| !recent.contains(span));
        !self.read.contains(span) && (self.refused.contains(span) || is_overdue())
    }

    /// Whether the poll lacks these addresses, but they are not unavailable yet.
    pub fn is_pending(&self, span: Span) -> bool {
        !self.read.contains(span) && !self.is_unavailable(span)
    }

    /// Whether the poll has had a failure or no values, and is at least the third.
    pub fn is_conclusive(&self) -> bool {
        self.recent.is_some()
    }
}

/// The table, the first address and the end of sorted, disjoint ranges.
#[derive(Debug)]
struct AddressSet(Vec<(Table, u16, u32)>);

impl AddressSet {
    fn new(mut spans: Vec<Span>) -> Self {
        spans.sort_unstable();
        let mut ranges: Vec<(Table, u16, u32)> = Vec::new();
        for span in spans {
            match ranges.last_mut() {
                Some((table, _, end)) if *table == span.table && u32::from(span.address) <= *end => {
                    *end = span.end().max(*end);
                }
                _ => ranges.push((span.table, span.address, span.end())),
            }
        }
        Self(ranges)
    }

    fn contains(&self, span: Span) -> bool {
        let after = self.0.partition_point(|(table, address, _)| (*table, *address) <= (span.table, span.address));
        self.0[..after].last().is_some_and(|(table, _, end)| *table == span.table && span.end() <= *end)
    }
}
