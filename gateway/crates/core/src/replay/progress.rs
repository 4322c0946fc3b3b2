//! How far a replay has come, in the form that is stored and in the form that clients see.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::time::timestamps::format_ms;
use tidegate_engine::backlog::GapKind;
use tidegate_store::chunk::Position;

use super::history_page::position_before;
use super::plan::ReplaySpec;
use super::round::RoundStart;

/// What a replay has done. It is stored together with the results and the plugins' state.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    /// The time and id of the last record that has been evaluated.
    pub(super) last_position: (i64, u64),
    /// The number of records within the period that have been evaluated.
    pub(super) read: u64,
    /// The number of results.
    pub(super) results: u64,
    pub(super) ignored_faults: u64,
    /// Set once there will be no more results.
    pub(super) outcome: Option<Outcome>,
    /// Whether a consumer or an output has also acknowledged the last results.
    pub(super) is_fully_acknowledged: bool,
    /// Set for a refill, whose other fields are those of its current round.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) refill: Option<RefillProgress>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Outcome {
    /// With the notices that have only arisen on the way.
    Finished(Vec<String>),
    Failed(String),
}

/// Whether a replay has begun or ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
#[expect(missing_docs, reason = "the names say it all")]
pub enum ReplayPhase {
    Planned,
    Running,
    Finished,
    Failed,
}

/// The state of a replay.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReplayStatus {
    /// Only a dry run is `planned`. A replay is `running` until its receiver has got all of its messages.
    pub state: ReplayPhase,
    /// The start of the period.
    #[schemars(extend("format" = "date-time"))]
    pub from: String,
    /// The end of the period, which is not included.
    #[schemars(extend("format" = "date-time"))]
    pub to: String,
    /// The time up to which history has been read.
    #[schemars(extend("format" = "date-time"))]
    pub reached: String,
    /// The number of stored measurements, events and changes of states that the period had at the start.
    pub total: u64,
    /// How many have been read.
    pub read: u64,
    /// The number of messages that the receiver has got, or that have become dead letters.
    pub sent: u64,
    /// The number of messages that were skipped or passed on after a plugin's fault, because of `onFault`.
    pub ignored_faults: u64,
    /// The number of the receiver's dead letters, which includes those of live messages.
    pub dead_letters: u64,
    /// Why the receiver of a running replay takes no messages at the moment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receiver_problem: Option<String>,
    /// What the replay leaves out.
    pub notices: Vec<String>,
    /// Why the replay has failed, or why a running one cannot continue at the moment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// What a refill stores beside the progress of its round.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RefillProgress {
    pub(super) kind: GapKind,
    /// The last part of the gap that the round covers, or `None` between two rounds.
    pub(super) last_part: Option<u32>,
    pub(super) start: RoundStart,
    /// Tells whether a gap continues this one, or live messages have come between them.
    pub(super) bypass_start: Option<u64>,
    /// By how many the results of earlier rounds have exceeded their messages. A timer can fire a round early.
    pub(super) surplus: u64,
}

impl Progress {
    /// The progress of a replay that has not begun.
    pub fn new(spec: &ReplaySpec) -> Self {
        let Position { time_ms, id } = position_before(spec.period.start);
        Self {
            last_position: (time_ms, id),
            read: 0,
            results: 0,
            ignored_faults: 0,
            outcome: None,
            is_fully_acknowledged: false,
            refill: None,
        }
    }

    pub(super) fn position(&self) -> Position {
        Position { time_ms: self.last_position.0, id: self.last_position.1 }
    }

    pub(super) fn set_position(&mut self, Position { time_ms, id }: Position) {
        self.last_position = (time_ms, id);
    }

    /// The status once the receiver has got all results so far.
    pub fn status(&self, spec: &ReplaySpec) -> ReplayStatus {
        let mut notices = spec.notices.clone();
        let (state, error) = match &self.outcome {
            None => (ReplayPhase::Running, None),
            Some(Outcome::Failed(error)) => (ReplayPhase::Failed, Some(error.clone())),
            Some(Outcome::Finished(later_notices)) => {
                notices.extend_from_slice(later_notices);
                (ReplayPhase::Finished, None)
            }
        };
        let reached_ms = if state == ReplayPhase::Finished { spec.created_ms } else { self.last_position.0 };
        ReplayStatus {
            state,
            from: format_ms(spec.period.start),
            to: format_ms(spec.period.end),
            reached: format_ms(reached_ms.clamp(spec.period.start, spec.period.end)),
            total: spec.total,
            read: self.read,
            sent: self.results,
            ignored_faults: self.ignored_faults,
            dead_letters: 0,
            receiver_problem: None,
            notices,
            error,
        }
    }
}
