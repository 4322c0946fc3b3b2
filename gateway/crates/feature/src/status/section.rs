//! The results of a check.

use std::time::Duration;

use tidegate_base::problems::{Component, Condition, Subject};

use super::sentences::problem_sentence;

/// From this share of a limit, something counts as filling up.
pub const NEARLY_FULL_PERCENT: u64 = 80;
/// How long a refused publication or a dropped message or record counts as a problem: long enough for a check that runs
/// every few minutes to see it.
pub const REFUSAL_WARNING_PERIOD: Duration = Duration::from_secs(15 * 60);
/// The number of problems listed per section. The rest are only counted, so that the report fits on a screen.
pub const MAX_LISTED_ITEMS: usize = 5;

/// Pairs of condition and description, most severe first.
pub type StatusProblems = Vec<(Condition, String)>;

/// Something that needs attention.
#[derive(Debug, PartialEq, Eq)]
pub struct StatusProblem {
    /// What is wrong.
    pub state: Condition,
    /// The item that has the problem, such as `input plugs`, or `None` for the section as a whole. Unlike the
    /// description, it stays the same while the problem lasts, and quotes no error.
    pub subject: Option<Subject>,
    /// The details, which can have counts, times and a command.
    pub description: String,
    /// What [`problem_sentence`] returns, or something more precise that is as stable. `None` stands for the sentence
    /// of the section and the state.
    pub sentence: Option<String>,
    /// Whether the subject belongs to another tenant than the viewer.
    pub is_foreign: bool,
    /// Whether it is only that announced devices need approval, for which the console has a notice of its own.
    pub awaits_approval: bool,
}

impl StatusProblem {
    /// `of_tenant` is a [`super::tenant_suffix`].
    pub fn about(subject: Subject, of_tenant: &str, state: Condition, description: String) -> Self {
        let sentence = problem_sentence(&subject, of_tenant, state);
        let is_foreign = !of_tenant.is_empty();
        Self { subject: Some(subject), is_foreign, ..Self::saying(sentence, state, description) }
    }

    /// A problem of the section as a whole, with its own sentence.
    pub fn saying(sentence: String, state: Condition, description: String) -> Self {
        Self { sentence: Some(sentence), ..(state, description).into() }
    }
}

impl From<(Condition, String)> for StatusProblem {
    fn from((state, description): (Condition, String)) -> Self {
        Self { state, subject: None, description, sentence: None, is_foreign: false, awaits_approval: false }
    }
}

/// What the checks of one component have found.
pub struct StatusSection {
    /// The component that was checked.
    pub name: Component,
    /// Shown if there is no problem. A healthy section without one is omitted.
    pub summary: String,
    /// Most severe first.
    pub problems: Vec<StatusProblem>,
}

impl StatusSection {
    /// Takes the summary and the problems, as checks return them.
    pub fn new(name: Component, (summary, problems): (String, Vec<impl Into<StatusProblem>>)) -> Self {
        Self { name, summary, problems: problems.into_iter().map(Into::into).collect() }
    }
}
