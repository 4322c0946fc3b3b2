//! The rules and site settings of a tenant, as users have written them.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use sqlx::SqlitePool;
use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_core::site::{Calendar, SiteSettings};
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_engine::subscription_plugin_loader::{LoadMode, SubscriptionPluginLoader};
use tidegate_plugin::{PluginInstance, UseItem, World};
use tidegate_store::{Statement, Value};

use crate::spec::{Name, Rule, RuleSpec};

/// One stored rule.
#[derive(Clone)]
pub(super) struct Definition {
    pub(super) spec: Arc<RuleSpec>,
    /// An error if the stored rule is no longer valid. It can then still be read, replaced and deleted.
    pub(super) rule: Result<Arc<Rule>, Arc<str>>,
    /// The size of its JSON.
    pub(super) bytes: usize,
    /// The plugin of an enabled rule, if an edit has loaded it.
    pub(super) plugin: Option<PluginInstance>,
}

impl Definition {
    pub(super) fn new(spec: RuleSpec, rule: Result<Arc<Rule>, Arc<str>>) -> Self {
        Self { bytes: Self::bytes_of(&spec), spec: Arc::new(spec), rule, plugin: None }
    }

    pub(super) fn bytes_of(spec: &RuleSpec) -> usize {
        json(spec).len()
    }

    /// The rule, if it is valid and enabled.
    pub(super) fn active(&self) -> Option<&Arc<Rule>> {
        self.rule.as_ref().ok().filter(|rule| rule.enabled)
    }
}

/// An edit replaces the whole set, so readers need no lock.
#[derive(Clone, Default)]
pub(super) struct RuleSet {
    pub(super) settings: SiteSettings,
    pub(super) calendar: Calendar,
    pub(super) definitions: BTreeMap<Name, Definition>,
}

impl RuleSet {
    /// That of a tenant that has stored neither rules nor settings.
    pub(super) fn initial() -> Self {
        let settings = SiteSettings::initial();
        Self { calendar: Calendar::new(&settings).unwrap_or_default(), settings, ..Self::default() }
    }

    /// Takes the machine's time zone as the default, unless that could move a rule's times. Returns whether the settings
    /// have changed.
    pub(super) fn follow_machine_zone(&mut self) -> bool {
        // A plugin can read the zone.
        let has_local_times = self.definitions.values().any(|definition| {
            definition.spec.plugin.is_some() || definition.rule.as_ref().ok().is_none_or(|rule| rule.uses_local_time())
        });
        let settings = self.settings.clone().after_start(has_local_times);
        let Ok(calendar) = Calendar::new(&settings) else { return false };
        self.calendar = calendar;
        std::mem::replace(&mut self.settings, settings) != self.settings
    }

    /// Reads a tenant's rules. An unusable row does not keep the others, or the gateway, from starting.
    pub(super) async fn load(store: &SqlitePool, tenant: &Tenant, settings: &str) -> sqlx::Result<Self> {
        let mut set = Self::default();
        if let Err(error) = set.restore_settings(settings) {
            tracing::error!(%error, %tenant, "the stored site settings are unusable; rules use UTC until you set them");
        }
        let sql = "SELECT name, spec, first_units FROM rule WHERE tenant = ?";
        let query = sqlx::query_as::<_, (String, String, String)>(sql);
        let mut rows = query.bind(tenant.as_str()).fetch(store);
        while let Some((name, spec, first_units)) = rows.try_next().await? {
            match serde_json::from_str::<RuleSpec>(&spec) {
                Ok(spec) => {
                    let rule = Rule::new(&name, &spec).map(Arc::new).map_err(|error| error.to_string().into());
                    if let (Ok(rule), Ok(units)) = (&rule, serde_json::from_str(&first_units)) {
                        rule.restore_first_units(&units);
                    }
                    set.definitions.insert(name.into(), Definition::new(spec, rule));
                }
                Err(error) => tracing::error!(%error, %tenant, name, "a stored rule is damaged; write it again"),
            }
        }
        Ok(set)
    }

    fn restore_settings(&mut self, json: &str) -> anyhow::Result<()> {
        let settings = serde_json::from_str(json)?;
        self.calendar = Calendar::new(&settings)?;
        self.settings = settings;
        Ok(())
    }

    pub(super) fn active(&self) -> impl Iterator<Item = &Arc<Rule>> {
        self.definitions.values().filter_map(Definition::active)
    }

    pub(super) fn bytes(&self) -> usize {
        self.definitions.values().map(|definition| definition.bytes).sum()
    }

    /// Stores the rule, or deletes it if it is not in the set.
    pub(super) fn rule_statement(&self, tenant: &Tenant, name: &str) -> Statement {
        let mut values = vec![Value::Text(tenant.to_string()), Value::Text(name.to_owned())];
        let Some(definition) = self.definitions.get(name) else {
            return Statement { sql: "DELETE FROM rule WHERE tenant = ? AND name = ?", values };
        };
        values.push(Value::Text(json(&*definition.spec)));
        let first_units = definition.rule.as_ref().map(|rule| rule.first_units()).unwrap_or_default();
        values.push(Value::Text(json(&first_units)));
        let sql = "INSERT INTO rule(tenant, name, spec, first_units)
                   SELECT tenant, ?2, ?3, ?4 FROM rule_site WHERE tenant = ?1
                   ON CONFLICT(tenant, name) DO UPDATE SET spec = ?3, first_units = ?4";
        Statement { sql, values }
    }
}

fn json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).expect("invariant: all keys are text")
}

/// Loads a rule's plugin, and fills in its version.
pub(super) async fn load_plugin(
    app: &App,
    tenant: &Tenant,
    mode: LoadMode,
    rule: &str,
    plugin: Option<&mut PluginRef>,
) -> Result<Option<PluginInstance>, ApiError> {
    let Some(plugin) = plugin else { return Ok(None) };
    let loader = SubscriptionPluginLoader { registry: &app.registry, tenant, mode };
    Ok(Some(loader.load(World::Rule, plugin, UseItem::Rule(rule.into()), "plugin").await?))
}
