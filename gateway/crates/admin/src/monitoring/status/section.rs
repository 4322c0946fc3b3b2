//! The results of the checks, and how they become the lines of the report.

use std::time::Duration;
use tidegate_base::problems::{Component, Condition, Subject};

use super::remedies::{APPROVAL_REMEDY, remedy};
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
    /// Whether the subject belongs to another tenant than the viewer.
    pub(super) is_foreign: bool,
    /// Whether it is only that announced devices need approval, for which the console has a notice of its own.
    pub(super) awaits_approval: bool,
}

impl StatusProblem {
    /// `of_tenant` is a [`super::tenant_suffix`].
    pub(super) fn about(subject: Subject, of_tenant: &str, state: Condition, description: String) -> Self {
        let sentence = problem_sentence(&subject, of_tenant, state);
        let is_foreign = !of_tenant.is_empty();
        Self { subject: Some(subject), is_foreign, ..Self::saying(sentence, state, description) }
    }

    /// A problem of the section as a whole, with its own sentence.
    pub(super) fn saying(sentence: String, state: Condition, description: String) -> Self {
        Self { sentence: Some(sentence), ..(state, description).into() }
    }
}

impl From<(Condition, String)> for StatusProblem {
    fn from((state, description): (Condition, String)) -> Self {
        Self { state, subject: None, description, sentence: None, is_foreign: false, awaits_approval: false }
    }
}

/// What the checks of one component have found.
pub(super) struct StatusSection {
    pub(super) name: Component,
    summary: String,
    /// Most severe first.
    pub(super) problems: Vec<StatusProblem>,
}

/// One line of the report. The fields after `description` are only set for a problem.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct StatusLine {
    pub(super) section: &'static str,
    pub(super) state: &'static str,
    pub(super) description: String,
    pub(super) sentence: Option<String>,
    /// Only a subject of the viewer's tenant.
    pub(super) subject: Option<Subject>,
    pub(super) remedy: Option<&'static str>,
    pub(super) awaits_approval: bool,
}

impl StatusLine {
    pub(super) fn ok(section: Component, description: String) -> Self {
        Self { section: section.as_str(), state: OK, description, ..Self::default() }
    }

    fn of_problem(section: Component, problem: StatusProblem) -> Self {
        let StatusProblem { state, subject, description, sentence, is_foreign, awaits_approval } = problem;
        let sentence = sentence.unwrap_or_else(|| problem_sentence(&Subject::Component(section), "", state));
        let remedy = if awaits_approval { APPROVAL_REMEDY } else { remedy(section, subject.as_ref(), state) };
        Self {
            section: section.as_str(),
            state: state.as_str(),
            description,
            sentence: Some(sentence),
            subject: subject.filter(|_| !is_foreign),
            remedy: Some(remedy),
            awaits_approval,
        }
    }
}

impl StatusSection {
    pub(super) fn new(name: Component, (summary, problems): (String, Vec<impl Into<StatusProblem>>)) -> Self {
        Self { name, summary, problems: problems.into_iter().map(Into::into).collect() }
    }

    /// Returns the problems, or the summary if there are none. A healthy section with an empty summary is omitted.
    pub(super) fn into_lines(self) -> Vec<StatusLine> {
        let Self { name: section, summary, mut problems } = self;
        if problems.is_empty() && !summary.is_empty() {
            return vec![StatusLine::ok(section, summary)];
        }
        let unlisted = problems.split_off(problems.len().min(MAX_LISTED_ITEMS));
        let mut lines: Vec<_> = problems.into_iter().map(|problem| StatusLine::of_problem(section, problem)).collect();
        if let Some(first) = unlisted.first() {
            let sentence = format!("More problems are not listed ({section})");
            let more = StatusProblem::saying(sentence, first.state, format!("and {} more", unlisted.len()));
            lines.push(StatusLine { remedy: None, ..StatusLine::of_problem(section, more) });
        }
        lines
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
