//! Remembers what site files have said about the items of a tenant.
//!
//! No file may undo a maintenance stop, so the records tell an item that a file has disabled from one that a person has.
//! Both write their record before their change, so an interruption leaves at most a record of an enabled item, which
//! allows nothing.
//!
//! Nobody watches a start, so it must also report an item that has left the file: a rule that was renamed there would
//! otherwise keep running under its old name too.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tidegate_api::manual_changes::is_disabled;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_engine::audit;
use tidegate_engine::backlog::TopicKey;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::{ItemKind, SiteFileItem};
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_store::Statement;

use super::occasion::Occasion;
use super::plan::{ItemNames, Planner};
use crate::SiteFiles;

/// How many leftovers the status names.
const MAX_NAMED_ITEMS: usize = 10;

/// The kind and the name of an item.
type ItemKey = (ItemKind, String);
/// The items of a site file, and whether it has them enabled.
pub(super) type DescribedItems = BTreeMap<ItemKey, bool>;

#[derive(Clone, Copy, Default, PartialEq)]
struct ItemRecord {
    /// False only if a file has disabled the item, so that a later file may enable it.
    is_enabled: bool,
    has_been_in_startup_file: bool,
}

/// The items that were in the startup file at an earlier start, but no longer are.
#[derive(Default)]
pub(crate) struct Leftovers(Mutex<Vec<ItemKey>>);

impl Leftovers {
    /// Names those that still exist, if there are any.
    pub(crate) fn describe(&self, app: &Gateway) -> Option<String> {
        let mut items = self.0.lock().clone();
        items.retain(|item| exists(app, &DEFAULT_TENANT.into(), item));
        let names = items.iter().take(MAX_NAMED_ITEMS).map(|(kind, name)| format!("{kind} '{name}'"));
        let mut names: Vec<_> = names.collect();
        if items.len() > names.len() {
            names.push(format!("and {} more", items.len() - names.len()));
        }
        (!names.is_empty()).then(|| format!("no longer in the site file, but not deleted: {}", names.join(", ")))
    }
}

/// A tenant's rows of the table `site_file_item`.
pub(super) struct ItemRecords {
    tenant: Tenant,
    records: BTreeMap<ItemKey, ItemRecord>,
}

impl ItemRecords {
    pub(super) async fn load(app: &Gateway, tenant: &Tenant) -> sqlx::Result<Self> {
        let sql = "SELECT kind, name, enabled, at_startup FROM site_file_item WHERE tenant = ?";
        let query = sqlx::query_as(sql).bind(tenant.as_str());
        let rows: Vec<(String, String, bool, bool)> = query.fetch_all(&app.store).await?;
        let records = rows.into_iter().filter_map(|(kind, name, is_enabled, has_been_in_startup_file)| {
            let kind = serde_json::from_value(kind.into()).ok()?;
            Some(((kind, name), ItemRecord { is_enabled, has_been_in_startup_file }))
        });
        Ok(Self { tenant: tenant.clone(), records: records.collect() })
    }

    /// Disables the items in `items` that a person, and not a file, has disabled on the gateway. They stay on record as
    /// enabled, even if this file disables them too, so that no later file takes them for its own.
    pub(super) fn keep_disabled(
        &self,
        planner: &mut Planner<'_>,
        occasion: Occasion,
        items: &mut BTreeMap<ItemKind, Vec<SiteFileItem>>,
        described: &mut DescribedItems,
    ) {
        let is_revision = occasion == Occasion::Revision;
        for (kind, items) in items {
            let (field, disabled) = if *kind == ItemKind::Output { ("paused", true) } else { ("enabled", false) };
            for item in items {
                let key = (*kind, item.name.clone());
                let has_field = item.fields.contains_key(field);
                let may_enable = self.records.get(&key).is_some_and(|record| !record.is_enabled);
                if may_enable || !is_item_disabled(planner, *kind, item) {
                    if is_revision && *kind == ItemKind::Input {
                        // An earlier revision may have disabled it, and without the field it would stay so.
                        item.fields.entry(field).or_insert(true.into());
                    } else if *kind == ItemKind::Input && !has_field && is_item_disabled(planner, *kind, item) {
                        // It stays as the earlier file has left it, so a later one may still enable it.
                        described.insert(key, false);
                    }
                    continue;
                }
                described.insert(key, true);
                // Without the field, an input keeps its value anyway.
                if is_enabled(item) && (has_field || *kind != ItemKind::Input) {
                    item.fields.insert(field.to_owned(), disabled.into());
                    if !is_revision {
                        let warning = format!("stays disabled until you run `{}`", enable_command(*kind, &item.name));
                        planner.warnings.add(&item.path, warning);
                    }
                }
            }
        }
    }

    /// The items that a file has enabled, and a person has disabled since.
    pub(super) fn stopped_items(&self, app: &Gateway) -> ItemNames {
        let tenant = &self.tenant;
        let records = self
            .records
            .iter()
            .filter(|((kind, name), record)| record.is_enabled && is_disabled(app, tenant, *kind, name));
        records.map(|(key, _)| key.clone()).collect()
    }

    /// Records the items that a file is about to disable. The caller holds the setup lock.
    pub(super) async fn record_disabling(&mut self, app: &Gateway, described: &DescribedItems) -> Result<(), ApiError> {
        let mut records = self.records.clone();
        for (key, _) in described.iter().filter(|(_, is_enabled)| !**is_enabled) {
            records.entry(key.clone()).or_default().is_enabled = false;
        }
        self.replace(app, records).await
    }

    async fn replace(&mut self, app: &Gateway, records: BTreeMap<ItemKey, ItemRecord>) -> Result<(), ApiError> {
        if records != self.records {
            audit::suspended(app.writer.commit_bookkeeping(replace_statements(&self.tenant, &records))).await?;
            self.records = records;
        }
        Ok(())
    }

    /// Records a file that has been applied. The caller holds the setup lock.
    pub(super) async fn update(
        mut self,
        app: &Gateway,
        described: &DescribedItems,
        occasion: Occasion,
    ) -> Result<(), ApiError> {
        let is_request = matches!(occasion, Occasion::Request | Occasion::RequestToKeep);
        if is_request && self.records.is_empty() && described.values().all(|is_enabled| *is_enabled) {
            return Ok(());
        }
        let mut records = self.records.clone();
        for (key, is_enabled) in described {
            let record = records.entry(key.clone()).or_default();
            record.is_enabled = *is_enabled;
            record.has_been_in_startup_file |= occasion == Occasion::Startup;
        }
        records.retain(|key, _| exists(app, &self.tenant, key));
        if self.tenant.as_str() != DEFAULT_TENANT {
            return self.replace(app, records).await;
        }
        let mut leftovers = app.state::<SiteFiles>().leftovers.0.lock().clone();
        match occasion {
            Occasion::Startup => {
                let of_startup = records.iter().filter(|(_, record)| record.has_been_in_startup_file);
                leftovers = of_startup.map(|(key, _)| key.clone()).collect();
            }
            Occasion::RequestToKeep => {
                for key in leftovers.drain(..) {
                    records.remove(&key);
                }
            }
            Occasion::Request | Occasion::Revision => {}
        }
        leftovers.retain(|key| records.contains_key(key) && !described.contains_key(key));
        *app.state::<SiteFiles>().leftovers.0.lock() = leftovers;
        self.replace(app, records).await
    }
}

pub(super) fn described_items(items: &BTreeMap<ItemKind, Vec<SiteFileItem>>) -> DescribedItems {
    let mut described = DescribedItems::new();
    for (kind, items) in items {
        for item in items {
            // Outputs with one name share a record, which must not let a file resume one that a person has paused.
            *described.entry((*kind, item.name.clone())).or_default() |= is_enabled(item);
        }
    }
    described
}

/// An invalid value counts as disabled, so that it stays in the file and is reported.
fn is_enabled(item: &SiteFileItem) -> bool {
    item.fields.get("enabled").is_none_or(|enabled| *enabled == Value::Bool(true))
        && item.fields.get("paused").is_none_or(|paused| *paused == Value::Bool(false))
}

/// Like [`is_disabled`], but tells apart the outputs that share a name.
fn is_item_disabled(planner: &Planner<'_>, kind: ItemKind, item: &SiteFileItem) -> bool {
    if kind != ItemKind::Output {
        return is_disabled(planner.app, planner.tenant, kind, &item.name);
    }
    let non_persistent = item.fields.get("nonPersistent") == Some(&Value::Bool(true));
    let topic = match item.fields.get("subscription").and_then(Value::as_str) {
        Some(subscription) => planner.topic_key(subscription, non_persistent),
        None => Arc::new(TopicKey::for_output(planner.tenant, &item.name)),
    };
    let outputs = planner.app.outputs.list(planner.tenant);
    outputs.iter().any(|output| *output.consumer == *item.name && output.topic == topic && output.settings().paused)
}

fn enable_command(kind: ItemKind, name: &str) -> String {
    if kind == ItemKind::Bridge {
        format!("tidegate bridge update {name} --set enabled=true")
    } else {
        format!("tidegate {kind} enable {name}")
    }
}

/// Is `false` for the kinds that do nothing by themselves, such as plugins. These are never leftovers.
fn exists(app: &Gateway, tenant: &Tenant, (kind, name): &ItemKey) -> bool {
    match kind {
        ItemKind::Rule => app.rules.get(tenant, name).is_some(),
        ItemKind::Input => app.inputs.get(tenant, name).is_some(),
        ItemKind::Output => app.outputs.list(tenant).iter().any(|output| *output.consumer == **name),
        ItemKind::Subscription => !app.subscription_index.list(tenant, |known| known.subscription == *name).is_empty(),
        ItemKind::Bridge => app.bridges.definition(tenant, name).is_some(),
        ItemKind::DeviceSettings => app.device_settings.get(tenant, name).is_some(),
        ItemKind::MqttPermissions => app.broker.permissions(tenant).iter().any(|(user, _)| **user == **name),
        _ => false,
    }
}

fn replace_statements(tenant: &Tenant, records: &BTreeMap<ItemKey, ItemRecord>) -> Vec<Statement> {
    let to_row = |((kind, name), record): (&ItemKey, &ItemRecord)| {
        json!([kind, name, record.is_enabled, record.has_been_in_startup_file])
    };
    let rows: Value = records.iter().map(to_row).collect();
    // It inserts nothing if the tenant has been removed in the meantime.
    let sql = "INSERT INTO site_file_item(tenant, kind, name, enabled, at_startup)
               SELECT tenant.name, value ->> 0, value ->> 1, value ->> 2, value ->> 3 FROM tenant, json_each(?2)
               WHERE tenant.name = ?1 AND removed IS NULL";
    let values = [tenant.to_string(), rows.to_string()].map(tidegate_store::Value::Text);
    vec![
        Statement { sql: "DELETE FROM site_file_item WHERE tenant = ?", values: vec![values[0].clone()] },
        Statement { sql, values: values.into() },
    ]
}
