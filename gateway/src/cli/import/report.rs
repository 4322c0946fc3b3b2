//! What an import prints.

use tidegate_api::import::document::{ImportOutcome, ImportedUser, ItemResult};
use tidegate_server::access::{ANONYMOUS_USER, UNKNOWN_USER};

use super::mosquitto::Findings;

/// A full store can refuse thousands of retained messages for the same reason.
const MAX_LISTED_TOPICS: usize = 20;

pub(super) struct ImportReport {
    changes: Vec<String>,
    totals: Vec<String>,
    findings: Findings,
    is_dry_run: bool,
}

impl ImportReport {
    pub(super) fn new(findings: Findings, is_dry_run: bool) -> Self {
        Self { changes: Vec::new(), totals: Vec::new(), findings, is_dry_run }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.findings.problems.is_empty()
    }

    pub(super) fn add_users(&mut self, users: &[ImportedUser], mut results: Vec<ItemResult>) {
        for (user, result) in users.iter().zip(&mut results) {
            if result.outcome == ImportOutcome::Created {
                result.note = Some(describe_access(user));
            }
        }
        self.add_items("user", users.iter().map(|user| &user.name), &results);
    }

    pub(super) fn add_items<'a>(
        &mut self,
        kind: &str,
        names: impl Iterator<Item = &'a String>,
        results: &[ItemResult],
    ) {
        for (name, result) in names.zip(results) {
            let item = format!("{kind} {name}");
            match (result.outcome, result.note.as_deref()) {
                (ImportOutcome::Created, None) => self.changes.push(format!("create {item}")),
                (ImportOutcome::Created, Some(note)) => self.changes.push(format!("create {item}: {note}")),
                (ImportOutcome::Unchanged, None) => {}
                (ImportOutcome::Unchanged, Some(note)) => self.findings.note(&item, note),
                (ImportOutcome::Conflict | ImportOutcome::Refused, note) => {
                    self.findings.problem(&item, note.unwrap_or_default());
                }
            }
        }
        self.add_totals(kind, results);
    }

    pub(super) fn add_retained<'a>(&mut self, topics: impl Iterator<Item = &'a String>, results: &[ItemResult]) {
        let mut refusals = topics.zip(results).filter_map(|(topic, result)| Some((topic, result.note.as_ref()?)));
        for (topic, reason) in refusals.by_ref().take(MAX_LISTED_TOPICS) {
            self.findings.problem(&format!("retained message {topic}"), reason);
        }
        let unlisted = refusals.count();
        if unlisted > 0 {
            self.findings.problem("retained messages", format!("{unlisted} more"));
        }
        self.add_totals("retained message", results);
    }

    fn add_totals(&mut self, kind: &str, results: &[ItemResult]) {
        let count = |outcome| results.iter().filter(|result| result.outcome == outcome).count();
        let created = count(ImportOutcome::Created);
        let unchanged = count(ImportOutcome::Unchanged);
        self.totals.push(format!("{kind}s: {created} new, {unchanged} unchanged"));
    }

    pub(super) fn lines(&self, listener_settings: &[String], gateway_url: &str) -> Vec<String> {
        let totals_heading = if self.is_dry_run { "Dry run, nothing was changed:" } else { "Imported:" };
        let sections: [(&str, &[String]); 5] = [
            ("Changes:", &self.changes),
            ("To listen where Mosquitto did, add these settings, unless the gateway has them:", listener_settings),
            ("Notes:", &self.findings.notes),
            ("Not imported:", &self.findings.problems),
            (totals_heading, &self.totals),
        ];
        let mut lines = Vec::new();
        for (heading, entries) in sections.into_iter().filter(|(_, entries)| !entries.is_empty()) {
            if !lines.is_empty() {
                lines.push(String::new());
            }
            lines.push(heading.to_owned());
            lines.extend(entries.iter().map(|entry| format!("  {entry}")));
        }
        lines.push(String::new());
        lines.push(if self.is_dry_run {
            "Next, run the command without --dry-run.".to_owned()
        } else {
            format!("Next, open the console to add your devices: {gateway_url}")
        });
        lines
    }
}

fn describe_access(user: &ImportedUser) -> String {
    let topics = if user.permissions.acl.is_empty() { "all topics" } else { "topics as in the ACL file" };
    match user.name.as_str() {
        ANONYMOUS_USER => format!("{topics}, for every client that sends no login"),
        UNKNOWN_USER => format!("{topics}, for every client with an unknown name and any password"),
        _ => topics.to_owned(),
    }
}
