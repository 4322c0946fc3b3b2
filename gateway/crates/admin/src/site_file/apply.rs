//! Plans a site file, and runs the plan.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde_json::Value;
use tidegate_core::error::ApiError;
use tidegate_engine::audit;
use tidegate_server::access::{DEFAULT_TENANT, Role};
use tidegate_server::http::caller::Caller;

use super::document::{self, ItemKind, SiteFileItem};
use super::field_errors::{DocumentError, FieldErrors};
use super::hash::{ShortHash, record_file};
use super::item_records::{ItemRecords, Occasion, described_items};
use super::plan::{PlannedStep, Planner};
use super::report::{ChangeAction, ReportedChange, SiteFileReport};
use super::{
    bridges, charts, destinations, devices, inputs, mqtt_permissions, outputs, plugins, retention, rules, streams,
    subscriptions, tables, topics,
};
use crate::AdminState;

/// How many of the completed changes the error of a failed step lists.
const MAX_LISTED_CHANGES: usize = 20;

#[derive(Clone, Copy, Default)]
pub(super) struct ApplyOptions {
    pub(super) dry_run: bool,
    pub(super) prune: bool,
    pub(super) file_hash: Option<ShortHash>,
    pub(super) occasion: Occasion,
}

/// Applies a site file to the caller's tenant, and returns the report. It must run to completion.
pub(super) async fn apply(
    app: &AdminState,
    caller: &Caller,
    document: Value,
    options: ApplyOptions,
) -> Result<SiteFileReport, DocumentError> {
    let mut errors = FieldErrors::default();
    let mut items = document::split(document, &mut errors);
    for kind in items.keys() {
        caller.require(kind.role())?;
    }
    let _setup_guard = app.setup_locks.lock(caller.principal.tenant.clone()).await;
    // The notes count waiting messages.
    app.writer.flush_acknowledgements().await;
    let mut compiled_digests = Vec::new();
    let mut planner = Planner::new(app, caller, options.prune, errors);
    let records = ItemRecords::load(app).await.map_err(ApiError::from)?;
    let described = described_items(&items);
    if options.occasion == Occasion::Startup {
        records.keep_disabled(app, &mut items, &mut planner.warnings);
    }
    let result = plan_and_run(planner, items, options.dry_run, &mut compiled_digests).await;
    for digest in compiled_digests {
        if let Err(error) = app.registry.delete_compiled_code_if_unused(&digest).await {
            tracing::warn!(%error, "cannot delete the compiled code of a plugin that was only validated");
        }
    }
    let report = result?;
    if !options.dry_run
        && caller.principal.tenant.as_str() == DEFAULT_TENANT
        && let Err(error) = records.update(app, &described, options.occasion).await
    {
        tracing::warn!(%error, "cannot record the items of the site file");
    }
    // Operators are users of the default tenant. Other users must not hide a problem of the gateway.
    if !options.dry_run && caller.principal.allows(Role::TidegateOperator) {
        *app.site_file_error.lock() = None;
        if let Some(hash) = options.file_hash
            && let Err(error) = record_file(app, hash, !report.not_in_file.is_empty()).await
        {
            tracing::warn!(%error, "cannot record the hash of the site file");
        }
    }
    Ok(report)
}

async fn plan_and_run(
    mut planner: Planner<'_>,
    items: BTreeMap<ItemKind, Vec<SiteFileItem>>,
    dry_run: bool,
    compiled_digests: &mut Vec<String>,
) -> Result<SiteFileReport, DocumentError> {
    plan(&mut planner, items, compiled_digests).await?;
    let Planner { errors, warnings, steps, unchanged, undescribed, caller, .. } = planner;
    errors.into_result()?;
    let (mut deletions, mut steps): (Vec<_>, Vec<_>) =
        steps.into_iter().partition(|step| step.change.action == ChangeAction::Delete);
    steps.sort_by_key(|step| step.change.kind);
    deletions.sort_by_key(|step| Reverse(step.change.kind));
    steps.extend(deletions);
    let (total, mut changes) = (steps.len(), Vec::new());
    for PlannedStep { change, work } in steps {
        let mut change = ReportedChange::from(change);
        if !dry_run {
            change.values.clear();
            work.await.map_err(|error| explain_failure(error, &change, &changes, total))?;
            let (tenant, user) = (&caller.principal.tenant, &*caller.principal.user);
            tracing::info!(%tenant, user, change = describe(&change), "applied a change of the site file");
        }
        changes.push(change);
    }
    if dry_run || changes.is_empty() {
        audit::skip();
    }
    Ok(SiteFileReport { changes, unchanged, not_in_file: undescribed, warnings: warnings.into_vec() })
}

/// The order of the calls matters: an item is planned after those that it can refer to, and pruned after those that can
/// refer to it.
async fn plan(
    planner: &mut Planner<'_>,
    mut items: BTreeMap<ItemKind, Vec<SiteFileItem>>,
    compiled_digests: &mut Vec<String>,
) -> Result<(), ApiError> {
    let device_items = items.remove(&ItemKind::DeviceSettings);
    let table_items = items.remove(&ItemKind::Table);
    let mut take = |kind: ItemKind| items.remove(&kind).unwrap_or_default();
    destinations::plan(planner, take(ItemKind::Destination));
    let catalog = plugins::plan(planner, take(ItemKind::Plugin), compiled_digests).await?;
    tables::plan_and_prune(planner, table_items).await;
    let file_streams = streams::plan(planner, take(ItemKind::Stream));
    let topic_items = take(ItemKind::Topic);
    inputs::plan(planner, take(ItemKind::Input), &catalog, &file_streams).await?;
    subscriptions::plan(planner, take(ItemKind::Subscription), &catalog).await?;
    outputs::plan(planner, take(ItemKind::Output), &catalog, &file_streams, &topic_items).await?;
    mqtt_permissions::plan(planner, take(ItemKind::MqttPermissions)).await?;
    bridges::plan_and_prune(planner, take(ItemKind::Bridge));
    charts::plan_and_prune(planner, take(ItemKind::Chart)).await?;
    let rule_items = take(ItemKind::Rule);
    let ranges = devices::plan_and_prune(planner, device_items, &rule_items).await?;
    rules::plan_and_prune(planner, rule_items, take(ItemKind::Site).pop(), &catalog, &ranges).await?;
    retention::plan(planner, take(ItemKind::Retention).pop()).await?;

    inputs::prune(planner);
    outputs::prune(planner);
    subscriptions::prune(planner).await?;
    topics::plan_and_prune(planner, topic_items);
    streams::prune(planner, &file_streams);
    plugins::prune(planner, &catalog);
    Ok(())
}

fn explain_failure(error: ApiError, failed: &ReportedChange, done: &[ReportedChange], total: usize) -> ApiError {
    let mut listed: Vec<_> = done.iter().take(MAX_LISTED_CHANGES).map(describe).collect();
    if done.len() > listed.len() {
        listed.push(format!("and {} more", done.len() - listed.len()));
    }
    let progress = match done.len() {
        0 => "No change was made".to_owned(),
        count => format!("{count} of {total} changes were made: {}", listed.join(", ")),
    };
    let message = format!(
        "Cannot {}: {}. {progress}. Remove the cause and apply the file again to complete it.",
        describe(failed),
        error.to_string().trim_end_matches('.')
    );
    error.with_message(message)
}

/// For example, `create input 'plugs'`.
fn describe(change: &ReportedChange) -> String {
    format!("{} {} '{}'", change.action, change.kind, change.name)
}
