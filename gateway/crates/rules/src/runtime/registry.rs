//! The rules of all tenants: their start and stop, and the interface for administration.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised;
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_core::gate;
use tidegate_core::prepared_change::{self, PreparedChange};
use tidegate_core::site::{Calendar, SiteSettings};
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_engine::writer::WriteError;
use tidegate_input::Inputs;
use tidegate_input::command::{Commands, delete_statements};
use tidegate_plugin::PluginId;
use tidegate_server::access::{AuthError, Principal};
use tidegate_server::http::caller::Caller;
use tokio::sync::SetOnce;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::context::RuleContext;
use super::edits::RuleEdit;
use super::rule_set::{Definition, RuleSet};
use super::tenant::{Notification, TenantRules};
use crate::spec::{Name, Rule, RuleSpec};

/// The rules of the gateway. The methods that change them must run to completion.
pub struct Rules {
    pub(super) context: Arc<RuleContext>,
    base_url: String,
    /// Only the tenants that have, or have had, rules or site settings.
    tenants: RwLock<FastHashMap<Tenant, Arc<TenantRules>>>,
    started: Arc<SetOnce<()>>,
    stopping: CancellationToken,
    pub(super) tasks: TaskTracker,
}

impl Rules {
    /// Loads the stored rules, and lets them and the commands observe reported values.
    pub async fn load(
        app: &Arc<App>,
        commands: Arc<Commands>,
        inputs: Arc<Inputs>,
        base_url: &str,
    ) -> anyhow::Result<Arc<Self>> {
        let rules = Arc::new(Self {
            context: Arc::new(RuleContext::new(app.clone(), commands, inputs)),
            base_url: base_url.to_owned(),
            tenants: RwLock::default(),
            started: Arc::default(),
            stopping: CancellationToken::new(),
            tasks: TaskTracker::new(),
        });
        // After the recovery of a damaged database, rules may lack their site.
        let sql = "SELECT id, tenant, settings FROM rule_site
                   UNION SELECT NULL, tenant, '{}' FROM rule WHERE tenant NOT IN (SELECT tenant FROM rule_site)";
        let sites: Vec<(Option<u64>, String, String)> = sqlx::query_as(sql).fetch_all(&app.store).await?;
        for (stored_id, tenant, settings) in sites {
            let tenant = Tenant::from(tenant.as_str());
            let mut set = RuleSet::load(&app.store, &tenant, &settings).await?;
            let has_new_zone = set.follow_machine_zone();
            let site_id = match stored_id {
                Some(site_id) => site_id,
                None => create_site(app, &tenant, &set).await?,
            };
            if has_new_zone
                && let Err(error) = app.writer.commit_bookkeeping(vec![set.settings.statement(&tenant, site_id)]).await
            {
                tracing::warn!(%error, %tenant, "cannot store the site's time zone; the next start tries again");
            }
            rules.add_tenant(&tenant, site_id, set);
        }
        let observer = Arc::downgrade(&rules);
        anyhow::ensure!(app.value_observer.set(observer).is_ok(), "the rules are already loaded");
        Ok(rules)
    }

    fn add_tenant(&self, tenant: &Tenant, site_id: u64, set: RuleSet) -> Arc<TenantRules> {
        self.context.app.plugins.set_site_time_zone(tenant, Some(set.calendar.zone()));
        let caller = Caller::internal(tenant, &self.base_url);
        let rules = Arc::new(TenantRules::new(self.context.clone(), caller, site_id, set, self.stopping.child_token()));
        self.tenants.write().insert(tenant.clone(), rules.clone());
        let started = self.started.clone();
        let running = rules.clone();
        self.tasks.spawn(supervised("rule timers", async move {
            running.stop.run_until_cancelled(started.wait()).await;
            tokio::join!(running.clone().run(), running.stop.run_until_cancelled(running.clone().follow_quality()));
            running.context.release_limits(running.tenant());
        }));
        rules
    }

    /// Starts the timers. Call it when devices can connect, so that overdue commands get their whole timeout.
    pub fn start(self: &Arc<Self>) {
        let _ = self.started.set(());
        let forwarding = self.stopping.clone().run_until_cancelled_owned(self.clone().forward_results());
        self.tasks.spawn(supervised("command results", forwarding));
    }

    async fn forward_results(self: Arc<Self>) {
        loop {
            let mut orphaned = Vec::new();
            for result in self.context.commands.rule_results().await {
                match self.of_tenant(&result.tenant) {
                    Some(rules) => rules.notify(Notification::CommandResult(result)),
                    None if result.is_stored => orphaned.push(result.id),
                    None => {}
                }
            }
            if !orphaned.is_empty() {
                // If this fails, they are delivered again after the next start.
                let _ = self.context.app.writer.commit_bookkeeping(delete_statements(orphaned)).await;
            }
        }
    }

    /// Stops the timers, and waits for the steps in progress. Readings that still arrive get their steps.
    pub async fn stop(&self) {
        self.stopping.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        for rules in self.all_tenants() {
            rules.settle().await;
        }
    }

    /// Before the start, no device can receive a command.
    pub(super) fn has_started(&self) -> bool {
        self.started.initialized()
    }

    /// Call this under the subscription lock, after the tenant's removal has deleted its rows.
    pub fn remove_tenant(&self, tenant: &Tenant) {
        if let Some(rules) = self.tenants.write().remove(tenant) {
            rules.stop.cancel();
        }
        self.context.app.plugins.set_site_time_zone(tenant, None);
    }

    pub(super) fn of_tenant(&self, tenant: &Tenant) -> Option<Arc<TenantRules>> {
        self.tenants.read().get(tenant).cloned()
    }

    pub(super) fn all_tenants(&self) -> Vec<Arc<TenantRules>> {
        self.tenants.read().values().cloned().collect()
    }

    async fn for_edit(&self, tenant: &Tenant) -> Result<Arc<TenantRules>, ApiError> {
        let app = &self.context.app;
        let _subscription_guard = app.subscription_lock.lock().await;
        if !app.auth.has_tenant(tenant) {
            return Err(AuthError::BadCredentials.into());
        }
        match self.of_tenant(tenant) {
            Some(rules) => Ok(rules),
            None => {
                let set = RuleSet::initial();
                Ok(self.add_tenant(tenant, create_site(app, tenant, &set).await?, set))
            }
        }
    }

    fn committed(&self, tenant: &Tenant) -> Arc<RuleSet> {
        self.of_tenant(tenant).map_or_else(|| Arc::new(RuleSet::initial()), |rules| rules.committed())
    }

    /// The number of rules of all tenants.
    pub fn count(&self) -> usize {
        self.all_tenants().iter().map(|rules| rules.committed().definitions.len()).sum()
    }

    /// How many more rules the tenant may have.
    pub fn remaining_capacity(&self, tenant: &Tenant) -> usize {
        self.context.rules.allowance(tenant).saturating_sub(self.committed(tenant).definitions.len())
    }

    /// Checks the size of the tenant's rules after an edit. The error is the limit in bytes.
    pub fn check_size<'a>(
        &self,
        tenant: &Tenant,
        puts: impl Iterator<Item = (&'a str, RuleSpec)>,
        deletions: &[String],
    ) -> Result<(), usize> {
        let before = self.committed(tenant);
        let stored_bytes = |name: &str| before.definitions.get(name).map_or(0, |definition| definition.bytes);
        let mut bytes = before.bytes() - deletions.iter().map(|name| stored_bytes(name)).sum::<usize>();
        for (name, spec) in puts {
            bytes = bytes + Definition::bytes_of(&spec) - stored_bytes(name);
        }
        let max_bytes = self.context.rule_bytes.allowance(tenant);
        if bytes > max_bytes.max(before.bytes()) { Err(max_bytes) } else { Ok(()) }
    }

    /// The tenant's rules, sorted by name.
    pub fn list(&self, tenant: &Tenant) -> Vec<(Name, Arc<RuleSpec>)> {
        let set = self.committed(tenant);
        set.definitions.iter().map(|(name, definition)| (name.clone(), definition.spec.clone())).collect()
    }

    /// The tenant's rules that run.
    pub fn compiled(&self, tenant: &Tenant) -> Vec<Arc<Rule>> {
        self.committed(tenant).active().cloned().collect()
    }

    /// Like [`Rules::compiled`], with the disabled rules.
    pub fn all_compiled(&self, tenant: &Tenant) -> Vec<Arc<Rule>> {
        self.committed(tenant).definitions.values().filter_map(|definition| definition.rule.clone().ok()).collect()
    }

    /// The committed definition of one rule.
    pub fn get(&self, tenant: &Tenant, name: &str) -> Option<Arc<RuleSpec>> {
        Some(self.committed(tenant).definitions.get(name)?.spec.clone())
    }

    /// The validated form of one rule, also if it is disabled.
    pub fn get_compiled(&self, tenant: &Tenant, name: &str) -> Option<Arc<Rule>> {
        self.committed(tenant).definitions.get(name)?.rule.clone().ok()
    }

    /// The tenant's time zone and location, as they are stored.
    pub fn site_settings(&self, tenant: &Tenant) -> SiteSettings {
        self.committed(tenant).settings.clone()
    }

    /// Whether the tenant's problems become alarms, as they do by default.
    pub fn has_problem_alarms(&self, tenant: &Tenant) -> bool {
        self.of_tenant(tenant).is_none_or(|rules| rules.committed().settings.problem_alarms != Some(false))
    }

    /// The validated form of the tenant's site settings.
    pub fn calendar(&self, tenant: &Tenant) -> Calendar {
        self.committed(tenant).calendar.clone()
    }

    /// The rules that name this version of a plugin, including disabled ones and those being written.
    pub fn plugin_users(&self, tenant: &Tenant, plugin: &PluginId) -> Vec<Name> {
        let Some(rules) = self.of_tenant(tenant) else { return Vec::new() };
        let published = rules.published.read();
        let is_plugin = |named: &PluginRef| named.plugin == *plugin.name && named.version == Some(plugin.version);
        let definitions = published.edited.iter().chain([&published.committed]).flat_map(|set| &set.definitions);
        let users = definitions.filter(|(_, definition)| definition.spec.plugin.as_ref().is_some_and(is_plugin));
        let names: BTreeSet<Name> = users.map(|(name, _)| name.clone()).collect();
        names.into_iter().collect()
    }

    /// Checks that the user may give a rule this definition, or delete it.
    pub fn check_rights(&self, user: &Principal, name: &str, after: Option<&Rule>) -> Result<(), ApiError> {
        let before = self.get_compiled(&user.tenant, name).map(|rule| rule.powers()).unwrap_or_default();
        gate::check_change(&self.context.app, user, &before, &after.map(Rule::powers).unwrap_or_default())
    }

    /// Checks that the user may change the time zone and location, which moves the times of some rules.
    pub fn check_calendar_rights(&self, user: &Principal, calendar: &Calendar) -> Result<(), ApiError> {
        if *calendar == self.calendar(&user.tenant) {
            return Ok(());
        }
        for rule in self.all_compiled(&user.tenant).iter().filter(|rule| rule.uses_local_time()) {
            let powers = rule.powers_of_influence("changing the time zone or location");
            gate::check_use(&self.context.app, user, &powers)?;
        }
        Ok(())
    }

    /// Makes the changes in one commit. The caller has checked for loops.
    pub async fn edit(&self, user: &Principal, edit: RuleEdit) -> Result<(), ApiError> {
        self.edit_with(user, edit, &mut []).await
    }

    /// Like [`Rules::edit`], with `others` in the same commit. No step runs between their activation and the rules'.
    pub fn edit_with<'a>(
        &'a self,
        user: &'a Principal,
        edit: RuleEdit,
        others: &'a mut dyn PreparedChange,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            if edit.puts.is_empty() && edit.deletions.is_empty() && edit.settings.is_none() {
                return prepared_change::commit(&self.context.app, others).await;
            }
            if let Some(settings) = &edit.settings {
                self.check_calendar_rights(user, &Calendar::new(settings)?)?;
            }
            for (name, spec) in &edit.puts {
                if self.get(&user.tenant, name).as_deref() != Some(spec) {
                    self.check_rights(user, name, Some(&Rule::new(name, spec)?))?;
                }
            }
            for name in &edit.deletions {
                self.check_rights(user, name, None)?;
            }
            self.for_edit(&user.tenant).await?.edit(edit, others).await
        })
    }
}

/// Stores a new site with the settings of `set`, and returns its id.
async fn create_site(app: &App, tenant: &Tenant, set: &RuleSet) -> Result<u64, WriteError> {
    let site_id = app.ids.allocate(1, &app.writer).await?;
    app.writer.commit_bookkeeping(vec![set.settings.statement(tenant, site_id)]).await?;
    Ok(site_id)
}
