//! `[tables.NAME]`.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tidegate_base::digest::sha256_hex;
use tidegate_core::error::ApiError;
use tidegate_core::output_powers::check_table_change;
use tidegate_engine::tables::{LookupTable, StoredTable, TableOptions, TableUpload, check_name, may_read_table};
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{DocumentPath, Fields};
use tidegate_feature::site_file::{ItemKind, SiteFileItem};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;

use super::PLUGIN_CONTENT;
use super::plan::{AttachedFile, DataPolicy, Planner, SiteFileChange};
use super::plugins::PluginForm;

const KIND: ItemKind = ItemKind::Table;
/// The field for [`TableOptions::is_legacy`].
const LEGACY: &str = "legacy";

/// `items` is `None` for a site file without the section. Such a file prunes nothing, because another program often
/// uploads the tables, and the gateway cannot tell which of them a script reads. Returns the tables for [`prune`].
pub(super) async fn plan(planner: &mut Planner<'_>, items: Option<Vec<SiteFileItem>>) -> Result<Vec<String>, ApiError> {
    let app = planner.app;
    let tenant = planner.tenant;
    let has_section = items.is_some();
    let mut undescribed: BTreeSet<_> =
        app.tables.loaded().list(tenant).iter().map(|table| table.name.clone()).collect();
    let mut planned_sizes = BTreeMap::new();
    for SiteFileItem { name, path, fields } in items.unwrap_or_default() {
        undescribed.remove(&name);
        planner.errors.check_name(&path, check_name(&name));
        let has_legacy_field = fields.contains_key(LEGACY);
        let Some(mut upload) = parse(planner, &path, name, fields) else { continue };
        let digest = sha256_hex(&upload.file);
        if !has_legacy_field && let Some(stored) = app.tables.loaded().get(tenant, &upload.name) {
            upload.options.is_legacy = inherits_legacy(&stored, &upload.options, &digest);
        }
        let change = compare(planner, &upload, &digest);
        let new_content = change.is_some().then(|| upload.file.clone());
        planner.files.push(AttachedFile { kind: KIND, item: upload.name.clone(), digest, new_content });
        let Some(change) = change else { continue };
        check_table_change(app, &planner.caller.principal, &upload.name)?;
        // The commit reads the file again, so that a dry run does not keep all its tables in memory.
        let checked = app.tables.measure(&upload).await.and_then(|(size, warnings)| {
            for warning in warnings {
                planner.warnings.add(&path.join("file"), warning);
            }
            planned_sizes.insert(upload.name.clone(), size);
            let checked = app.tables.check_capacity(tenant, &planned_sizes, &[]);
            checked.inspect_err(|_| planner.is_blocked_by_upload = true)
        });
        if let Err(reason) = checked {
            planner.errors.add(&path.join("file"), reason);
        }
        planner.add_to_table_step(change).tables.uploads.push(upload);
    }
    let replaced = planned_sizes.keys().filter_map(|name| app.tables.loaded().get(tenant, name));
    let replaced_bytes: usize = replaced.map(|table| table.size()).sum();
    planner.plugin_memory.add_tables(planned_sizes.values().sum::<usize>().saturating_sub(replaced_bytes));
    let mut prunable = Vec::new();
    for name in undescribed {
        if has_section && planner.prunes(KIND, &name) {
            prunable.push(name);
        } else {
            planner.prune(KIND, &name, true);
        }
    }
    planner.table_step.may_change_tables = !prunable.is_empty() || !planner.table_step.tables.uploads.is_empty();
    planner.table_step.sizes = planned_sizes;
    Ok(prunable)
}

/// Call this after the subscriptions and outputs are pruned.
pub(super) fn prune(planner: &mut Planner<'_>, names: Vec<String>) {
    for name in names {
        let must_stay = planner.table_step.staying_routes.iter().any(|route| may_read_table(route, &name))
            || check_table_change(planner.app, &planner.caller.principal, &name).is_err();
        let Some(change) = planner.prune(KIND, &name, must_stay) else { continue };
        planner.add_to_table_step(change).tables.deletions.push(name);
    }
}

/// Checks that the memory also holds the tables that dropped subscriptions and outputs keep. They keep them only for a
/// moment if their data may be deleted, and going back must not be refused.
pub(super) fn check_kept_tables(planner: &mut Planner<'_>) {
    let step = &planner.table_step;
    if planner.data != DataPolicy::Keep || planner.is_blocked_by_upload || step.sizes.is_empty() {
        return;
    }
    if let Err(reason) = planner.app.tables.check_capacity(planner.tenant, &step.sizes, &step.dropped_routes) {
        let message =
            format!("dropped outputs or subscriptions keep the earlier tables; remove those items first: {reason}");
        planner.errors.add(&DocumentPath::default().join("tables"), message);
    }
}

/// A site file that omits `legacy` keeps the meaning of its table, even if a row or the key changes. The mark ends with
/// an option that version 0.5 lacked, or with a new file if the mark made no difference to the old one.
fn inherits_legacy(stored: &StoredTable, options: &TableOptions, digest: &str) -> bool {
    let has_new_option = options.encoding.is_some() || options.decimal_mark.is_some();
    let is_needed = stored.content.as_ref().is_some_and(LookupTable::needs_legacy_rules);
    stored.options.is_legacy && !has_new_option && (is_needed || stored.digest == digest)
}

fn parse(planner: &mut Planner<'_>, path: &DocumentPath, name: String, mut fields: Fields) -> Option<TableUpload> {
    let errors = &mut planner.errors;
    let [file, content] = ["file", PLUGIN_CONTENT].map(|field| fields.remove(field).unwrap_or_default());
    let options = TableOptions::parse(TableOptions::NAMES.map(|name| errors.take_string(path, &mut fields, name)));
    let is_legacy = errors.take_flag(path, &mut fields, LEGACY);
    for unknown in fields.keys() {
        errors.add(&path.join(unknown), "is not a known field of a lookup table");
    }
    if !file.is_string() {
        errors.add(&path.join("file"), "must name a CSV or JSON file");
        return None;
    }
    let Some(content) = content.as_str().and_then(|content| STANDARD.decode(content).ok()) else {
        errors.add(&path.join(PLUGIN_CONTENT), "must be the content of the file in Base64");
        return None;
    };
    let options = match options {
        Ok(options) if is_legacy && (options.encoding.is_some() || options.decimal_mark.is_some()) => {
            errors.add(&path.join(LEGACY), "cannot be combined with encoding or decimalMark; remove it");
            return None;
        }
        Ok(options) => TableOptions { is_legacy, ..options },
        Err(error) => {
            errors.add_invalid(path, error);
            return None;
        }
    };
    Some(TableUpload { name, options, author: planner.caller.principal.user.to_string(), file: content.into() })
}

fn compare(planner: &mut Planner<'_>, upload: &TableUpload, digest: &str) -> Option<SiteFileChange> {
    let current = planner.app.tables.loaded().get(planner.tenant, &upload.name).map(|table| {
        // A damaged table differs from every file.
        let digest = table.content.as_ref().map(|_| table.digest.as_str());
        comparable_fields(digest, &table.options)
    });
    let desired = comparable_fields(Some(digest), &upload.options);
    planner.compare(KIND, &upload.name, current.as_ref(), &desired)
}

fn comparable_fields(digest: Option<&str>, options: &TableOptions) -> Fields {
    let mut fields = options.to_fields();
    fields.insert("file".to_owned(), json!(digest));
    fields.insert(LEGACY.to_owned(), options.is_legacy.into());
    fields
}

/// Makes the tables of a site file that was written for version 0.5 keep their meaning.
pub fn mark_legacy_tables(document: &mut Value) {
    let tables = document.get_mut("tables").and_then(Value::as_object_mut).into_iter().flatten();
    for fields in tables.filter_map(|(_, table)| table.as_object_mut()) {
        // Version 0.5 had no other fields.
        if fields.keys().all(|name| ["file", "key", PLUGIN_CONTENT].contains(&name.as_str())) {
            fields.insert(LEGACY.to_owned(), true.into());
        }
    }
}

pub(super) async fn export(
    app: &Gateway,
    caller: &Caller,
    form: PluginForm,
) -> Result<Vec<(String, Fields)>, ApiError> {
    let tenant = &caller.principal.tenant;
    let mut items = Vec::new();
    for table in app.tables.loaded().list(tenant) {
        // Before the files are read.
        caller.require(Role::TidegatePluginAdmin)?;
        let mut fields = table.options.to_fields();
        if matches!(form, PluginForm::Digest) {
            fields.insert("digest".to_owned(), table.digest.as_str().into());
        } else {
            // The other form is hashed, and an upgrade must not look like a local edit.
            if table.content.as_ref().is_some_and(LookupTable::needs_legacy_rules) {
                fields.insert(LEGACY.to_owned(), true.into());
            }
            let extension = table.content.as_ref().map_or("txt", |content| content.format().name());
            let file = app.tables.file(tenant, &table.name).await?.unwrap_or_default();
            fields.insert("file".to_owned(), format!("{}.{extension}", table.name).into());
            fields.insert(PLUGIN_CONTENT.to_owned(), STANDARD.encode(file).into());
        }
        items.push((table.name.clone(), fields));
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tables_without_new_options_are_marked_as_legacy() {
        let new = json!({"file": "b.csv", "encoding": "windows-1251"});
        let mut document = json!({"tables": {"a": {"file": "a.csv", "key": "id"}, "b": new}});
        mark_legacy_tables(&mut document);
        assert_eq!(document["tables"], json!({"a": {"file": "a.csv", "key": "id", "legacy": true}, "b": new}));
    }
}
