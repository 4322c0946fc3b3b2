//! What a site remembers about its revisions, in the table `revision_state`. Later releases must be able to read it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_core::error::ApiError;
use tidegate_feature::site_file::{ItemKind, SectionShape};
use tidegate_feature::{Features, Gateway};
use tidegate_server::http::json_response::to_json;
use tidegate_site_file::ShortHash;
use tidegate_site_file::revision_steps::{ItemHashes, ItemName, ItemNames};
use tidegate_store::Statement;

use crate::revisions::SiteRevisions;
use crate::rollouts::{AttemptState, RevisionAttempt, RevisionFiles, RevisionOffer, RevisionReport};

/// Whether the items of a kind do something by themselves, so that a local addition is worth showing.
fn is_active(features: Features, kind: ItemKind) -> bool {
    match kind {
        ItemKind::Input | ItemKind::Rule | ItemKind::Output | ItemKind::Subscription | ItemKind::Bridge => true,
        // Clients create the items of an optional section.
        ItemKind::Feature(_) => features.outline(kind).is_some_and(|outline| outline.shape != SectionShape::Optional),
        _ => false,
    }
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct StoredRevisions {
    /// The last revision that has passed its trial, or else the startup file.
    pub(super) current: Installation,
    pub(super) trial: Option<Trial>,
    /// The last roll-out that has failed here. It is not tried again.
    pub(super) failure: Option<RevisionAttempt>,
    /// A download or a refusal. Both are repeated after a restart.
    #[serde(skip)]
    pub(super) pending: Option<RevisionAttempt>,
    /// The digests of the files of the revision that is being downloaded.
    #[serde(skip)]
    pub(super) pending_files: Vec<String>,
    /// Whether the set-up is being changed.
    #[serde(skip)]
    pub(super) is_changing: bool,
}

/// A revision, or the startup file, as this site has applied it.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Installation {
    pub(super) offer: Option<RevisionOffer>,
    /// The digests of its manifest and its other files.
    pub(super) files: Vec<String>,
    /// Its items with this site's variables.
    pub(super) described: ItemHashes,
    /// The same items as the gateway exported them afterwards. What differs from this is a local edit.
    pub(super) applied: ItemHashes,
    /// The items that earlier revisions had and this one lacks, while they still exist.
    pub(super) removed: ItemNames,
    pub(super) warnings: Vec<String>,
    /// The new plugins that its trial has not tested.
    pub(super) untried_plugins: Vec<String>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Trial {
    pub(super) next: Installation,
    /// Until then, `next.applied` is that of the previous revision.
    pub(super) is_applied: bool,
    /// The local edits that the revision leaves alone.
    pub(super) kept: ItemNames,
    /// The local edits from before the revision, kept or not.
    pub(super) earlier_edits: ItemNames,
    /// The items from before the revision.
    pub(super) earlier_items: ItemNames,
    /// The guest users that the revision creates.
    #[serde(default)]
    pub(super) new_guests: Vec<String>,
    /// What was already failing before the revision.
    pub(super) earlier_failures: BTreeSet<String>,
    /// The hash of the file from before the revision.
    pub(super) earlier_file: Option<ShortHash>,
    /// How often the gateway has started during the trial.
    pub(super) starts: u32,
    /// Present while the site goes back. It is empty if a newer roll-out has ended the trial.
    pub(super) failure: Option<Vec<String>>,
}

pub(super) fn describe_item((kind, name): &ItemName) -> String {
    format!("{kind} '{name}'")
}

impl Installation {
    /// `--prune` applies to what its own roll-out has dropped, and not to later leftovers.
    pub(super) fn end_pruning(&mut self) {
        if let Some(offer) = &mut self.offer {
            offer.options.prune = false;
        }
    }

    /// Its items that a person has changed or deleted since.
    pub(super) fn edits(&self, present: &ItemHashes) -> ItemNames {
        self.described.names().filter(|item| present.get(item) != self.applied.get(item)).cloned().collect()
    }

    /// Records the present set-up as the baseline for local edits, except for the items in `edits`.
    pub(super) fn record(&mut self, present: &ItemHashes, edits: &ItemNames) {
        let hash = |item: &ItemName| if edits.contains(item) { self.applied.get(item) } else { present.get(item) };
        let hashes = self.described.names().filter_map(|item| Some((item.clone(), hash(item)?)));
        self.applied = ItemHashes(hashes.collect());
        self.removed.retain(|item| present.get(item).is_some() && self.described.get(item).is_none());
    }

    pub(super) fn attempt(&self, state: AttemptState, reasons: Vec<String>) -> Option<RevisionAttempt> {
        self.offer.as_ref().map(|offer| attempt(offer, state, reasons))
    }
}

pub(super) fn attempt(offer: &RevisionOffer, state: AttemptState, reasons: Vec<String>) -> RevisionAttempt {
    RevisionAttempt { rollout: offer.rollout, revision: offer.revision, state, reasons }
}

impl StoredRevisions {
    /// `present` is the set-up, if it belongs to this state.
    pub(super) fn report(&self, features: Features, present: Option<&ItemHashes>) -> RevisionReport {
        let on_trial = self.trial.as_ref().and_then(|trial| trial.next.attempt(AttemptState::Trial, Vec::new()));
        let active = self.trial.as_ref().map_or(&self.current, |trial| &trial.next);
        let mut report = RevisionReport {
            revision: self.current.offer.as_ref().map(|offer| offer.revision),
            rollout: self.current.offer.as_ref().map_or(0, |offer| offer.rollout),
            attempt: on_trial.or_else(|| self.pending.clone()).or_else(|| self.failure.clone()),
            warnings: active.warnings.clone(),
            untried_plugins: active.untried_plugins.clone(),
            ..RevisionReport::default()
        };
        let Some(present) = present.filter(|_| !self.is_changing) else { return report };
        for item in active.edits(present) {
            let change = if present.get(&item).is_some() { "changed" } else { "deleted" };
            report.local_edits.push(format!("{} is {change}", describe_item(&item)));
        }
        for item in present.names().filter(|item| is_active(features, item.0)) {
            if active.removed.contains(item) {
                report.leftovers.extend(self.trial.is_none().then(|| describe_item(item)));
            } else if active.offer.is_some() && active.described.get(item).is_none() {
                report.local_edits.push(format!("{} is added", describe_item(item)));
            }
        }
        report
    }

    pub(super) async fn load(app: &Gateway) -> sqlx::Result<Self> {
        // A damaged row leads back to the startup file, and from there to the centre.
        Ok(read_row(app, "state").await?.and_then(|body| serde_json::from_slice(&body).ok()).unwrap_or_default())
    }

    /// Stores the state, and makes it the active one. `previous` is the set-up to go back to, for a new trial.
    pub(super) async fn save(self, app: &Gateway, previous: Option<&Value>) -> Result<(), ApiError> {
        let mut files: Vec<_> = self.current.files.iter().chain(&self.pending_files).map(String::as_str).collect();
        files.extend(self.trial.iter().flat_map(|trial| &trial.next.files).map(String::as_str));
        let mut statements = vec![write_row("state", to_json(&self)), RevisionFiles::Received.keep_only(&files)];
        if self.trial.is_none() {
            statements
                .push(Statement { sql: "DELETE FROM revision_state WHERE name = 'previous'", values: Vec::new() });
        }
        match previous {
            // A full store refuses a new revision, but never the way back.
            Some(previous) => {
                statements.push(write_row("previous", to_json(previous)));
                app.writer.commit_rows(statements).await?;
            }
            None => app.writer.commit_bookkeeping(statements).await?,
        }
        *app.state::<SiteRevisions>().state.lock() = self;
        Ok(())
    }
}

pub(super) async fn load_previous_setup(app: &Gateway) -> sqlx::Result<Option<Value>> {
    let mut document = read_row(app, "previous").await?.and_then(|body| serde_json::from_slice(&body).ok());
    if let Some(document) = &mut document {
        tidegate_site_file::revision_steps::upgrade_stored(document);
    }
    Ok(document)
}

async fn read_row(app: &Gateway, name: &str) -> sqlx::Result<Option<Vec<u8>>> {
    sqlx::query_scalar("SELECT body FROM revision_state WHERE name = ?").bind(name).fetch_optional(&app.store).await
}

fn write_row(name: &str, body: Vec<u8>) -> Statement {
    use tidegate_store::Value::{Blob, Text};

    let values = vec![Text(name.to_owned()), Blob(body.into())];
    Statement { sql: "INSERT OR REPLACE INTO revision_state(name, body) VALUES (?, ?)", values }
}
