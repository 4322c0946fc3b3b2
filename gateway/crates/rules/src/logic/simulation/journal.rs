//! What an observer of the site sees. The oracle knows nothing else, and a failure prints the end of it.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;

use jiff::Timestamp;
use tidegate_input::command::CommandState;
use tidegate_store::PreviousRun;

use super::sensor_quality::SensorHealth;
use crate::logic::Cause;
use crate::spec::Name;

const MAX_ENTRIES: usize = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Issuer {
    Rule,
    Person,
}

/// Why a device has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangeCause {
    Command(Issuer),
    Hand,
    Restart,
    /// A lease or a revert timer has run out.
    Timer,
}

#[derive(Clone, Debug)]
pub(super) enum Observation {
    /// Only for the reader of a failure.
    Remark(#[expect(dead_code, reason = "it is only printed")] String),
    Started(PreviousRun),
    Stopped,
    /// The commit of a step has failed, and the rules are loaded again.
    Reloaded,
    RulesCreated,
    RulesEdited,
    /// They are deleted, or have another target now.
    RulesRemoved,
    /// The circuit is about to get rules of another kind, or with other options.
    KindEdited {
        flips_safe_state: bool,
        was_off_delay: bool,
    },
    /// The gateway's clock or the sensor's has been set.
    ClockSet,
    /// The sensor's health has changed.
    Sensor(SensorHealth),
    /// The rules have been told that the sensor's value has become stale.
    ShownAsStale,
    /// The sensor has sent a reading.
    Measured,
    /// A reading has reached the gateway.
    Reading {
        value: f64,
        is_backlog: bool,
    },
    /// A reading has reached the gateway, which takes its time for that of the past.
    LateReading {
        value: f64,
    },
    /// A reading has reached the gateway, which takes it for a forecast.
    Forecast,
    /// A reading that the failing store had refused has been sent again, and is stored.
    RepetitionStored,
    /// The gateway's clock has passed the time of a daily rule.
    TimeCame {
        is_on: bool,
    },
    RuleRequested {
        command: u64,
        rule: Name,
        is_on: bool,
        reading: Option<f64>,
        #[expect(dead_code, reason = "it is only printed, so that the oracle does not rely on the engine's word")]
        cause: Cause,
    },
    PersonRequested {
        command: u64,
        is_on: bool,
    },
    Finished {
        issuer: Issuer,
        is_on: bool,
        state: CommandState,
    },
    /// The device has carried out a command.
    Executed {
        command: u64,
        issuer: Issuer,
        is_on: bool,
    },
    CommandLost,
    Changed {
        is_on: bool,
        cause: ChangeCause,
    },
    /// A report of the device has reached the gateway.
    Reported {
        is_on: bool,
    },
    ReportedOnline {
        is_stored: bool,
    },
    Connected,
    Disconnected,
}

#[derive(Clone)]
pub(super) struct Entry {
    pub(super) true_ms: i64,
    pub(super) wall_ms: i64,
    /// The index of the circuit, or `None` if the observation concerns all circuits.
    pub(super) circuit: Option<usize>,
    pub(super) observation: Observation,
}

/// How often each fault, check and exception has occurred.
#[derive(Default)]
pub(super) struct Coverage(pub(super) BTreeMap<&'static str, u64>);

impl Coverage {
    pub(super) fn count(&mut self, name: &'static str) {
        *self.0.entry(name).or_default() += 1;
    }
}

#[derive(Default)]
pub(super) struct Journal {
    /// The entries that the oracle has not seen yet.
    pub(super) unread: VecDeque<Entry>,
    read: VecDeque<Entry>,
}

impl Journal {
    pub(super) fn archive(&mut self, entry: Entry) {
        if self.read.len() == MAX_ENTRIES {
            self.read.pop_front();
        }
        self.read.push_back(entry);
    }

    /// The last entries that concern a circuit, with times in UTC.
    pub(super) fn describe(&self, circuit: usize, count: usize) -> String {
        let is_shown = |entry: &&Entry| {
            entry.circuit.is_none_or(|own| own == circuit) && !matches!(entry.observation, Observation::Measured)
        };
        let entries: Vec<_> = self.read.iter().filter(is_shown).collect();
        let time = |ms| Timestamp::from_millisecond(ms).unwrap().strftime("%m-%d %T");
        let mut text = "true time       gateway's time\n".to_owned();
        for Entry { true_ms, wall_ms, observation, .. } in &entries[entries.len().saturating_sub(count)..] {
            writeln!(text, "{}  {}  {observation:?}", time(*true_ms), time(*wall_ms)).unwrap();
        }
        text
    }
}
