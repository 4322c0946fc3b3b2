//! `[rules.NAME]`.
//!
//! All changes of rules are one commit, deletions included. So thousands of rules share one flush, and a renamed rule
//! never runs twice.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_plugin::World;
use tidegate_rules::spec::{Name, Rule, RuleSpec, check_name};
use tokio::task::coop::consume_budget;

use super::document::{ItemKind, SiteFileItem};
use super::field_errors::{Fields, into_fields, to_text};
use super::plan::{Planner, SiteFileChange};
use super::plugin_refs::{PlannedPluginRef, PluginCatalog, PluginLabels};
use super::settings;
use crate::AdminState;
use crate::api::rules::range_checks::ValueRanges;
use crate::api::rules::validation::{Candidate, RuleValidator, parse_rule};

const KIND: ItemKind = ItemKind::Rule;

#[derive(Default)]
struct RulePlan {
    /// The stored rules that the site file neither describes nor prunes.
    remaining: BTreeMap<Name, Arc<RuleSpec>>,
    capacity: usize,
    candidates: Vec<Candidate>,
    changes: Vec<SiteFileChange>,
    puts: Vec<(String, RuleSpec, Option<PlannedPluginRef>)>,
    deletions: Vec<String>,
}

/// Call this after the inputs are planned, because their decoders say what can be set.
pub(super) async fn plan_and_prune(
    planner: &mut Planner<'_>,
    items: Vec<SiteFileItem>,
    settings_item: Option<SiteFileItem>,
    catalog: &PluginCatalog,
    ranges: &ValueRanges,
) -> Result<(), ApiError> {
    let (app, tenant) = (planner.app, planner.tenant);
    let remaining = app.rules.list(tenant).into_iter().collect();
    let capacity = app.rules.remaining_capacity(tenant);
    let mut plan = RulePlan { remaining, capacity, ..RulePlan::default() };
    for item in items {
        plan.add(planner, item, catalog).await?;
        consume_budget().await;
    }
    plan.prune(planner);
    let running = app.rules.compiled(tenant);
    let kept: Vec<&Rule> =
        running.iter().map(Arc::as_ref).filter(|rule| plan.remaining.contains_key(&rule.name)).collect();
    let has_rules = !plan.candidates.is_empty() || !plan.remaining.is_empty();
    if let Some(calendar) = &settings::plan_and_prune(planner, settings_item, &kept, has_rules)? {
        let Planner { caller, errors, warnings, commands, .. } = planner;
        let mut validator = RuleValidator { app, principal: &caller.principal, calendar, errors, warnings };
        validator.check_for_storing(&plan.candidates, &kept, commands, ranges).await?;
    }
    plan.add_steps(planner);
    Ok(())
}

impl RulePlan {
    async fn add(
        &mut self,
        planner: &mut Planner<'_>,
        mut item: SiteFileItem,
        catalog: &PluginCatalog,
    ) -> Result<(), ApiError> {
        let stored = self.remaining.remove(item.name.as_str());
        if stored.is_none() {
            match self.capacity.checked_sub(1) {
                Some(capacity) => self.capacity = capacity,
                None => planner.errors.add(&item.path, "would exceed the limit on rules (rules.max_rules)"),
            }
        }
        // The site file's form of a plugin reference has its own parser.
        let plugin =
            item.fields.get_mut("plugin").map(|plugin| std::mem::replace(plugin, json!({"plugin": "planned"})));
        let plugin = plugin.and_then(|plugin| catalog.parse_ref(planner, item.path.join("plugin"), plugin));
        let stored_plugin =
            stored.as_ref().and_then(|stored| stored.plugin.as_ref()).map(|named| catalog.canonical(named));
        if let Some(plugin) = plugin.as_ref().filter(|plugin| Some(plugin.canonical()) != stored_plugin) {
            catalog.check_ref(planner, World::Rule, plugin).await?;
        }
        let Some((spec, rule)) = parse(planner, &item) else { return Ok(()) };
        let current = stored.map(|stored| render(&stored, stored_plugin));
        let desired = render(&spec, plugin.as_ref().map(PlannedPluginRef::canonical));
        let change = planner.compare(KIND, &item.name, current.as_ref(), &desired);
        if change.is_some() {
            planner.app.rules.check_rights(&planner.caller.principal, &item.name, Some(&rule))?;
        }
        let is_changed = change.as_ref().is_some_and(|change| spec.enabled || change.fields != ["enabled"]);
        self.candidates.push(Candidate { path: item.path, rule, is_changed });
        if let Some(change) = change {
            self.changes.push(change);
            self.puts.push((item.name, spec, plugin));
        }
        Ok(())
    }

    fn prune(&mut self, planner: &mut Planner<'_>) {
        for (name, spec) in std::mem::take(&mut self.remaining) {
            let must_stay = planner.app.rules.check_rights(&planner.caller.principal, &name, None).is_err();
            if let Some(change) = planner.prune(KIND, &name, must_stay) {
                self.changes.push(change);
                self.deletions.push(name.to_string());
                continue;
            }
            if let Some(named) = &spec.plugin {
                planner.used.insert((ItemKind::Plugin, named.plugin.clone()));
            }
            self.remaining.insert(name, spec);
        }
    }

    /// The first step makes all changes. The others follow it directly, because rules are the last kind of item.
    fn add_steps(self, planner: &mut Planner<'_>) {
        let app = planner.app;
        let caller = planner.caller;
        let tenant = planner.tenant;
        let mut changes = self.changes.into_iter();
        let Some(first) = changes.next() else { return };
        planner.add_step(first, async move {
            let mut puts = Vec::with_capacity(self.puts.len());
            for (name, mut spec, plugin) in self.puts {
                if let Some(plugin) = plugin {
                    spec.plugin = Some(plugin.resolve(app, tenant).await?);
                }
                puts.push((name, spec));
            }
            app.rules.apply(&caller.principal, puts, self.deletions).await
        });
        for change in changes {
            planner.add_step(change, async { Ok(()) });
        }
    }
}

fn parse(planner: &mut Planner<'_>, SiteFileItem { name, path, fields }: &SiteFileItem) -> Option<(RuleSpec, Rule)> {
    if let invalid @ Err(_) = check_name(name) {
        planner.errors.check_name(path, invalid);
        return None;
    }
    parse_rule(name, &to_text(fields)).map_err(|error| planner.errors.add_invalid(path, error)).ok()
}

pub(super) fn export(app: &AdminState, tenant: &Tenant, labels: &PluginLabels) -> Vec<(String, Fields)> {
    let rules = app.rules.list(tenant);
    let label = |spec: &RuleSpec| spec.plugin.as_ref().map(|named| labels.render(named));
    rules.iter().map(|(name, spec)| (name.to_string(), render(spec, label(spec)))).collect()
}

fn render(spec: &RuleSpec, plugin: Option<Value>) -> Fields {
    // Not every number in a plugin's settings fits into a tree.
    let mut spec = spec.clone();
    spec.plugin = None;
    let mut fields = into_fields(json!(spec));
    if let Some(plugin) = plugin {
        fields.insert("plugin".to_owned(), plugin);
    }
    fields
}
