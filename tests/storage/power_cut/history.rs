//! The result of a recording: disk operations and confirmations in one order.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::disk::Operation;

pub(super) struct History {
    /// All events, starting from an empty disk.
    pub(super) events: Vec<Event>,
    /// The events before this position only set the scenario up.
    pub(super) first_cut: usize,
    /// By kind of message. Empty unless the scenario measures it.
    pub(super) paths: BTreeMap<String, PathCounts>,
    /// The phases of the events that commit a change of sealed history, by position.
    pub(super) sealing_commits: BTreeMap<usize, Phase>,
}

/// How many confirmed messages took each path.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PathCounts {
    /// Never written to a queue on disk.
    pub(super) fast: usize,
    pub(super) queued: usize,
}

impl PathCounts {
    pub(super) fn add(&mut self, other: Self) {
        self.fast += other.fast;
        self.queued += other.queued;
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum Event {
    Disk(Operation),
    /// The gateway wrote this to standard output.
    Printed(String),
    /// The gateway accepted a request with this administrator password.
    LoggedIn(String),
    /// A promise has created what its workload needs.
    Prepared {
        promise: String,
        setup: Value,
    },
    /// A client received a confirmation, `time_ms` after the recording began.
    Confirmed {
        promise: String,
        fact: Value,
        time_ms: u64,
    },
    Began(Phase),
}

/// What the gateway is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Phase {
    /// From the launch until the first response. This includes an upgrade.
    Start,
    /// A consumer receives its backlog, and no client writes.
    Redelivery,
    Load,
    /// The part of [`Phase::Load`] in which the database file has unflushed writes.
    Checkpoint,
    /// A commit that adds chunks, and supersedes their rows.
    Seal,
    /// A commit that deletes superseded rows.
    Sweep,
    /// A commit that rewrites chunks to add late data.
    Merge,
    /// A commit that rewrites chunks to delete measurements.
    ChunkDeletion,
    Stop,
}
