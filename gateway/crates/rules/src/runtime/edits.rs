//! Changes a tenant's rules and site settings. An edit is a step, so it is committed with what it causes, such as the
//! clearing of a deleted rule's alarms.

use std::sync::Arc;

use serde_json::json;
use tidegate_base::process::fault_points;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::store_reaction;
use tidegate_core::prepared_change::{self, PreparedChange};
use tidegate_core::site::{Calendar, SiteSettings};
use tidegate_engine::audit::{self, View};
use tidegate_engine::subscription_plugin_loader::{LoadMode, SubscriptionPluginLoader};
use tidegate_store::WriteEffect;
use tokio::sync::oneshot;

use super::rule_set::{Definition, RuleSet, load_plugin};
use super::tenant::{PublishedRules, StepState, TenantRules, own_request};
use super::uncommitted::ControlledValues;
use crate::logic::CountedTotals;
use crate::spec::{Name, Rule, RuleSpec};

/// Changes of a tenant's rules and site settings that take effect together.
#[derive(Default)]
pub struct RuleEdit {
    /// The rules to create or replace, by name.
    pub puts: Vec<(String, RuleSpec)>,
    /// The names of the rules to delete.
    pub deletions: Vec<String>,
    /// The new site settings, if they change.
    pub settings: Option<SiteSettings>,
}

impl TenantRules {
    pub(super) async fn edit(
        &self,
        RuleEdit { puts, deletions, settings }: RuleEdit,
        others: &mut dyn PreparedChange,
    ) -> Result<(), ApiError> {
        let _edit_guard = self.edit_lock.lock().await;
        let mut set = RuleSet::clone(&self.committed());
        let changes_settings = settings.is_some();
        if let Some(settings) = settings {
            set.calendar = Calendar::new(&settings)?;
            set.settings = settings;
        }
        let mut changed = Vec::new();
        for name in deletions {
            if let Some((name, _)) = set.definitions.remove_entry(name.as_str()) {
                changed.push(name);
            }
        }
        for (name, mut spec) in puts {
            let app = &self.context.app;
            let plugin = load_plugin(app, self.tenant(), LoadMode::Strict, &name, spec.plugin.as_mut()).await?;
            if set.definitions.get(name.as_str()).is_some_and(|existing| *existing.spec == spec) {
                continue;
            }
            let rule = Arc::new(Rule::new(&name, &spec)?);
            if let Some(Ok(previous)) = set.definitions.get(name.as_str()).map(|existing| &existing.rule) {
                rule.restore_first_units(&previous.first_units());
            }
            changed.push(rule.name.clone());
            let plugin = plugin.filter(|_| rule.enabled);
            set.definitions.insert(rule.name.clone(), Definition { plugin, ..Definition::new(spec, Ok(rule)) });
        }
        if changed.is_empty() && !changes_settings {
            return prepared_change::commit(&self.context.app, others).await;
        }
        self.replace(Arc::new(set), &changed, others).await
    }

    async fn replace(
        &self,
        after: Arc<RuleSet>,
        changed: &[Name],
        others: &mut dyn PreparedChange,
    ) -> Result<(), ApiError> {
        let before = self.committed();
        self.reserve(&before, &after, changed).await?;
        // New rules start from the stored values, and are not shown the readings that the old rules have seen.
        self.context.app.deferred_data.commit(self.tenant()).await;
        let totals = self.count_new_totals([&before, &after], changed).await;
        // Pausing an input waits for its readings, which need the lock.
        let mut result = others.pause().await;
        let mut steps = self.steps.lock().await;
        let (activation, activated) = oneshot::channel();
        if result.is_ok() {
            result = self.commit_edit(&mut steps, [&before, &after], changed, &totals, others, activated).await;
        }
        others.finish(result.is_ok());
        drop(activation);
        let committed = if result.is_ok() { after } else { before };
        if !self.stop.is_cancelled() {
            self.context.count_rules(self.tenant(), &committed);
            self.context.app.plugins.set_site_time_zone(self.tenant(), Some(committed.calendar.zone()));
        }
        self.publish(PublishedRules::new(committed, None));
        result
    }

    /// Claims the capacity and the plugins that the edit needs, and starts to watch its values.
    async fn reserve(&self, before: &Arc<RuleSet>, after: &Arc<RuleSet>, changed: &[Name]) -> Result<(), ApiError> {
        let app = &self.context.app;
        let tenant = self.tenant();
        let _subscription_guard = app.subscription_lock.lock().await;
        let plugins: Vec<_> =
            changed.iter().filter_map(|name| after.definitions.get(name)?.spec.plugin.as_ref()).collect();
        let loader = SubscriptionPluginLoader { registry: &app.registry, tenant, mode: LoadMode::Strict };
        loader.ensure_not_deleted(plugins).await?;
        self.context.check_growth(tenant, before, after)?;
        self.context.count_rules(tenant, after);
        self.publish(PublishedRules::new(before.clone(), Some(after.clone())));
        Ok(())
    }

    fn publish(&self, published: PublishedRules) {
        // Freeing many rules takes a while, so it happens after the lock is released.
        let _previous = std::mem::replace(&mut *self.published.write(), published);
    }

    /// The commands of the edit wait for `activated`, so that they leave through the new inputs.
    async fn commit_edit(
        &self,
        steps: &mut StepState,
        [before, after]: [&RuleSet; 2],
        changed: &[Name],
        totals: &[CountedTotals],
        others: &mut dyn PreparedChange,
        activated: oneshot::Receiver<()>,
    ) -> Result<(), ApiError> {
        // New rules start from the stored values, which must include those that were queued while nobody watched them.
        self.flush(steps).await?;
        let mut live = self.begin_step(steps).await?;
        // An edit must be stored, also in a full store.
        if let Err(error) = self.save(steps, &mut live).await {
            steps.live = Some(live);
            return Err(error);
        }
        live.unsaved = None;
        steps.controlled = ControlledValues::default();
        live.edit(before, after, changed, &steps.outage).await?;
        for counted in totals {
            live.engine.adopt_totals(counted, None);
        }
        // This precedes the commit, so that a restart does not find the "on" of a rule that is gone.
        let ended = changed.iter().filter(|name| !live.engine.has_rule(name));
        for rule in ended.filter_map(|name| before.definitions.get(name)?.active()) {
            self.context.commands.cancel_of_rule(self.tenant(), &rule.name);
        }
        let mut rows = vec![after.settings.statement(self.tenant(), self.site_id)];
        rows.extend(changed.iter().map(|name| after.rule_statement(self.tenant(), name)));
        let mut request = own_request();
        // A rule can be corrected, disabled and deleted in a full store.
        if after.definitions.len() > before.definitions.len() {
            request.change.effect = WriteEffect::Grows;
        }
        steps.delay_commands(activated);
        let reaction = self.finish_step(steps, live, after, rows, &mut request, Vec::new()).await?;
        request.change.join_rows(others.audit_and_build_rows());
        audit_edit(before, after, changed);
        fault_points::async_point("rules-edited").await;
        let stored = store_reaction(&self.context.app, &self.caller, request, reaction).await;
        if stored.is_err() {
            steps.live = None;
        }
        stored
    }
}

fn audit_edit(before: &RuleSet, after: &RuleSet, changed: &[Name]) {
    let settings = |set: &RuleSet| Some(View::public(json!(set.settings)));
    audit::change("siteSettings", "settings", || (settings(before), settings(after)));
    for name in changed {
        let view = |set: &RuleSet| {
            let mut spec = RuleSpec::clone(&set.definitions.get(name)?.spec);
            let plugin = spec.plugin.take();
            Some(View::public(json!(spec)).with_public("enabled", spec.enabled).with_plugin("plugin", plugin.as_ref()))
        };
        audit::change("rule", name, || (view(before), view(after)));
    }
}
