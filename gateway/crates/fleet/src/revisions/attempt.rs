//! The steps that change a site's set-up: beginning a trial, going back, and applying the current revision again.
//! The futures must run to completion.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use tidegate_base::message::Tenant;
use tidegate_base::process::fault_points;
use tidegate_base::units::REPORTED_UNIT;
use tidegate_core::error::ApiError;
use tidegate_core::reported::{TARGET_UNCONFIRMED, TargetLossPolicy};
use tidegate_engine::audit;
use tidegate_engine::audit::Actor;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::ItemKind;
use tidegate_feature::site_file::field_errors::DocumentError;
use tidegate_monitoring::losses::UnacknowledgedLosses;
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_site_file::revision_steps::{
    DataPolicy, ItemHashes, ItemName, ItemNames, RevisionStep, mark_legacy_inputs, mark_legacy_outputs,
    mark_legacy_tables, outline, remove_former_fields, set_default_rule_unit, snapshot,
};
use tidegate_site_file::source::{SiteFile, TomlFile};
use tidegate_site_file::{SiteFileReport, SiteFiles, file_hash};

use super::health::FaultCounts;
use super::state::{Installation, StoredRevisions, Trial, describe_item, load_previous_setup};
use super::{added_access, health};
use crate::revisions::SiteRevisions;
use crate::rollouts::{AttemptState, Manifest, RevisionFiles, RevisionOffer};

/// These keep receiving during a trial, so that going back leaves no gap in what they have delivered.
fn is_receiver(kind: ItemKind) -> bool {
    matches!(
        kind,
        ItemKind::Output | ItemKind::Subscription | ItemKind::Topic | ItemKind::Bridge | ItemKind::Feature(_)
    )
}

/// Why a step has not been done.
pub(super) struct Refusal {
    pub(super) lines: Vec<String>,
    /// Whether the same step can succeed later, as once the disk works.
    pub(super) is_temporary: bool,
}

impl From<Vec<String>> for Refusal {
    fn from(lines: Vec<String>) -> Self {
        Self { lines, is_temporary: false }
    }
}

impl From<ApiError> for Refusal {
    fn from(error: ApiError) -> Self {
        Self { lines: vec![error.to_string()], is_temporary: error.is_temporary() }
    }
}

impl From<sqlx::Error> for Refusal {
    fn from(error: sqlx::Error) -> Self {
        ApiError::from(error).into()
    }
}

pub(super) fn state(app: &Gateway) -> StoredRevisions {
    app.state::<SiteRevisions>().state.lock().clone()
}

async fn present_hashes(app: &Gateway) -> Result<ItemHashes, ApiError> {
    Ok(ItemHashes::of(app, &outline(app).await?))
}

/// Runs work for a revision in the name of the central user.
async fn audited<T>(
    app: &Gateway,
    offer: &RevisionOffer,
    work: impl Future<Output = Result<T, Refusal>>,
) -> Result<T, Refusal> {
    let output = app.config.rollouts.accept_from.as_deref().unwrap_or_default();
    let by = tidegate_base::text::shorten(&offer.by, 200);
    app.audited(Actor::output(&Tenant::from(DEFAULT_TENANT), output, Some(&by)), work).await
}

/// Stores a state together with an entry in the audit log.
async fn save_audited(
    app: &Gateway,
    state: StoredRevisions,
    offer: &RevisionOffer,
    action: &'static str,
    previous: Option<&serde_json::Value>,
) -> Result<(), Refusal> {
    let saving = async {
        audit::action(
            action,
            "revision",
            &offer.revision.to_string(),
            || json!({"digest": offer.digest, "options": offer.options}),
        );
        Ok(state.save(app, previous).await?)
    };
    audited(app, offer, saving).await
}

pub(super) fn parse_manifest(bytes: &[u8]) -> Result<Manifest, Refusal> {
    serde_json::from_slice(bytes)
        .map_err(|_| vec!["the revision is unreadable; upgrade this gateway".to_owned()].into())
}

/// Whether a revision that this version has created keeps how it read CSV files, named series and accepted rules.
fn is_legacy_version(version: &str) -> bool {
    version.starts_with("0.5.")
}

/// A revision with this site's variables.
struct Rendered {
    file: SiteFile,
    /// The version of the centre that has created it.
    version: String,
    target_loss: TargetLossPolicy,
}

impl Rendered {
    async fn read(app: &Gateway, offer: &RevisionOffer) -> Result<Self, Refusal> {
        let read = async |digest: &str| -> Result<_, Refusal> {
            let content = RevisionFiles::Received.read(&app.store, digest).await?;
            Ok(content.ok_or_else(|| vec!["a stored file of the revision is damaged; roll it out again".to_owned()])?)
        };
        let Manifest { name, source, files: digests, version } = parse_manifest(&read(&offer.digest).await?)?;
        let mut files = BTreeMap::new();
        for (path, digest) in digests {
            files.insert(path, read(&digest).await?);
        }
        let variables = app.state::<SiteRevisions>().variables.clone();
        let config = app.config.rollouts.clone();
        let is_legacy = is_legacy_version(&version);
        let source = TomlFile { name, text: source };
        let reading = move || SiteFile::read_revision(source, variables.as_deref(), &files, &config, is_legacy);
        let file = tokio::task::spawn_blocking(reading).await.map_err(|error| vec![error.to_string()])??;
        let name = app.config.rollouts.accept_from.as_deref().unwrap_or_default();
        let output = &file.site["outputs"][name];
        if output["format"] != "tidegate" || output["paused"] == true {
            return Err(vec![format!(
                "the site takes revisions through its output '{name}', which the revision must have, with format = \"tidegate\""
            )]
            .into());
        }
        let target_loss = if offer.options.ignore_unconfirmed {
            TargetLossPolicy::IgnoreUnconfirmed
        } else {
            TargetLossPolicy::Unattended
        };
        Ok(Self { file, version, target_loss })
    }

    fn step(&self, kept: &ItemNames, removed: &ItemNames, data: DataPolicy) -> RevisionStep {
        let mut document = self.file.site.clone();
        // A revision never changes, so nobody can add an option to its items, or correct its rules.
        let is_legacy = is_legacy_version(&self.version);
        if is_legacy {
            mark_legacy_tables(&mut document);
            set_default_rule_unit(&mut document, REPORTED_UNIT);
            mark_legacy_inputs(&mut document);
            mark_legacy_outputs(&mut document);
        }
        remove_former_fields(&mut document);
        RevisionStep {
            document,
            file_hash: self.file.hash,
            kept: kept.clone(),
            removed: removed.clone(),
            dropped: removed.clone(),
            data,
            target_loss: self.target_loss,
            trusts_rules: is_legacy,
        }
    }

    fn explain(&self, error: DocumentError) -> Refusal {
        let errors = match error {
            DocumentError::Invalid(errors) => errors,
            DocumentError::Failed(error) if error.identifier == TARGET_UNCONFIRMED && !error.is_temporary() => {
                return vec![format!("{error} If the device is gone for good, roll it out with --ignore-unconfirmed.")]
                    .into();
            }
            DocumentError::Failed(error) => return error.into(),
        };
        let mut lines = self.file.error_lines(errors);
        let own_version = env!("CARGO_PKG_VERSION");
        if self.version != own_version {
            lines.insert(
                1.min(lines.len()),
                format!("the site has version {own_version}, and the revision is from {}", self.version),
            );
        }
        lines.into()
    }

    async fn apply(&self, app: &Gateway, offer: &RevisionOffer, step: RevisionStep) -> Result<SiteFileReport, Refusal> {
        audited(app, offer, async { step.apply(app).await.map_err(|error| self.explain(error)) }).await
    }
}

/// Applies a downloaded revision, and begins its trial. A refusal has changed nothing, unless a trial is on record.
/// `faults` has the plugins' faults so far, which must not excuse new ones.
pub(super) async fn begin(
    app: &Arc<Gateway>,
    offer: &RevisionOffer,
    files: Vec<String>,
    faults: &FaultCounts,
) -> Result<(), Refusal> {
    let rendered = Rendered::read(app, offer).await?;
    let mut state = state(app);
    let outline = outline(app).await?;
    let present = ItemHashes::of(app, &outline);
    let described = ItemHashes::of_file(app, &rendered.file.site);
    let earlier = state.current.described.names().chain(&state.current.removed);
    let removed: ItemNames = earlier.filter(|item| described.get(item).is_none()).cloned().collect();
    let earlier_edits = state.current.edits(&present);
    let next = Installation {
        offer: Some(offer.clone()),
        files,
        described,
        applied: state.current.applied.clone(),
        removed,
        ..Installation::default()
    };
    let mut kept = ItemNames::new();
    if !offer.options.overwrite {
        kept = check_local_edits(app, &rendered, &state.current, &next, &present).await?;
    }
    let mut earlier_failures = health::check(app, &outline, faults).await?;
    // The leftovers of a failed revision would otherwise hide the same failure in the next one.
    earlier_failures.retain(|_, failure| !failure.concerns(&state.current.removed));
    let earlier_failures = earlier_failures.into_keys().collect();
    let earlier_items = present.names().cloned().collect();
    let new_guests = added_access::new_guests(app, &next.described).await?;
    state.trial = Some(Trial {
        next,
        is_applied: false,
        kept,
        earlier_edits,
        earlier_items,
        new_guests,
        earlier_failures,
        earlier_file: file_hash(app).await?,
        starts: 0,
        failure: None,
    });
    state.pending = None;
    state.is_changing = true;
    let previous = snapshot(app, &state.current.removed).await?;
    save_audited(app, state, offer, "try", Some(&previous)).await?;
    fault_points::async_point("revision-stored").await;
    apply_trial(app, Some(rendered)).await
}

/// Returns the edited items that the revision does not change, and so leaves alone. Fails if it would change another.
async fn check_local_edits(
    app: &Gateway,
    rendered: &Rendered,
    current: &Installation,
    next: &Installation,
    present: &ItemHashes,
) -> Result<ItemNames, Refusal> {
    let edits = current.edits(present).into_iter();
    let (kept, mut contested): (ItemNames, ItemNames) =
        edits.partition(|item| current.described.get(item) == next.described.get(item));
    // Without an earlier file, local additions cannot be recognized.
    if !current.described.0.is_empty() {
        let is_added = |item: &&_| {
            present.get(item).is_some() && current.described.get(item).is_none() && !current.removed.contains(*item)
        };
        contested.extend(next.described.names().filter(is_added).cloned());
    }
    if contested.is_empty() {
        return Ok(kept);
    }
    // The revision may agree with the edit.
    let step = rendered.step(&kept, &next.removed, DataPolicy::Delete);
    let report = audit::suspended(step.preview(app)).await.map_err(|error| rendered.explain(error))?;
    contested
        .retain(|(kind, name)| report.changes.iter().any(|change| change.kind == *kind && change.plain_name == *name));
    if contested.is_empty() {
        return Ok(kept);
    }
    let items: Vec<_> = contested.iter().map(describe_item).collect();
    Err(vec![format!(
        "it would overwrite local edits of {}; undo them, or roll it out with --overwrite",
        items.join(", ")
    )]
    .into())
}

/// Applies the revision on trial. If it is invalid after all, the trial is withdrawn.
async fn apply_trial(app: &Gateway, rendered: Option<Rendered>) -> Result<(), Refusal> {
    let mut state = state(app);
    let Some(mut trial) = state.trial.take() else { return Ok(()) };
    let Some(offer) = trial.next.offer.clone() else { return Ok(()) };
    // Only a first attempt is certain to have changed nothing.
    let is_first = rendered.is_some();
    let applying = async {
        let rendered = match rendered {
            Some(rendered) => rendered,
            None => Rendered::read(app, &offer).await?,
        };
        let mut removed = trial.next.removed.clone();
        let has_trial = offer.options.trial_seconds > 0;
        removed.retain(|(kind, _)| !has_trial || !is_receiver(*kind));
        let data = if offer.options.prune && !has_trial { DataPolicy::Delete } else { DataPolicy::Keep };
        let step = RevisionStep { dropped: trial.next.removed.clone(), ..rendered.step(&trial.kept, &removed, data) };
        let report = rendered.apply(app, &offer, step).await?;
        Ok::<_, Refusal>(rendered.file.warning_lines(report.warnings))
    };
    let result = applying.await;
    fault_points::async_point("revision-applied").await;
    let is_untouched = is_first && !app.state::<SiteFiles>().unfinished.has_journal(&DEFAULT_TENANT.into());
    match result {
        Ok(warnings) => {
            trial.next.warnings = warnings;
            trial.next.record(&present_hashes(app).await?, &trial.kept);
            trial.is_applied = true;
            state.is_changing = false;
        }
        Err(refusal) if is_untouched => {
            state.is_changing = false;
            state.save(app, None).await?;
            return Err(refusal);
        }
        Err(refusal) if refusal.is_temporary => return Err(refusal),
        Err(refusal) => {
            trial.failure = Some([vec!["The revision could not be applied".to_owned()], refusal.lines].concat());
        }
    }
    state.trial = Some(trial);
    Ok(state.save(app, None).await?)
}

/// Finishes the change of the set-up that the state asks for, if there is one.
pub(super) async fn finish_change(app: &Gateway) -> Result<(), Refusal> {
    if state(app).trial.is_some_and(|trial| !trial.is_applied && trial.failure.is_none()) {
        apply_trial(app, None).await?;
    }
    match state(app).trial {
        Some(trial) if trial.failure.is_some() => go_back(app, trial).await,
        _ => Ok(()),
    }
}

/// Ends the trial without a verdict. [`finish_change`] then goes back.
pub(super) async fn abandon(app: &Gateway) -> Result<(), Refusal> {
    fail(app, Vec::new()).await
}

/// Records that the trial has failed. [`finish_change`] then goes back.
pub(super) async fn fail(app: &Gateway, reasons: Vec<String>) -> Result<(), Refusal> {
    let present = present_hashes(app).await?;
    let mut state = state(app);
    if let Some(trial) = &mut state.trial {
        tracing::warn!(reason = reasons.first(), "the trial of a revision has not passed; going back");
        // What a person has changed during the trial stays too.
        if trial.is_applied {
            trial.kept.extend(trial.next.edits(&present));
        }
        trial.failure = Some(reasons);
    }
    state.is_changing = true;
    Ok(state.save(app, None).await?)
}

async fn go_back(app: &Gateway, trial: Trial) -> Result<(), Refusal> {
    let Some(offer) = &trial.next.offer else { return Ok(()) };
    let mut reasons = trial.failure.clone().unwrap_or_default();
    let added = trial.next.described.names().filter(|item| !trial.earlier_items.contains(*item));
    let added: ItemNames = added.cloned().collect();
    fault_points::async_point("revision-failed").await;
    let restoring = async {
        let document =
            load_previous_setup(app).await?.ok_or_else(|| vec!["the previous set-up is damaged".to_owned()])?;
        let data = DataPolicy::KeepExceptProcessors;
        let is_touched = |item: &&_| trial.next.described.get(item).is_some() || trial.next.removed.contains(*item);
        // The restored items name their plugins by the labels in the document.
        let untouched = trial.earlier_items.iter().filter(|item| item.0 != ItemKind::Plugin && !is_touched(item));
        let kept = trial.kept.iter().chain(untouched).cloned().collect();
        let dropped = added.union(&state(app).current.removed).cloned().collect();
        let step = RevisionStep {
            document,
            file_hash: trial.earlier_file,
            kept,
            removed: added.clone(),
            dropped,
            data,
            // The failed revision may be the reason why a device does not answer.
            target_loss: TargetLossPolicy::IgnoreUnconfirmed,
            trusts_rules: true,
        };
        step.apply(app).await.map_err(|error| match error {
            DocumentError::Failed(error) => error.into(),
            invalid @ DocumentError::Invalid(_) => Refusal::from(vec![invalid.to_string()]),
        })?;
        Ok::<_, Refusal>(added_access::revoke(app, &trial).await?)
    };
    match audited(app, offer, restoring).await {
        Ok(()) => {}
        Err(refusal) if refusal.is_temporary => return Err(refusal),
        Err(refusal) => {
            let reason = format!("cannot go back from revision {}: {}", offer.revision, refusal.lines.join("; "));
            tracing::error!(reason, "a failed revision stays applied");
            *app.state::<SiteFiles>().startup_error.lock() = Some(reason.clone());
            reasons.insert(1.min(reasons.len()), reason);
        }
    }
    let mut state = state(app);
    state.current.removed.extend(added);
    state.current.end_pruning();
    state.current.record(&present_hashes(app).await?, &trial.earlier_edits.union(&trial.kept).cloned().collect());
    state.failure = if reasons.is_empty() { None } else { trial.next.attempt(AttemptState::Failed, reasons) };
    state.trial = None;
    state.is_changing = false;
    save_audited(app, state, offer, "roll-back", None).await
}

/// Makes the revision on trial the current one.
pub(super) async fn accept(app: &Gateway) -> Result<(), Refusal> {
    let mut state = state(app);
    let Some(Trial { mut next, .. }) = state.trial.take() else { return Ok(()) };
    let is_new = |item: &ItemName| state.current.described.get(item) != next.described.get(item);
    let mut untried_plugins = health::uncalled_plugins(app, &outline(app).await?).await?;
    untried_plugins.retain(|label| is_new(&(ItemKind::Plugin, label.clone())));
    next.untried_plugins = untried_plugins;
    let Some(offer) = next.offer.clone() else { return Ok(()) };
    tracing::info!(revision = offer.revision, "a revision has passed its trial");
    state.current = next;
    state.failure = None;
    // The items that have stayed for the trial are no leftovers yet.
    state.is_changing = true;
    save_audited(app, state, &offer, "accept", None).await
}

/// Applies the current revision with the present variables, and removes what it lacks. Local edits stay.
pub(super) async fn reapply(app: &Gateway) -> Result<(), Refusal> {
    let before = state(app);
    let Some(offer) = before.current.offer.clone() else { return Ok(()) };
    app.state::<SiteRevisions>().state.lock().is_changing = true;
    let applying = async {
        let rendered = Rendered::read(app, &offer).await?;
        let mut current = before.current.clone();
        let present = present_hashes(app).await?;
        let mut kept = current.edits(&present);
        if !app.state::<UnacknowledgedLosses>().list().is_empty() {
            // After a recovery, a missing item may have been lost, and not deleted by a person.
            kept.retain(|item| present.get(item).is_some());
        }
        let described = ItemHashes::of_file(app, &rendered.file.site);
        // The name of an item can have a variable.
        let earlier = std::mem::replace(&mut current.described, described);
        current.removed.extend(earlier.names().filter(|item| current.described.get(item).is_none()).cloned());
        let data = if offer.options.prune { DataPolicy::Delete } else { DataPolicy::Keep };
        let report = rendered.apply(app, &offer, rendered.step(&kept, &current.removed, data)).await?;
        current.end_pruning();
        current.warnings = rendered.file.warning_lines(report.warnings);
        current.record(&present_hashes(app).await?, &kept);
        if current != before.current {
            StoredRevisions { current, ..state(app) }.save(app, None).await?;
        }
        Ok(())
    };
    let result = applying.await;
    app.state::<SiteRevisions>().state.lock().is_changing = false;
    result
}
