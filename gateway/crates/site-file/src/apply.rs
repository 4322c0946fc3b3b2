//! Plans a site file, and runs the plan.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use hyper::StatusCode;
use serde_json::Value;
use tidegate_base::message::Tenant;
use tidegate_base::process::fault_points;
use tidegate_core::error::ApiError;
use tidegate_core::gate;
use tidegate_core::gate::Power;
use tidegate_core::reported::{TARGET_UNCONFIRMED, TargetLossPolicy};
use tidegate_engine::audit;
use tidegate_engine::store_admission::StoreAdmission;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{DocumentError, FieldErrors};
use tidegate_feature::site_file::{ItemKind, SiteFileItem};
use tidegate_input::command::RouteLoss;
use tidegate_rules::runtime::SecuredTargets;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;

use super::hash::{counts_for_hash, record_file};
use super::item_records::{DescribedItems, ItemRecords, described_items};
use super::journal::{ApplyOptions, JournalEntry, PlanSize};
use super::occasion::Occasion;
use super::plan::{AttachedFile, ChangeOrder, DataPolicy, ItemNames, PlannedStep, Planner, PruneScope};
use super::report::{ChangeAction, SiteFileReport};
use super::{
    bridges, charts, destinations, devices, document, feature_sections, filter_units, inputs, journal,
    mqtt_permissions, outputs, plugins, retention, rules, subscriptions, tables, topics,
};
use crate::SiteFiles;

/// Identifies the error of a startup file that does not fit the uploads; see [`Planner::is_blocked_by_upload`].
pub(super) const BLOCKED_BY_UPLOAD: &str = "site/BlockedByUpload";

/// A valid site file, with the work that is left to apply it.
struct Plan<'a> {
    app: &'a Gateway,
    caller: &'a Caller,
    options: ApplyOptions,
    report: SiteFileReport,
    /// In the order in which they run.
    steps: Vec<PlannedStep<'a>>,
    route_loss: RouteLoss,
    is_one_commit: bool,
    /// The stateful uses of the items that the plan updates or deletes.
    ending_uses: usize,
    size: PlanSize,
    files: Vec<AttachedFile>,
    deletions: ItemNames,
    records: ItemRecords,
    described: DescribedItems,
}

/// Returns the report that applying a site file would give, with the old and new values.
pub(super) async fn preview(
    app: &Gateway,
    caller: &Caller,
    document: Value,
    options: ApplyOptions,
    scope: Option<PruneScope>,
) -> Result<SiteFileReport, DocumentError> {
    audit::skip();
    let _setup_guard = app.setup_locks.lock(caller.principal.tenant.clone()).await;
    let mut compiled_digests = Vec::new();
    let report = Plan::new(app, caller, document, options, scope, &mut compiled_digests).await.map(|plan| plan.report);
    delete_unused_code(app, compiled_digests).await;
    report
}

/// Applies a site file to the caller's tenant, and returns the report. `scope` limits what pruning deletes. It must run
/// to completion.
pub(super) async fn apply(
    app: &Gateway,
    caller: &Caller,
    document: Value,
    options: ApplyOptions,
    scope: Option<PruneScope>,
) -> Result<SiteFileReport, DocumentError> {
    let _setup_guard = app.setup_locks.lock(caller.principal.tenant.clone()).await;
    let mut entry = JournalEntry::new(caller, &document, options);
    entry.dropped = scope.as_ref().map(|scope| scope.dropped.clone()).unwrap_or_default();
    let mut compiled_digests = Vec::new();
    let applying = async {
        let plan = Plan::new(app, caller, document, options, scope, &mut compiled_digests).await?;
        Ok(plan.execute(entry).await?)
    };
    let report = applying.await;
    delete_unused_code(app, compiled_digests).await;
    report
}

/// Applies the rest of the tenant's journal, if it has one. The caller holds the setup lock.
pub(super) async fn resume(app: &Gateway, tenant: &Tenant) -> Result<(), DocumentError> {
    let Some((entry, journal_bytes)) = journal::load(app, tenant).await? else { return Ok(()) };
    let caller = entry.caller(app, tenant)?;
    audit::identify(tenant, &caller.principal.user);
    let mut compiled_digests = Vec::new();
    // The rules have passed their checks. Those depend on the devices, which the file's own steps may have changed.
    let mut options = ApplyOptions { trusts_rules: true, ..entry.options };
    if options.target_loss == TargetLossPolicy::RequireConfirmation {
        options.target_loss = TargetLossPolicy::Unattended;
    }
    let finishing = async {
        let scope = PruneScope { deletable: entry.deletions, dropped: entry.dropped };
        let plan = Plan::new(app, &caller, entry.document, options, Some(scope), &mut compiled_digests).await?;
        let secured = plan.secure_targets().await?;
        plan.size.admission(journal_bytes).enter(plan.run_and_delete_journal(secured)).await?;
        tracing::info!(%tenant, "finished an interrupted site file");
        Ok(())
    };
    let result = finishing.await;
    delete_unused_code(app, compiled_digests).await;
    result
}

async fn delete_unused_code(app: &Gateway, compiled_digests: Vec<String>) {
    for digest in compiled_digests {
        if let Err(error) = app.registry.delete_compiled_code_if_unused(&digest).await {
            tracing::warn!(%error, "cannot delete the compiled code of a plugin that was only validated");
        }
    }
}

impl<'a> Plan<'a> {
    async fn new(
        app: &'a Gateway,
        caller: &'a Caller,
        mut document: Value,
        options: ApplyOptions,
        scope: Option<PruneScope>,
        compiled_digests: &mut Vec<String>,
    ) -> Result<Self, DocumentError> {
        let mut errors = FieldErrors::default();
        super::plugin_secrets::move_into_settings(&mut document, &mut errors);
        let mut items = document::split(app.features, &app.config, document, &mut errors);
        for outline in items.keys().filter_map(|kind| app.features.outline(*kind)) {
            let effect = format!("the section [{}]", outline.path.join("."));
            gate::check_use(app, &caller.principal, &[Power::of_role(effect, outline.role)])?;
        }
        // The notes count waiting messages.
        app.writer.flush_acknowledgements().await;
        let mut planner = Planner::new(app, caller, options.prune, errors);
        if let Some(PruneScope { deletable, dropped }) = scope {
            planner.accepted_deletions = Some(deletable);
            planner.dropped = dropped;
        }
        let records = ItemRecords::load(app, &caller.principal.tenant).await.map_err(ApiError::from)?;
        let mut described = described_items(&items);
        records.keep_disabled(&mut planner, options.occasion, &mut items, &mut described);
        planner.trusts_rules = options.trusts_rules;
        planner.data = options.data;
        planner.occasion = options.occasion;
        if options.data != DataPolicy::Delete {
            planner.stopped = records.stopped_items(app);
            let query = sqlx::query_scalar("SELECT DISTINCT owner FROM plugin_state");
            planner.state_owners = query.fetch_all(&app.store).await.map_err(ApiError::from)?;
        }
        plan(&mut planner, items, compiled_digests).await?;
        let ending_uses = planner.stateful_uses.check(app, planner.tenant, &planner.changing_ids, &mut planner.errors);
        described.extend(planner.disabled.iter().map(|item| (item.clone(), false)));
        let is_blocked = planner.is_blocked_by_upload && options.occasion == Occasion::Startup;
        let Planner {
            errors,
            warnings,
            mut changes,
            mut steps,
            mut control,
            mut table_step,
            files,
            unchanged,
            undescribed,
            ..
        } = planner;
        match errors.into_result() {
            Err(error) if is_blocked => {
                return Err(ApiError::new(StatusCode::CONFLICT, BLOCKED_BY_UPLOAD, error.to_string()).into());
            }
            result => result?,
        }

        let route_loss = RouteLoss::Inputs(std::mem::take(&mut control.input_losses));
        let has_both = !control.changes.is_empty() && !table_step.changes.is_empty();
        let is_one_commit = steps.is_empty() && !has_both && control.is_one_commit();
        if !table_step.changes.is_empty() {
            let order = ChangeOrder::Storing(ItemKind::Table.step_order());
            let changes = std::mem::take(&mut table_step.changes);
            steps.push(PlannedStep {
                order,
                changes,
                work: Box::pin(table_step.commit(app, &caller.principal.tenant)),
            });
        }
        if !control.changes.is_empty() {
            let order = ChangeOrder::Storing(ItemKind::Input.step_order());
            let changes = std::mem::take(&mut control.changes);
            steps.push(PlannedStep { order, changes, work: Box::pin(control.commit(app, caller)) });
        }
        steps.sort_by_key(|step| step.order);
        changes.sort_by_key(|change| ChangeOrder::of(change.action, change.kind));
        let size = PlanSize {
            change_count: changes.len(),
            adds_items: changes.iter().any(|change| change.action == ChangeAction::Create)
                || files.iter().any(|file| file.new_content.is_some()),
        };
        let deleted = changes.iter().filter(|change| change.action == ChangeAction::Delete);
        let deletions = deleted.map(|change| (change.kind, change.label.to_string())).collect();
        let changes = changes.into_iter().map(Into::into).collect();
        let report = SiteFileReport { changes, unchanged, not_in_file: undescribed, warnings: warnings.into_vec() };
        Ok(Self {
            app,
            caller,
            options,
            report,
            steps,
            route_loss,
            is_one_commit,
            ending_uses,
            size,
            files,
            deletions,
            records,
            described,
        })
    }

    /// Comes before the first change, so that equipment that cannot be switched off leaves the set-up as it is.
    fn secure_targets(&self) -> BoxFuture<'_, Result<SecuredTargets, ApiError>> {
        self.app.rules.secure_before(&self.caller.principal.tenant, &self.route_loss, self.options.target_loss)
    }

    /// Runs the plan of a new site file, which replaces an unfinished one.
    async fn execute(mut self, entry: JournalEntry) -> Result<SiteFileReport, ApiError> {
        let app = self.app;
        let tenant = &self.caller.principal.tenant;
        let unfinished = &app.state::<SiteFiles>().unfinished;
        if self.steps.is_empty() {
            audit::skip();
        }
        if unfinished.has_journal(tenant) {
            journal::check_replacement(app, self.caller).await?;
        }
        let secured = self.secure_targets().await;
        let secured = match secured {
            Ok(secured) => secured,
            Err(error) if self.options.occasion == Occasion::Startup && error.identifier == TARGET_UNCONFIRMED => {
                // The gateway applies it like an interrupted file, once devices can connect.
                self.store_journal(entry).await?;
                unfinished.schedule_retry(tenant, &error);
                return Err(error);
            }
            Err(error) => return Err(add_sentence(error, "Nothing was changed.")),
        };
        let report = if self.is_one_commit && !unfinished.has_journal(tenant) {
            self.run(secured).await.map_err(|error| add_sentence(error, "Nothing was changed."))?
        } else {
            let admission = self.store_journal(entry).await?;
            admission.enter(self.run_and_delete_journal(secured)).await.map_err(|error| {
                unfinished.schedule_retry(tenant, &error);
                let outlook = if error.is_temporary() {
                    "The gateway has stored the site file, and applies the rest as soon as it can."
                } else {
                    "The site file is applied only in part. Remove the cause, and apply it again."
                };
                add_sentence(error, outlook)
            })?
        };
        unfinished.forget(tenant);
        Ok(report)
    }

    async fn store_journal(&mut self, mut entry: JournalEntry) -> Result<StoreAdmission, ApiError> {
        entry.files = std::mem::take(&mut self.files);
        entry.deletions = std::mem::take(&mut self.deletions);
        let stored = entry.store(self.app, &self.caller.principal.tenant, self.size).await;
        stored.map_err(|error| add_sentence(error.into(), "Nothing was changed."))
    }

    async fn run_and_delete_journal(self, secured: SecuredTargets) -> Result<SiteFileReport, ApiError> {
        let app = self.app;
        let tenant = &self.caller.principal.tenant;
        let report = self.run(secured).await?;
        fault_points::async_point("site-file-step").await;
        journal::delete(app, tenant).await?;
        Ok(report)
    }

    async fn run(mut self, secured: SecuredTargets) -> Result<SiteFileReport, ApiError> {
        let Self { app, caller, options, mut report, .. } = self;
        let tenant = &caller.principal.tenant;
        let user = &*caller.principal.user;
        self.records.record_disabling(app, &self.described).await?;
        let _loan = app.plugins.lend_stateful_instances(self.ending_uses);
        for PlannedStep { changes, work, .. } in self.steps {
            fault_points::async_point("site-file-step").await;
            work.await.map_err(|error| explain_failure(error, &changes))?;
            for change in changes {
                tracing::info!(%tenant, user, change, "applied a change of the site file");
            }
        }
        secured.finish();
        for change in &mut report.changes {
            change.values.clear();
        }
        if let Err(error) = self.records.update(app, &self.described, options.occasion).await {
            tracing::warn!(%error, "cannot record the items of the site file");
        }
        // Operators are users of the default tenant. Other users must not hide a problem of the gateway.
        if caller.principal.allows(Role::TidegateOperator) {
            *app.state::<SiteFiles>().startup_error.lock() = None;
            let has_other_items = report.not_in_file.iter().any(|item| counts_for_hash(app, item.kind));
            if let Some(hash) = options.file_hash
                && let Err(error) = record_file(app, hash, has_other_items).await
            {
                tracing::warn!(%error, "cannot record the hash of the site file");
            }
        }
        Ok(report)
    }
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
    destinations::plan(planner, items.remove(&ItemKind::Destination).unwrap_or_default());
    let catalog = plugins::plan(planner, items.remove(&ItemKind::Plugin).unwrap_or_default(), compiled_digests).await?;
    let undescribed_tables = tables::plan(planner, table_items).await?;
    let undescribed_of_features = feature_sections::plan(planner, &mut items, &catalog).await?;
    let mut take = |kind: ItemKind| items.remove(&kind).unwrap_or_default();
    let topic_items = take(ItemKind::Topic);
    inputs::plan(planner, take(ItemKind::Input), &catalog).await?;
    subscriptions::plan(planner, take(ItemKind::Subscription), &catalog).await?;
    outputs::plan(planner, take(ItemKind::Output), &catalog, &topic_items).await?;
    mqtt_permissions::plan(planner, take(ItemKind::MqttPermissions)).await?;
    bridges::plan_and_prune(planner, take(ItemKind::Bridge))?;
    charts::plan_and_prune(planner, take(ItemKind::Chart)).await?;
    let rule_items = take(ItemKind::Rule);
    let ranges = devices::plan_and_prune(planner, device_items, &rule_items).await?;
    filter_units::check(planner).await?;
    rules::plan_and_prune(planner, rule_items, take(ItemKind::Site).pop(), &catalog, &ranges).await?;
    retention::plan(planner, take(ItemKind::Retention).pop()).await?;

    inputs::prune(planner).await?;
    outputs::prune(planner);
    subscriptions::prune(planner).await?;
    feature_sections::prune(planner, undescribed_of_features);
    tables::prune(planner, undescribed_tables);
    tables::check_kept_tables(planner);
    topics::plan_and_prune(planner, topic_items);
    plugins::prune(planner, &catalog);
    Ok(())
}

fn explain_failure(error: ApiError, changes: &[String]) -> ApiError {
    let others =
        if changes.len() > 1 { format!(" (and {} more in its commit)", changes.len() - 1) } else { String::new() };
    let message = format!("Cannot {}{others}: {error}", changes[0]);
    error.with_message(message)
}

fn add_sentence(error: ApiError, sentence: &str) -> ApiError {
    let message = format!("{}. {sentence}", error.to_string().trim_end_matches('.'));
    error.with_message(message)
}
