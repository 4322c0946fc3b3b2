//! What revisions need of the site file: applying a part of one, and comparing set-ups item by item.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidegate_base::units::REPORTED_UNIT;
use tidegate_core::error::ApiError;
use tidegate_core::reported::TargetLossPolicy;
use tidegate_feature::site_file::field_errors::DocumentError;
use tidegate_feature::site_file::{ItemKind, SectionOutline, SectionShape};
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_server::http::caller::Caller;

use super::document::SETTINGS_NAME;
use super::export::describe;
pub use super::input_naming::mark_legacy_inputs;
use super::journal::ApplyOptions;
use super::occasion::Occasion;
pub use super::output_series::mark_legacy_outputs;
pub use super::plan::DataPolicy;
pub use super::plan::ItemNames;
use super::plan::PruneScope;
use super::plugins::PluginForm;
pub use super::rules::set_default_rule_unit;
use super::secrets::SecretForm;
pub use super::tables::mark_legacy_tables;
pub use super::upgrade_defaults::remove_former_fields;
pub use super::upgrade_defaults::upgrade_stored;
use tidegate_feature::Gateway;

use super::{ShortHash, SiteFileReport, apply};

/// The kind and the name of an item.
pub type ItemName = (ItemKind, String);

/// A hash of each item of a set-up, with its secrets. Disabling an item does not change its hash.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Vec<(ItemName, ShortHash)>", into = "Vec<(ItemName, ShortHash)>")]
pub struct ItemHashes(pub BTreeMap<ItemName, ShortHash>);

impl From<Vec<(ItemName, ShortHash)>> for ItemHashes {
    fn from(list: Vec<(ItemName, ShortHash)>) -> Self {
        Self(list.into_iter().collect())
    }
}

impl From<ItemHashes> for Vec<(ItemName, ShortHash)> {
    fn from(hashes: ItemHashes) -> Self {
        hashes.0.into_iter().collect()
    }
}

impl ItemHashes {
    /// For a description of the present set-up.
    pub fn of(app: &Gateway, document: &Value) -> Self {
        Self::collect(app, document, |item| {
            let mut item = item.clone();
            let tables = match &mut item {
                Value::Array(tables) => &mut tables[..],
                table => std::slice::from_mut(table),
            };
            for fields in tables.iter_mut().filter_map(Value::as_object_mut) {
                fields.retain(|name, _| !["enabled", "paused"].contains(&name.as_str()));
                // An upgrade has given these to a rule, which is no change at the site.
                if fields.get("units") == Some(&json!({"*": REPORTED_UNIT})) {
                    fields.remove("units");
                }
            }
            item
        })
    }

    /// For what a file asks for: an item also changes with the plugins that it names.
    pub fn of_file(app: &Gateway, document: &Value) -> Self {
        let plugins = document["plugins"].as_object().into_iter().flatten();
        let plugins: Vec<_> =
            plugins.map(|(label, plugin)| (json!(label).to_string(), ShortHash::of(plugin))).collect();
        Self::collect(app, document, |item| {
            let text = item.to_string();
            let named = plugins.iter().filter(|(label, _)| text.contains(&format!("\"plugin\":{label}")));
            json!([ShortHash::of(item), Vec::from_iter(named)])
        })
    }

    fn collect(app: &Gateway, document: &Value, relevant_part: impl Fn(&Value) -> Value) -> Self {
        let mut hashes = BTreeMap::new();
        for SectionOutline { kind, path, shape, .. } in app.features.outlines() {
            let section = path.iter().fold(document, |table, name| &table[name]);
            let Some(items) = section.as_object() else { continue };
            if shape == SectionShape::SingleTable {
                hashes.insert((kind, SETTINGS_NAME.to_owned()), ShortHash::of(section));
                continue;
            }
            for (name, item) in items {
                hashes.insert((kind, name.clone()), ShortHash::of(&relevant_part(item)));
            }
        }
        Self(hashes)
    }

    /// The hash of an item, if the set-up has it.
    pub fn get(&self, item: &ItemName) -> Option<ShortHash> {
        self.0.get(item).copied()
    }

    /// The kind and the name of each item.
    pub fn names(&self) -> impl Iterator<Item = &ItemName> {
        self.0.keys()
    }
}

/// A revision acts with all roles, like the file at startup.
fn caller(app: &Gateway) -> Caller {
    app.administrator(&DEFAULT_TENANT.into())
}

/// The present set-up with its secrets, and with the digests of its plugins and tables.
pub async fn outline(app: &Gateway) -> Result<Value, ApiError> {
    let caller = caller(app);
    let _setup_guard = app.setup_locks.lock(caller.principal.tenant.clone()).await;
    describe(app, &caller, PluginForm::Digest, SecretForm::Plain).await
}

/// A site file that restores the present set-up. It has the secrets.
///
/// It leaves out the `leftovers` that have kept tables, because it would pair their plugins with its own tables.
pub async fn snapshot(app: &Gateway, leftovers: &ItemNames) -> Result<Value, ApiError> {
    let caller = caller(app);
    let _setup_guard = app.setup_locks.lock(caller.principal.tenant.clone()).await;
    let mut document = describe(app, &caller, PluginForm::Content, SecretForm::Plain).await?;
    let tenant = &caller.principal.tenant;
    for route in app.routes.list(tenant) {
        let item = match route.topic.owning_output() {
            Some(output) => (ItemKind::Output, output.to_owned()),
            None => (ItemKind::Subscription, route.topic.name.to_string()),
        };
        if leftovers.contains(&item) && !app.tables.loaded().kept_by(tenant, route.id).is_empty() {
            remove_item(app, &mut document, &item);
        }
    }
    // Without the table, the time would stay as it is then.
    if document["retention"].is_null() {
        document["retention"] = json!({});
    }
    // Without the field, a table would inherit it from the failed revision.
    let tables = document.get_mut("tables").and_then(Value::as_object_mut).into_iter().flatten();
    for fields in tables.filter_map(|(_, table)| table.as_object_mut()) {
        fields.entry("legacy").or_insert(false.into());
    }
    // Likewise for the units of a rule.
    set_default_rule_unit(&mut document, "");
    super::input_naming::prevent_inheritance(&mut document);
    super::output_series::prevent_inheritance(&mut document);
    Ok(document)
}

fn remove_item(app: &Gateway, document: &mut Value, (kind, name): &ItemName) {
    let Some(outline) = app.features.outline(*kind) else { return };
    let mut path = outline.path.to_vec();
    path.extend((outline.shape != SectionShape::SingleTable).then_some(name.as_str()));
    let key = path.pop().expect("invariant: a section has a name");
    let parent = path.iter().try_fold(document, |table, name| table.get_mut(name));
    if let Some(table) = parent.and_then(Value::as_object_mut) {
        table.remove(key);
    }
}

/// One application of a revision, or of the set-up from before it.
pub struct RevisionStep {
    /// The site file, with its variables filled in.
    pub document: Value,
    /// See [`crate::file_hash`].
    pub file_hash: Option<ShortHash>,
    /// The items to leave as they are, although the document may describe them.
    pub kept: ItemNames,
    /// The items to delete, unless the document describes them.
    pub removed: ItemNames,
    /// The items in `removed`, and the others that belong to another revision but must stay for now.
    pub dropped: ItemNames,
    /// What happens to items that hold data.
    pub data: DataPolicy,
    /// What happens if equipment does not confirm its safe state.
    pub target_loss: TargetLossPolicy,
    /// See [`ApplyOptions::trusts_rules`].
    pub trusts_rules: bool,
}

impl RevisionStep {
    /// It must run to completion.
    pub async fn apply(self, app: &Gateway) -> Result<SiteFileReport, DocumentError> {
        let (document, options, scope) = self.into_request(app);
        apply::apply(app, &caller(app), document, options, Some(scope)).await
    }

    /// Returns the report that applying it would give.
    pub async fn preview(self, app: &Gateway) -> Result<SiteFileReport, DocumentError> {
        let (document, options, scope) = self.into_request(app);
        apply::preview(app, &caller(app), document, options, Some(scope)).await
    }

    fn into_request(self, app: &Gateway) -> (Value, ApplyOptions, PruneScope) {
        let Self { mut document, file_hash, kept, removed, dropped, data, target_loss, trusts_rules } = self;
        for item in &kept {
            remove_item(app, &mut document, item);
        }
        // Without their section, these would not be pruned.
        for outline in app.features.outlines().iter().filter(|outline| outline.shape == SectionShape::Optional) {
            if let Some(sections) = document.as_object_mut() {
                sections.entry(outline.path[0]).or_insert_with(|| json!({}));
            }
        }
        // A plugin is deleted by its name, with all its versions.
        let to_deletable = |(kind, name): &ItemName| match name.split_once('@') {
            Some((plugin, _)) if *kind == ItemKind::Plugin => (*kind, plugin.to_owned()),
            _ => (*kind, name.clone()),
        };
        let scope = PruneScope { deletable: removed.difference(&kept).map(to_deletable).collect(), dropped };
        let occasion = Occasion::Revision;
        (document, ApplyOptions { prune: true, file_hash, occasion, data, target_loss, trusts_rules }, scope)
    }
}
