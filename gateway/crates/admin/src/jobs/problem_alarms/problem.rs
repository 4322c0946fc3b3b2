//! What identifies a problem. It has no counts, times or error texts, so it stays the same while the problem lasts.

use serde::{Deserialize, Serialize};

/// What has a problem. Each subject has at most one alarm.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    /// An item of the status, such as `output influx`, or a section, such as `disk`.
    Part(String),
    Device(u64),
}

/// What is wrong with a subject. An alarm stores its causes in this form.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Cause {
    /// A state of the status, such as `failing`.
    Status(String),
    /// The device has said that it has no value of this name.
    Unavailable(String),
    /// The value of this name is too old.
    Stale(String),
    Offline,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SiteProblem {
    pub(super) subject: Subject,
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
    pub(super) fn kind(&self) -> ProblemKind {
        match self {
            Self::Status(_) => ProblemKind::Status,
            Self::Unavailable(_) => ProblemKind::Unavailable,
            Self::Stale(_) => ProblemKind::Stale,
            Self::Offline => ProblemKind::Offline,
        }
    }
}
