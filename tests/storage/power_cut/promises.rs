//! What the gateway promises to keep. Each promise is a module with three functions:
//!
//! - `prepare` creates what the workload needs, and returns its ids and tokens.
//! - `run` is the workload. It records each confirmation that it receives.
//! - `check` runs after a cut that came later than `prepare`. It looks for each confirmation before the cut, and
//!   returns an error for any other violation, such as a reused id.

pub(super) mod decoding;
mod entities;
mod exactly_once;
mod influx;
mod inputs;
pub(super) mod live;
pub(super) mod messages;
mod mqtt;
mod refill;
mod rest;
mod retained;
mod rules;
mod sealing;
mod sessions;
mod streams;
mod tokens;
mod upgrade;

use anyhow::Result;
use futures_util::future::LocalBoxFuture;
use serde_json::Value;

use super::client::Client;
use super::recorder::Workload;
use super::verify::Check;

pub(super) struct Promise {
    pub(super) name: &'static str,
    pub(super) prepare: for<'a> fn(&'a Client<'_>) -> LocalBoxFuture<'a, Result<Value>>,
    pub(super) run: for<'a> fn(&'a Workload<'_>) -> LocalBoxFuture<'a, Result<()>>,
    pub(super) check: for<'a> fn(&'a mut Check<'_>) -> LocalBoxFuture<'a, Result<()>>,
}

macro_rules! promise {
    ($module:ident) => {
        Promise {
            name: stringify!($module),
            prepare: |client| Box::pin($module::prepare(client)),
            run: |workload| Box::pin($module::run(workload)),
            check: |check| Box::pin($module::check(check)),
        }
    };
}

/// A scenario runs and checks all of these, unless it names its own.
pub(super) const PROMISES: &[Promise] = &[
    promise!(rest),
    promise!(mqtt),
    MESSAGES,
    promise!(streams),
    promise!(entities),
    promise!(influx),
    promise!(tokens),
    promise!(retained),
    promise!(sessions),
    promise!(exactly_once),
    promise!(inputs),
    LIVE,
    DECODING,
    RULES,
];

pub(super) const MESSAGES: Promise = promise!(messages);
pub(super) const LIVE: Promise = promise!(live);
pub(super) const DECODING: Promise = promise!(decoding);
/// Not in [`PROMISES`], because it needs more rounds than most scenarios have.
pub(super) const REFILL: Promise = promise!(refill);
pub(super) const RULES: Promise = promise!(rules);
/// Not in [`PROMISES`], because the checkpoint after a compaction would hide a missing flush of another workload.
pub(super) const SEALING: Promise = promise!(sealing);

/// It has no workload, because an earlier release has confirmed its data.
pub(super) const UPGRADE: Promise = Promise {
    name: "upgrade",
    prepare: |_| unreachable!("the scenario provides the database"),
    run: |_| unreachable!("the scenario provides the database"),
    check: |check| Box::pin(upgrade::check(check)),
};

/// Higher than the number of any round. A check uses it for what it creates after the cut.
const AFTER_CUT: u64 = 1_000_000;

/// The payloads of a round, for workloads that send two messages in each.
pub(super) fn numbers_of(round: u64) -> [u64; 2] {
    [2 * round, 2 * round + 1]
}
