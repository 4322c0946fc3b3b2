//! Decides whether a revision has failed its trial.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tidegate_base::message::Tenant;
use tidegate_base::problems;
use tidegate_base::problems::{Condition, Subject};
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::ItemKind;
use tidegate_feature::status::problem_sentence;
use tidegate_monitoring::endpoint_health::EndpointHealth;
use tidegate_monitoring::plugin_uses::problem_name;
use tidegate_monitoring::queue_statistics::monitored_statistics;
use tidegate_monitoring::status::{ProblemViewer, tenant_problems};
use tidegate_plugin::PluginUsage;
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_server::http::problem::Problem;
use tidegate_site_file::revision_steps::{ItemName, ItemNames};

use super::link::link;
use super::state::Trial;

/// Connections need time after a change, and a centre may restart. A failure counts once it has lasted this long, or
/// for half of the trial.
const MAX_GRACE: Duration = Duration::from_secs(120);
/// The same for the faults of plugins. Messages are also held while a plugin is loaded.
const MAX_PLUGIN_GRACE: Duration = Duration::from_secs(5);

/// Something that does not work at the moment.
#[derive(Clone)]
pub(super) struct Failure {
    /// The item of the site file. A new one that fails to connect has never worked, so it does not count.
    item: Option<ItemName>,
    is_plugin_fault: bool,
    sentence: String,
    cause: String,
}

impl Failure {
    pub(super) fn concerns(&self, items: &ItemNames) -> bool {
        self.item.as_ref().is_some_and(|item| items.contains(item))
    }
}

/// By a key that stays the same while the failure lasts.
pub(super) type Failures = BTreeMap<String, Failure>;

/// The number of faults of the uploaded plugins that a set-up uses, by their digests.
pub(super) type FaultCounts = BTreeMap<String, u64>;

/// Finds what fails now. A plugin counts if it has more faults than in `counts`.
pub(super) async fn check(app: &Arc<Gateway>, outline: &Value, counts: &FaultCounts) -> Result<Failures, ApiError> {
    let state = app.clone();
    let checking = tokio::task::spawn_blocking(move || check_status(&state));
    let mut failures = checking.await.map_err(|_| Problem::internal("failed to collect the status"))?;
    let link_state = link(app).map_or_else(|| Err("its output does not run".to_owned()), |link| link.check());
    if let Err(cause) = link_state {
        let sentence = "The link to the central gateway is down".to_owned();
        failures.insert("link".to_owned(), Failure { item: None, is_plugin_fault: false, sentence, cause });
    }
    for UsedPlugin { label, digest, usage } in used_plugins(app, outline).await? {
        let has_new_faults = usage.faults.iter().sum::<u64>() > counts.get(&digest).copied().unwrap_or(0);
        if let Some(fault) = usage.last_fault.filter(|_| has_new_faults) {
            let sentence = format!("The plugin {label} is failing");
            let item = Some((ItemKind::Plugin, label));
            let failure = Failure { item, is_plugin_fault: true, sentence, cause: fault.reason.into() };
            failures.insert(format!("faults of {digest}"), failure);
        }
    }
    Ok(failures)
}

/// An uploaded plugin of the set-up.
struct UsedPlugin {
    label: String,
    digest: String,
    usage: PluginUsage,
}

async fn used_plugins(app: &Gateway, outline: &Value) -> Result<Vec<UsedPlugin>, ApiError> {
    let tenant = Tenant::from(DEFAULT_TENANT);
    let versions: Vec<_> = app.registry.list(&tenant).await?.into_values().flatten().collect();
    let mut used = Vec::new();
    for (label, plugin) in outline["plugins"].as_object().into_iter().flatten() {
        for version in versions.iter().filter(|version| plugin["digest"] == version.digest) {
            let usage = app.plugins.usage(&tenant, &version.id(&tenant));
            used.push(UsedPlugin { label: label.clone(), digest: version.digest.clone(), usage });
        }
    }
    Ok(used)
}

/// The labels of the plugins that have had no message since the gateway started.
pub(super) async fn uncalled_plugins(app: &Gateway, outline: &Value) -> Result<Vec<String>, ApiError> {
    let plugins = used_plugins(app, outline).await?.into_iter();
    Ok(plugins.filter(|plugin| plugin.usage.calls == 0).map(|plugin| plugin.label).collect())
}

/// Counts the faults so far, which say nothing about the next revision.
pub(super) async fn count_faults(app: &Gateway) -> Result<FaultCounts, ApiError> {
    let tenant = Tenant::from(DEFAULT_TENANT);
    let versions = app.registry.list(&tenant).await?.into_values().flatten();
    Ok(versions
        .map(|version| (version.digest.clone(), app.plugins.usage(&tenant, &version.id(&tenant)).faults.iter().sum()))
        .collect())
}

fn check_status(app: &Gateway) -> Failures {
    let tenant = Tenant::from(DEFAULT_TENANT);
    let topics = monitored_statistics(app, Some(&tenant));
    let endpoints = EndpointHealth::collect(app, &topics);
    let mut failed_uses = app.plugins.uses(Some(&tenant));
    failed_uses.retain(|plugin_use| plugin_use.has_failed());
    let mut failures = Failures::new();
    for problem in tenant_problems(app, &tenant, ProblemViewer::Administrator, None, &topics, &endpoints) {
        let Subject::Item(kind, name) = &problem.subject else { continue };
        let item = match kind {
            problems::ItemKind::Input => Some((ItemKind::Input, name.clone())),
            problems::ItemKind::Rule => Some((ItemKind::Rule, name.clone())),
            problems::ItemKind::Output => Some((ItemKind::Output, name.clone())),
            problems::ItemKind::Bridge => Some((ItemKind::Bridge, name.clone())),
            problems::ItemKind::Plugin => Some((ItemKind::Plugin, name.clone())),
            problems::ItemKind::Queue => Some((ItemKind::Subscription, name.clone())),
            problems::ItemKind::Subscription => {
                let section = app.features.sections().into_iter().find(|section| section.has_subscriptions());
                section.map(|section| (section.outline().kind, name.clone()))
            }
            _ => continue,
        };
        let is_plugin_fault = match problem.condition {
            Condition::Held | Condition::Quarantined => true,
            Condition::Faulty if *kind == problems::ItemKind::Plugin => true,
            Condition::Failing | Condition::Faulty | Condition::Offline | Condition::Refused | Condition::Rejected => {
                false
            }
            _ => continue,
        };
        let sentence = problem_sentence(&problem.subject, "", problem.condition);
        let failure = Failure { item, is_plugin_fault, sentence, cause: problem.description };
        let key = format!("{} {}", problem.subject, problem.condition);
        if *kind != problems::ItemKind::Plugin {
            failures.entry(key).or_insert(failure);
            continue;
        }
        // The name lacks the settings, and a failure under earlier ones must not excuse those of a revision.
        for plugin_use in &failed_uses {
            if problem_name(app, plugin_use).as_ref() == Some(name) {
                let key = format!("{key} {:08x}", plugin_use.key().fingerprint);
                failures.entry(key).or_insert_with(|| failure.clone());
            }
        }
    }
    failures
}

/// Follows the failures during one run of a trial. It does no I/O.
pub(super) struct TrialWatch {
    duration: Duration,
    /// When each present failure was first seen, as the time since the start.
    since: BTreeMap<String, Duration>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Undecided,
    Passed,
    /// With a sentence that quotes nothing, followed by the causes.
    Failed(Vec<String>),
}

impl TrialWatch {
    pub(super) fn new(duration: Duration) -> Self {
        Self { duration, since: BTreeMap::new() }
    }

    /// A trial does not end while a new failure is in its grace period.
    pub(super) fn observe(&mut self, trial: &Trial, mut failures: Failures, elapsed: Duration) -> Verdict {
        failures.retain(|key, failure| {
            let has_existed = failure.item.as_ref().is_none_or(|item| trial.earlier_items.contains(item));
            let is_excused = trial.earlier_failures.contains(key) || failure.concerns(&trial.next.removed);
            !is_excused && (has_existed || failure.is_plugin_fault)
        });
        self.since.retain(|key, _| failures.contains_key(key));
        for (key, failure) in &failures {
            let since = *self.since.entry(key.clone()).or_insert(elapsed);
            let grace = if failure.is_plugin_fault { MAX_PLUGIN_GRACE } else { MAX_GRACE };
            if elapsed - since >= grace.min(self.duration / 2) {
                let causes = failures.values().map(|failure| format!("{}: {}", failure.sentence, failure.cause));
                return Verdict::Failed([failure.sentence.clone()].into_iter().chain(causes).collect());
            }
        }
        if failures.is_empty() && elapsed >= self.duration { Verdict::Passed } else { Verdict::Undecided }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::revisions::state::Installation;

    /// Returns the second of the verdict, and whether the trial has passed. `failing` gives the inputs that fail then.
    fn run(failing: impl Fn(u64) -> &'static [&'static str]) -> (u64, bool) {
        let input = |name: &str| (ItemKind::Input, name.to_owned());
        let trial = Trial {
            next: Installation::default(),
            is_applied: true,
            kept: BTreeSet::new(),
            earlier_edits: BTreeSet::new(),
            earlier_items: [input("good"), input("broken")].into(),
            new_guests: Vec::new(),
            earlier_failures: ["broken".to_owned()].into(),
            earlier_file: None,
            starts: 0,
            failure: None,
        };
        let failure = |name: &&str| {
            let failure = Failure {
                item: Some(input(name)),
                is_plugin_fault: false,
                sentence: String::new(),
                cause: String::new(),
            };
            ((*name).to_owned(), failure)
        };
        let mut watch = TrialWatch::new(Duration::from_secs(300));
        for second in 0.. {
            match watch.observe(&trial, failing(second).iter().map(failure).collect(), Duration::from_secs(second)) {
                Verdict::Undecided => {}
                verdict => return (second, verdict == Verdict::Passed),
            }
        }
        unreachable!("the loop has no end")
    }

    #[test]
    fn only_a_lasting_failure_of_what_has_worked_fails_a_trial() {
        assert_eq!(run(|_| &["broken", "new"]), (300, true));
        assert_eq!(run(|second| if second % 100 < 90 { &["good"] } else { &[] }), (390, true));
        assert_eq!(run(|second| if second >= 10 { &["good"] } else { &[] }), (130, false));
        assert_eq!(run(|second| if second >= 299 { &["good"] } else { &[] }), (419, false));
    }
}
