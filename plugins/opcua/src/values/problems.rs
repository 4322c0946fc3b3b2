//! What the input's status shows as wrong.

use crate::settings::NodeSettings;

/// The gateway shows 64 problems.
const MAX_LISTED_NODES: usize = 50;
const INCIDENT_MS: u64 = 300_000;

/// A problem that does not belong to one node.
#[derive(Clone, Copy)]
pub(crate) enum Subject {
    Stopped,
    Revised,
    Clock,
    Namespaces,
    Overflow,
    LastConnection,
}

#[derive(Default)]
struct GeneralProblem {
    text: Option<String>,
    expires_at: Option<u64>,
}

pub(crate) struct Problems {
    /// By subject.
    general: [GeneralProblem; 6],
    by_node: Vec<Option<String>>,
    pub(crate) has_changed: bool,
}

impl Problems {
    pub(super) fn new(node_count: usize) -> Self {
        Self { general: Default::default(), by_node: vec![None; node_count], has_changed: false }
    }

    pub(crate) fn set(&mut self, subject: Subject, text: Option<String>) {
        let problem = &mut self.general[subject as usize];
        self.has_changed |= problem.text != text;
        problem.text = text;
    }

    /// Shows a past incident for five minutes.
    pub(crate) fn report_incident(&mut self, subject: Subject, text: String, now: u64) {
        self.set(subject, Some(text));
        self.general[subject as usize].expires_at = Some(now + INCIDENT_MS);
    }

    pub(crate) fn of_node(&self, index: usize) -> Option<&str> {
        self.by_node[index].as_deref()
    }

    pub(super) fn set_for_node(&mut self, index: usize, text: Option<String>) {
        self.has_changed |= self.by_node[index] != text;
        self.by_node[index] = text;
    }

    pub(crate) fn list_if_changed(&mut self, nodes: &[NodeSettings], now: u64) -> Option<Vec<String>> {
        for problem in &mut self.general {
            if problem.expires_at.is_some_and(|time| time <= now) {
                *problem = GeneralProblem::default();
                self.has_changed = true;
            }
        }
        if !std::mem::take(&mut self.has_changed) {
            return None;
        }
        let mut list: Vec<_> = self.general.iter().filter_map(|problem| problem.text.clone()).collect();
        let mut failed = nodes.iter().zip(&self.by_node).filter_map(|(node, text)| Some((node, text.as_ref()?)));
        for (node, text) in failed.by_ref().take(MAX_LISTED_NODES) {
            list.push(format!("`{}` at {}: {text}", node.name, node.address));
        }
        let unlisted = failed.count();
        if unlisted > 0 {
            list.push(format!("further nodes with problems: {unlisted}"));
        }
        Some(list)
    }
}
