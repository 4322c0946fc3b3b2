//! The results of the checks, and how they become the lines of the report.

use std::time::Duration;
use tidegate_base::problems::{Component, Condition, Subject};

use super::sentences::problem_sentence;

pub(super) const NEARLY_FULL_PERCENT: u64 = 80;
/// How long a refused publication or a dropped message or record counts as a problem: long enough for a check that runs
/// every few minutes to see it.
pub(crate) const REFUSAL_WARNING_PERIOD: Duration = Duration::from_secs(15 * 60);
/// The number of problems listed per section. The rest are only counted, so that the report fits on a screen.
pub(super) const MAX_LISTED_ITEMS: usize = 5;
pub(super) const OK: &str = "ok";

/// Pairs of condition and description, most severe first.
pub(super) type StatusProblems = Vec<(Condition, String)>;

/// Something that needs attention.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StatusProblem {
    pub(super) state: Condition,
    /// The item that has the problem, such as `input plugs`, or `None` for the section as a whole. Unlike the
    /// description, it stays the same while the problem lasts, and quotes no error.
    pub(super) subject: Option<Subject>,
    pub(super) description: String,
    /// What [`problem_sentence`] returns, or something more precise that is as stable. `None` stands for the sentence
    /// of the section and the state.
    pub(super) sentence: Option<String>,
}

impl StatusProblem {
    /// `of_tenant` is a [`super::tenant_suffix`].
    pub(super) fn about(subject: Subject, of_tenant: &str, state: Condition, description: String) -> Self {
        let sentence = problem_sentence(&subject, of_tenant, state);
        Self { state, subject: Some(subject), description, sentence: Some(sentence) }
    }

    /// A problem of the section as a whole, with its own sentence.
    pub(super) fn saying(sentence: String, state: Condition, description: String) -> Self {
        Self { state, subject: None, description, sentence: Some(sentence) }
    }
}

impl From<(Condition, String)> for StatusProblem {
    fn from((state, description): (Condition, String)) -> Self {
        Self { state, subject: None, description, sentence: None }
    }
}

/// What the checks of one component have found.
pub(super) struct StatusSection {
    pub(super) name: Component,
    summary: String,
    /// Most severe first.
    pub(super) problems: Vec<StatusProblem>,
}

/// One line of the report.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StatusLine {
    pub(super) section: &'static str,
    pub(super) state: &'static str,
    pub(super) description: String,
    /// Only a problem has one.
    pub(super) sentence: Option<String>,
}

impl StatusSection {
    pub(super) fn new(name: Component, (summary, problems): (String, Vec<impl Into<StatusProblem>>)) -> Self {
        Self { name, summary, problems: problems.into_iter().map(Into::into).collect() }
    }

    /// Returns the problems, or the summary if there are none. A healthy section with an empty summary is omitted.
    pub(super) fn into_lines(self) -> Vec<StatusLine> {
        let Self { name: section, summary, mut problems } = self;
        if problems.is_empty() && !summary.is_empty() {
            return vec![StatusLine { section: section.as_str(), state: OK, description: summary, sentence: None }];
        }
        let more = problems.len().saturating_sub(MAX_LISTED_ITEMS);
        if more > 0 {
            let state = problems[MAX_LISTED_ITEMS].state;
            problems.truncate(MAX_LISTED_ITEMS);
            let sentence = format!("More problems are not listed ({section})");
            problems.push(StatusProblem::saying(sentence, state, format!("and {more} more")));
        }
        let to_line = |StatusProblem { state, description, sentence, .. }| {
            let sentence = sentence.unwrap_or_else(|| problem_sentence(&Subject::Component(section), "", state));
            StatusLine { section: section.as_str(), state: state.as_str(), description, sentence: Some(sentence) }
        };
        problems.into_iter().map(to_line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_problem_lists_are_truncated() {
        let lines_of = |count: usize| {
            let problems: StatusProblems = (0..count).map(|index| (Condition::Behind, index.to_string())).collect();
            StatusSection::new(Component::Consumers, (String::new(), problems)).into_lines()
        };
        let lines = lines_of(100);
        assert_eq!((lines.len(), &*lines[5].description), (6, "and 95 more"));
        assert_eq!(lines_of(0), []);
    }
}
