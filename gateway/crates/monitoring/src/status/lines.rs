//! How the results of the checks become the lines of the report.

use tidegate_base::problems::{Component, Subject};
use tidegate_feature::status::{MAX_LISTED_ITEMS, StatusProblem, StatusSection, problem_sentence};

use super::remedies::{APPROVAL_REMEDY, remedy};

pub(super) const OK: &str = "ok";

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

    /// Returns the problems, or the summary if there are none. A healthy section with an empty summary is omitted.
    pub(super) fn list(section: StatusSection) -> Vec<Self> {
        let StatusSection { name: section, summary, mut problems } = section;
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
    use tidegate_base::problems::Condition;
    use tidegate_feature::status::StatusProblems;

    use super::*;

    #[test]
    fn long_problem_lists_are_truncated() {
        let lines_of = |count: usize| {
            let problems: StatusProblems = (0..count).map(|index| (Condition::Behind, index.to_string())).collect();
            StatusLine::list(StatusSection::new(Component::Consumers, (String::new(), problems)))
        };
        let lines = lines_of(100);
        assert_eq!((lines.len(), &*lines[5].description), (6, "and 95 more"));
        assert_eq!(lines_of(0), []);
    }
}
