//! The texts of the alarms.
//!
//! They consist of names and fixed phrases. The descriptions of the status are not used: they are too long for a phone,
//! and can quote addresses, payloads and user names, which neither a chat service nor every reader of alarms may see.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_base::problems::{Condition, ItemKind, Subject};
use tidegate_base::text::shorten;
use tidegate_feature::status::problem_sentence;

use super::problem::{AlarmSubject, Cause, ProblemKind, SiteProblem};

const MAX_LISTED_NAMES: usize = 3;
const MAX_NAME_CHARS: usize = 60;

/// The text of a subject's alarm. It omits the name of a device, which is the alarm's source. `label_of` returns what
/// users call a value.
pub(super) fn describe(subject: &AlarmSubject, causes: &BTreeSet<Cause>, label_of: impl Fn(&str) -> String) -> String {
    let mut by_kind = BTreeMap::<ProblemKind, Vec<String>>::new();
    for cause in causes {
        let item = match cause {
            Cause::Status(state) => describe_state(subject, *state),
            Cause::Unavailable(name) | Cause::Stale(name) => shorten(&label_of(name), MAX_NAME_CHARS).into_owned(),
            Cause::Offline => String::new(),
        };
        by_kind.entry(cause.kind()).or_default().push(item);
    }
    let sentences = by_kind.into_iter().map(|(kind, items)| match kind {
        ProblemKind::Status => items.join(". "),
        ProblemKind::Unavailable => format!("No value for {}", list(&items, ", ")),
        ProblemKind::Stale => format!("No recent reading of {}", list(&items, ", ")),
        ProblemKind::Offline => "Offline".to_owned(),
    });
    sentences.collect::<Vec<_>>().join(". ")
}

/// The text of the summary, which names the `added` problems and counts the `earlier` ones.
pub(super) fn summarize(added: &[SiteProblem], earlier: usize, name_of: impl Fn(u64) -> String) -> String {
    let mut by_kind = BTreeMap::<ProblemKind, BTreeMap<&AlarmSubject, &Cause>>::new();
    for SiteProblem { subject, cause } in added {
        by_kind.entry(cause.kind()).or_default().entry(subject).or_insert(cause);
    }
    let to_item = |(subject, cause): (&AlarmSubject, &Cause)| match (subject, cause) {
        (AlarmSubject::Device(id), _) => shorten(&name_of(*id), MAX_NAME_CHARS).into_owned(),
        (part, Cause::Status(state)) => describe_state(part, *state),
        (AlarmSubject::Part(part), _) => part.to_string(),
    };
    let mut sentences = Vec::new();
    for (kind, subjects) in by_kind {
        let items: Vec<_> = subjects.into_iter().map(to_item).collect();
        let devices = if items.len() == 1 { "1 device".to_owned() } else { format!("{} devices", items.len()) };
        sentences.push(match kind {
            ProblemKind::Status => list(&items, "; "),
            ProblemKind::Unavailable => format!("{devices} without a value: {}", list(&items, ", ")),
            ProblemKind::Stale => format!("{devices} without a recent reading: {}", list(&items, ", ")),
            ProblemKind::Offline => format!("{devices} offline: {}", list(&items, ", ")),
        });
    }
    if earlier > 0 {
        sentences.push(format!("{} problems in all", earlier + added.len()));
    }
    sentences.join(". ")
}

fn list(items: &[String], separator: &str) -> String {
    match items.split_at_checked(MAX_LISTED_NAMES) {
        Some((first, more)) if !more.is_empty() => format!("{} and {} more", first.join(separator), more.len()),
        _ => items.join(separator),
    }
}

fn describe_state(subject: &AlarmSubject, state: Condition) -> String {
    match subject {
        AlarmSubject::Part(part) => problem_sentence(part, "", state),
        AlarmSubject::Device(id) => problem_sentence(&Subject::item(ItemKind::Device, id), "", state),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_become_short_sentences() {
        let states = [Condition::Failing, Condition::Open].map(Cause::Status);
        let text =
            describe(&AlarmSubject::Part(Subject::item(ItemKind::Output, "influx")), &states.into(), str::to_owned);
        assert_eq!(text, "The output influx is failing. The output influx needs attention");

        let stale = ["a", "b", "c", "d"].map(|name| Cause::Stale(name.into()));
        let causes = stale.into_iter().chain([Cause::Unavailable("x".repeat(256))]).collect();
        let expected = format!("No value for {}…. No recent reading of A, B, C and 1 more", "X".repeat(60));
        assert_eq!(describe(&AlarmSubject::Device(1), &causes, str::to_uppercase), expected);
    }

    #[test]
    fn summary_counts_devices_and_names_the_first() {
        let offline = (0..100).map(|id| SiteProblem { subject: AlarmSubject::Device(id), cause: Cause::Offline });
        let disk = SiteProblem {
            subject: AlarmSubject::Part(Subject::from_key("disk", &[]).expect("a known condition")),
            cause: Cause::Status(Condition::Filling),
        };
        let added: Vec<_> = offline.chain([disk]).collect();
        let expected = "The disk is filling up. 100 devices offline: d0, d1, d2 and 97 more. 103 problems in all";
        assert_eq!(summarize(&added, 2, |id| format!("d{id}")), expected);
    }
}
