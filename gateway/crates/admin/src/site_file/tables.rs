//! `[tables.NAME]`.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use tidegate_base::digest::sha256_hex;
use tidegate_core::error::ApiError;
use tidegate_engine::tables::{TableUpload, check_name};
use tidegate_server::http::caller::Caller;

use super::PLUGIN_CONTENT;
use super::document::{ItemKind, SiteFileItem};
use super::field_errors::{DocumentPath, Fields, into_fields};
use super::plan::{AttachedFile, Planner, SiteFileChange};
use super::plugins::PluginForm;
use crate::AdminState;

const KIND: ItemKind = ItemKind::Table;

/// `items` is `None` for a site file without the section. Such a file prunes nothing, because another program often
/// uploads the tables, and the gateway cannot tell which of them a script reads.
pub(super) async fn plan_and_prune(planner: &mut Planner<'_>, items: Option<Vec<SiteFileItem>>) {
    let app = planner.app;
    let tenant = planner.tenant;
    let has_section = items.is_some();
    let mut undescribed: BTreeSet<_> =
        app.tables.loaded().list(tenant).iter().map(|table| table.name.clone()).collect();
    let mut planned_sizes = BTreeMap::new();
    for SiteFileItem { name, path, fields } in items.unwrap_or_default() {
        undescribed.remove(&name);
        planner.errors.check_name(&path, check_name(&name));
        let Some(upload) = parse(planner, &path, name, fields) else { continue };
        let digest = sha256_hex(&upload.file);
        let change = compare(planner, &upload, &digest);
        let new_content = change.is_some().then(|| upload.file.clone());
        planner.files.push(AttachedFile { kind: KIND, item: upload.name.clone(), digest, new_content });
        let Some(change) = change else { continue };
        // The commit reads the file again, so that a dry run does not keep all its tables in memory.
        let checked = app.tables.measure(&upload).await.and_then(|size| {
            planned_sizes.insert(upload.name.clone(), size);
            app.tables.check_capacity(tenant, &planned_sizes)
        });
        if let Err(reason) = checked {
            planner.errors.add(&path.join("file"), reason);
        }
        planner.add_to_control(change).tables.uploads.push(upload);
    }
    for name in undescribed {
        let Some(change) = planner.prune(KIND, &name, !has_section) else { continue };
        planner.add_to_control(change).tables.deletions.push(name);
    }
}

fn parse(planner: &mut Planner<'_>, path: &DocumentPath, name: String, mut fields: Fields) -> Option<TableUpload> {
    let errors = &mut planner.errors;
    let [file, content] = ["file", PLUGIN_CONTENT].map(|field| fields.remove(field).unwrap_or_default());
    let key = errors.take_string(path, &mut fields, "key");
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
    Some(TableUpload { name, key, author: planner.caller.principal.user.to_string(), file: content.into() })
}

fn compare(planner: &mut Planner<'_>, upload: &TableUpload, digest: &str) -> Option<SiteFileChange> {
    let current = planner.app.tables.loaded().get(planner.tenant, &upload.name).map(|table| {
        // A damaged table differs from every file.
        let digest = table.content.as_ref().map(|_| &table.digest);
        into_fields(json!({"file": digest, "key": table.requested_key}))
    });
    let desired = into_fields(json!({"file": digest, "key": upload.key}));
    planner.compare(KIND, &upload.name, current.as_ref(), &desired)
}

pub(super) async fn export(
    app: &AdminState,
    caller: &Caller,
    form: PluginForm,
) -> Result<Vec<(String, Fields)>, ApiError> {
    let tenant = &caller.principal.tenant;
    let mut items = Vec::new();
    for table in app.tables.loaded().list(tenant) {
        // Before the files are read.
        caller.require(KIND.role())?;
        let mut fields = Fields::new();
        if let Some(key) = &table.requested_key {
            fields.insert("key".to_owned(), key.as_str().into());
        }
        if matches!(form, PluginForm::Digest) {
            fields.insert("digest".to_owned(), table.digest.as_str().into());
        } else {
            let extension = table.content.as_ref().map_or("txt", |content| content.format().name());
            let file = app.tables.file(tenant, &table.name).await?.unwrap_or_default();
            fields.insert("file".to_owned(), format!("{}.{extension}", table.name).into());
            fields.insert(PLUGIN_CONTENT.to_owned(), STANDARD.encode(file).into());
        }
        items.push((table.name.clone(), fields));
    }
    Ok(items)
}
