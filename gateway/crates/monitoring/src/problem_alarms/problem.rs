//! What identifies the problems that become alarms: those of the status, and those of devices.

use serde::{Deserialize, Serialize};
use tidegate_base::problems::{Condition, Subject};
use tidegate_base::text::shorten;

/// The subject is part of the alarm's type, whose length is limited.
const MAX_SUBJECT_CHARS: usize = 100;

/// What has a problem. Each subject has at most one alarm.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AlarmSubject {
    /// An item of the status, such as `output influx`, or a section, such as `disk`.
    Part(Subject),
    Device(u64),
}

impl AlarmSubject {
    pub(super) fn part(subject: Subject) -> Self {
        Self::Part(match subject {
            Subject::Item(kind, name) => {
                Subject::item(kind, shorten(&name, MAX_SUBJECT_CHARS - kind.as_str().len() - " ".len()))
            }
            other => other,
        })
    }

    pub(super) fn device(&self) -> Option<u64> {
        match self {
            Self::Device(id) => Some(*id),
            Self::Part(_) => None,
        }
    }
}

/// What is wrong with a subject. An alarm stores its causes in this form.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Cause {
    /// A problem of the status.
    Status(Condition),
    /// The device has said that it has no value of this name.
    Unavailable(String),
    /// The value of this name is too old.
    Stale(String),
    Offline,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SiteProblem {
    pub(super) subject: AlarmSubject,
    pub(super) cause: Cause,
}

/// Problems of one kind that begin together probably have one reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProblemKind {
    Status,
    Unavailable,
    Stale,
    Offline,
}

impl Cause {
    /// The degraded mode is never a passing glitch, and a gateway with a failing disk may not live to report it later.
    pub(super) fn is_urgent(&self) -> bool {
        *self == Self::Status(Condition::Degraded)
    }

    pub(super) fn kind(&self) -> ProblemKind {
        match self {
            Self::Status(_) => ProblemKind::Status,
            Self::Unavailable(_) => ProblemKind::Unavailable,
            Self::Stale(_) => ProblemKind::Stale,
            Self::Offline => ProblemKind::Offline,
        }
    }
}
