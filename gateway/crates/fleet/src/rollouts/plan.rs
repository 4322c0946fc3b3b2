//! Decides which revision each site is to run, and explains why one does not. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::messages::{AttemptState, RevisionReport, RolloutOptions};
use crate::sites::{SiteState, SiteStatus};

/// The offer of one revision. It is stored as JSON.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Rollout {
    /// A later roll-out has a higher id.
    pub id: u64,
    /// The number of its revision.
    pub revision: u32,
    /// The sites that get it first.
    pub first_sites: Vec<String>,
    /// Whether all other sites get it too.
    pub is_promoted: bool,
    /// Why no further site gets it, if it has been stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<String>,
    /// Whether a failure has stopped it, and not a user.
    #[serde(default)]
    pub has_failed: bool,
    /// The user who has started or promoted it.
    pub by: String,
    /// How sites apply it.
    pub options: RolloutOptions,
}

impl Rollout {
    /// Whether the roll-out is for this site.
    pub fn includes(&self, site: &str) -> bool {
        self.is_promoted || self.first_sites.iter().any(|name| name == site)
    }
}

/// Which revision a site runs, and why it is behind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct SiteRevision {
    /// What the site says that it runs, which may be on trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub running: Option<u32>,
    /// What it is to run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wanted: Option<u32>,
    /// How far it has got.
    pub state: RevisionState,
    /// Explanations of the state. An error in the file has its line.
    pub reasons: Vec<String>,
}

/// How far a site has got with its roll-out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum RevisionState {
    /// Something has failed during the trial, and the site has gone back.
    Failed,
    /// The revision does not fit the site, which has changed nothing.
    Refused,
    /// The site cannot begin, because it is not connected or shares its key. It catches up later.
    Away,
    /// The site has not begun.
    Waiting,
    /// It is downloading the revision.
    Downloading,
    /// It runs the revision, and goes back if something fails.
    Trial,
    /// It runs a revision whose roll-out has been stopped, or is not known here.
    Ahead,
    /// Its configuration does not accept revisions.
    Unmanaged,
    /// It has nothing to do.
    Current,
}

impl fmt::Display for RevisionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(serde_json::json!(self).as_str().unwrap_or_default())
    }
}

/// The roll-outs, oldest first.
#[derive(Clone, Default)]
pub(super) struct RolloutPlan(pub(super) Vec<Rollout>);

impl RolloutPlan {
    pub(super) fn get(&self, id: u64) -> Option<&Rollout> {
        self.0.iter().find(|rollout| rollout.id == id)
    }

    fn target(&self, site: &str) -> Option<&Rollout> {
        self.0.iter().rev().find(|rollout| rollout.stopped.is_none() && rollout.includes(site))
    }

    /// The roll-out that a site with this report should take now.
    pub(super) fn offer(&self, site: &str, report: &RevisionReport) -> Option<&Rollout> {
        self.target(site).filter(|target| target.id > report.rollout)
    }

    /// The revisions whose latest roll-out has failed. A later one that succeeds shows that the cause lay elsewhere.
    pub(super) fn failed_revisions(&self) -> BTreeSet<u32> {
        let latest = BTreeMap::from_iter(self.0.iter().map(|rollout| (rollout.revision, rollout.has_failed)));
        latest.into_iter().filter(|(_, has_failed)| *has_failed).map(|(revision, _)| revision).collect()
    }

    /// Whether a revision has gone to all sites before, without a failure.
    pub(super) fn is_proven(&self, revision: u32) -> bool {
        let of_revision = || self.0.iter().filter(|rollout| rollout.revision == revision);
        of_revision().any(|rollout| rollout.is_promoted) && !of_revision().any(|rollout| rollout.has_failed)
    }

    /// The roll-outs that must be kept: the newest, the one that new sites get, and the one before that, to go back to.
    pub(super) fn in_use(&self) -> impl Iterator<Item = &Rollout> {
        let promoted = self.0.iter().rev().filter(|rollout| rollout.is_promoted && rollout.stopped.is_none());
        self.0.last().into_iter().chain(promoted.take(2))
    }

    /// Returns `None` if revisions do not concern the site.
    pub(super) fn progress(&self, site: &SiteStatus) -> Option<SiteRevision> {
        let target = self.target(&site.name);
        let wanted = target.map(|target| target.revision);
        let Some(report) = site.report.as_ref().and_then(|report| report.revisions.as_ref()) else {
            let (state, reason) = match &site.report {
                None => (
                    if site.state == SiteState::Connected { RevisionState::Waiting } else { RevisionState::Away },
                    "it has not sent a report yet",
                ),
                Some(_) => (
                    RevisionState::Unmanaged,
                    "it accepts no revisions; set rollouts.accept_from in its configuration, after an upgrade if its \
                     version lacks that setting",
                ),
            };
            return target.map(|_| SiteRevision { running: None, wanted, state, reasons: vec![reason.to_owned()] });
        };
        let progress = |state, reasons| SiteRevision { running: report.revision, wanted, state, reasons };
        let target_id = target.map_or(0, |target| target.id);
        if let Some(attempt) = report.attempt.as_ref().filter(|attempt| attempt.rollout >= target_id) {
            let state = match attempt.state {
                AttemptState::Downloading => RevisionState::Downloading,
                AttemptState::Trial => RevisionState::Trial,
                AttemptState::Refused => RevisionState::Refused,
                AttemptState::Failed => RevisionState::Failed,
            };
            let running = if state == RevisionState::Trial { Some(attempt.revision) } else { report.revision };
            let wanted = Some(attempt.revision);
            if matches!(state, RevisionState::Downloading | RevisionState::Trial) && !site.state.is_reachable() {
                let reasons = vec![format!("it is {}, and was last seen during the download or the trial", site.state)];
                return Some(SiteRevision { running, wanted, state: RevisionState::Away, reasons });
            }
            return Some(SiteRevision { running, wanted, state, reasons: attempt.reasons.clone() });
        }
        Some(if report.rollout == target_id {
            let is_first = target.is_some_and(|target| !target.is_promoted);
            progress(RevisionState::Current, if is_first { promotion_warnings(site, report) } else { Vec::new() })
        } else if report.rollout > target_id {
            let reason = match self.get(report.rollout) {
                Some(_) => "the roll-out of its revision has been stopped; promote a revision to replace it",
                None => "this gateway does not know its revision, as after a restore; create or promote a revision",
            };
            progress(RevisionState::Ahead, vec![reason.to_owned()])
        } else {
            let (state, reason) = explain_delay(site, report);
            let trial = report.attempt.as_ref().filter(|attempt| attempt.state == AttemptState::Trial);
            let running = trial.map(|trial| trial.revision).or(report.revision);
            SiteRevision { running, ..progress(state, Vec::from_iter(reason)) }
        })
    }
}

/// What an operator should know about a passed trial before promoting its revision.
fn promotion_warnings(site: &SiteStatus, report: &RevisionReport) -> Vec<String> {
    let describe = |name: &String| format!("no message has reached the plugin {name}, so the trial has not tested it");
    let mut warnings: Vec<_> = report.untried_plugins.iter().map(describe).collect();
    if site.report.as_ref().is_some_and(|health| health.problem_count > 0) {
        warnings.push(format!("it has problems; see `tidegate site show {}`", site.name));
    }
    warnings
}

fn explain_delay(site: &SiteStatus, report: &RevisionReport) -> (RevisionState, Option<String>) {
    if site.is_key_shared {
        return (RevisionState::Away, Some("several gateways use its key, so none of them gets revisions".to_owned()));
    }
    if !site.state.is_reachable() {
        return (RevisionState::Away, Some(format!("it is {}, and catches up once it connects", site.state)));
    }
    let trial = report.attempt.as_ref().filter(|attempt| attempt.state == AttemptState::Trial);
    (RevisionState::Waiting, trial.map(|trial| format!("it is ending the trial of revision {}", trial.revision)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rollout(id: u64, first_site: &str, is_promoted: bool, has_failed: bool) -> Rollout {
        Rollout {
            id,
            revision: id as u32,
            first_sites: vec![first_site.to_owned()],
            is_promoted,
            stopped: has_failed.then(String::new),
            has_failed,
            by: String::new(),
            options: RolloutOptions::default(),
        }
    }

    #[test]
    fn a_site_is_offered_its_newest_rollout_and_never_an_older_one() {
        let plan = RolloutPlan(vec![
            rollout(1, "north", true, false),
            rollout(2, "north", true, false),
            rollout(3, "north", true, false),
            rollout(4, "north", true, true),
            rollout(5, "south", false, false),
        ]);
        let offer = |site, rollout| plan.offer(site, &RevisionReport { rollout, ..Default::default() }).map(|it| it.id);
        assert_eq!(offer("east", 0), Some(3));
        assert_eq!(offer("east", 3), None);
        assert_eq!(offer("north", 4), None, "a stop takes no site back");
        assert_eq!(offer("south", 4), Some(5));
        assert_eq!(offer("south", 9), None, "a restored centre takes no site back");
        assert_eq!([3, 4, 5].map(|revision| plan.is_proven(revision)), [true, false, false]);
        assert_eq!(Vec::from_iter(plan.in_use().map(|rollout| rollout.id)), [5, 3, 2]);
    }

    #[test]
    fn a_revision_counts_as_failed_until_it_is_rolled_out_again() {
        let mut plan = RolloutPlan(vec![rollout(1, "north", true, true), rollout(2, "north", false, true)]);
        plan.0.push(Rollout { revision: 1, ..rollout(3, "north", true, false) });
        assert_eq!(plan.failed_revisions(), BTreeSet::from([2]));
    }
}
