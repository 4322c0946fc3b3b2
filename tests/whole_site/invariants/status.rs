//! `status` is healthy exactly when nothing is wrong.

use serde::Deserialize;

use crate::harness::Gateway;
use crate::whole_site::outages::ExpectedProblem;

#[derive(Debug, Deserialize)]
pub(super) struct StatusLine {
    part: String,
    state: String,
    about: String,
}

impl StatusLine {
    fn matches(&self, &(part, state, subject): &ExpectedProblem) -> bool {
        self.part == part && self.state == state && self.about.starts_with(subject)
    }
}

pub(super) async fn problems(gateway: &Gateway) -> Vec<StatusLine> {
    let status = gateway.get("/tidegate/v1/status").await.expect(200).json();
    let mut lines = Vec::<StatusLine>::deserialize(&status["parts"]).unwrap();
    lines.retain(|line| line.state != "ok");
    assert_eq!(status["isWell"], lines.is_empty(), "the status contradicts itself: {status}");
    lines
}

pub(super) async fn violations(
    gateway: &Gateway,
    required: &[ExpectedProblem],
    possible: &[ExpectedProblem],
) -> Vec<String> {
    let problems = problems(gateway).await;
    let mut violations = Vec::new();
    for expected in required {
        if !problems.iter().any(|problem| problem.matches(expected)) {
            violations.push(format!("the status does not list {expected:?}"));
        }
    }
    for problem in problems {
        if !required.iter().chain(possible).any(|expected| problem.matches(expected)) {
            violations.push(format!("the status wrongly lists {problem:?}"));
        }
    }
    violations
}
