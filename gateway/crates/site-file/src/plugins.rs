//! `[plugins.NAME]`. Further versions of the same plugin are written as `[plugins."NAME@LABEL"]`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use tidegate_api::plugins::handlers::{delete_versions, parse_world};
use tidegate_base::digest::sha256_hex;
use tidegate_core::error::ApiError;
use tidegate_engine::plugin_registry::{PluginLanguage, PluginUpload, PluginVersion, RegistryError, plugin_source};
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{DocumentPath, Fields, into_fields};
use tidegate_feature::site_file::{ItemKind, SiteFileItem};
use tidegate_plugin::PluginSource;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;

use super::plan::{AttachedFile, Planner, SiteFileChange};
use super::plugin_refs::{PluginCatalog, PluginFile, PluginLabels};
use super::report::ChangeAction;

const KIND: ItemKind = ItemKind::Plugin;

/// Compiles the plugins that are not stored yet, and adds their digests to `compiled_digests`.
pub(super) async fn plan(
    planner: &mut Planner<'_>,
    mut items: Vec<SiteFileItem>,
    compiled_digests: &mut Vec<String>,
) -> Result<PluginCatalog, ApiError> {
    let (app, tenant) = (planner.app, planner.tenant);
    let mut catalog = PluginCatalog { stored: app.registry.list(tenant).await?, files: BTreeMap::new() };
    let mut version_count = catalog.stored.values().map(Vec::len).sum();
    let mut total_bytes: u64 = catalog.stored.values().flatten().map(|row| row.size).sum();
    // Labels are numbers in an export, and the table without a label becomes the latest version.
    items.sort_by_key(|item| (!item.name.contains('@'), item.name.len()));
    for SiteFileItem { name: label, path, fields } in items {
        let name = label.split('@').next().unwrap_or_default().to_owned();
        let is_first = planner.used.insert((KIND, name.clone()));
        let entry = catalog.files.entry(label.clone()).or_default();
        let Some(upload) = parse(planner, &path, &name, fields) else { continue };
        let digest = sha256_hex(&upload.body);
        let versions = catalog.stored.get(&name).map_or(&[][..], Vec::as_slice);
        let is_same = |row: &PluginVersion| {
            row.digest == digest
                && row.language == upload.language
                && upload.world.is_none_or(|world| world == row.world)
        };
        let is_stored = versions.iter().any(is_same);
        let new_content = (!is_stored).then(|| upload.body.clone());
        planner.files.push(AttachedFile { kind: KIND, item: label.clone(), digest: digest.clone(), new_content });
        if is_stored {
            planner.unchanged += 1;
            *entry = Some(PluginFile { name, digest, candidate: None });
            continue;
        }
        let limit = usize::try_from(app.config.plugins.versions_per_tenant).unwrap_or(usize::MAX);
        planner.count_new(&path, &mut version_count, limit, "plugins.versions_per_tenant");
        total_bytes += upload.body.len() as u64;
        planner.is_blocked_by_upload |= version_count > limit || total_bytes > app.config.plugins.tenant_bytes;
        if total_bytes > app.config.plugins.tenant_bytes {
            let limit = app.config.plugins.tenant_bytes;
            planner.errors.add(&path, format!("would exceed the limit of {limit} bytes (plugins.tenant_bytes)"));
            continue;
        }
        if version_count > limit {
            continue;
        }
        compiled_digests.push(digest.clone());
        match app.registry.check_upload(tenant, &upload).await {
            Ok(plugin) => *entry = Some(PluginFile { name, digest, candidate: Some(plugin) }),
            Err(RegistryError::Invalid(error)) => match error.field.as_str() {
                "name" => {
                    // A valid name can belong to a plugin of another world.
                    planner.is_blocked_by_upload |= !versions.is_empty();
                    planner.errors.check_name(&path, Err(error));
                }
                "" => planner.errors.add(&path.join("file"), error.reason),
                _ => planner.errors.add_invalid(&path, error),
            },
            Err(error) => return Err(error.into()),
        }
        let mut change = SiteFileChange::new(ChangeAction::Create, KIND, &label);
        if !(is_first && versions.is_empty()) {
            (change.action, change.fields) = (ChangeAction::Update, vec!["file".to_owned()]);
            change.add_note("uploads a new version");
        }
        planner.add_step(change, async move {
            app.registry.upload(tenant, upload, app.clock.now_ms()).await?;
            Ok(())
        });
    }
    Ok(catalog)
}

fn parse(planner: &mut Planner<'_>, path: &DocumentPath, name: &str, mut fields: Fields) -> Option<PluginUpload> {
    let errors = &mut planner.errors;
    let [file, content] = ["file", "contentBase64"].map(|name| fields.remove(name).unwrap_or_default());
    let world = errors.take_string(path, &mut fields, "world").map(|name| parse_world(&name)).transpose();
    let world = world.map_err(|error| errors.add_invalid(path, error));
    for unknown in fields.keys() {
        errors.add(&path.join(unknown), "is not a known field of a plugin");
    }
    let extension = file.as_str().and_then(|file| file.rsplit_once('.')).map(|(_, suffix)| suffix.to_ascii_lowercase());
    let language = match extension.as_deref() {
        Some("js" | "mjs") => PluginLanguage::JavaScript,
        Some("wasm") => PluginLanguage::Wasm,
        _ => {
            errors.add(&path.join("file"), "must name a script (.js) or a component (.wasm)");
            return None;
        }
    };
    let Some(body) = content.as_str().and_then(|content| STANDARD.decode(content).ok()) else {
        errors.add(&path.join("contentBase64"), "must be the content of the file in Base64");
        return None;
    };
    let author = planner.caller.principal.user.to_string();
    Some(PluginUpload {
        name: name.to_owned(),
        language,
        world: world.ok()?,
        is_by_operator: planner.caller.principal.allows(Role::TidegateOperator),
        settings: None,
        author,
        body: body.into(),
    })
}

/// A plugin stays as long as anything uses one of its versions.
pub(super) fn prune(planner: &mut Planner<'_>, catalog: &PluginCatalog) {
    let (app, tenant) = (planner.app, planner.tenant);
    let described: BTreeSet<_> = catalog.files.values().flatten().map(|file| &file.name).collect();
    for (name, versions) in catalog.stored.iter().filter(|(name, _)| !described.contains(name)) {
        let mut user_ids = Vec::new();
        for id in versions.iter().map(|row| row.id(tenant)) {
            user_ids.extend(app.routes.routes_using_plugin(tenant, &id).iter().map(|route| route.id));
            user_ids.extend(app.inputs.using_plugin(tenant, &id).iter().map(|input| input.queue.id));
        }
        let is_used = planner.used.contains(&(KIND, name.clone()))
            || user_ids.iter().any(|id| !planner.changing_ids.contains(id));
        let Some(change) = planner.prune(KIND, name, is_used) else { continue };
        let versions = versions.clone();
        planner.add_step(change, async move {
            let _subscription_guard = app.subscription_lock.lock().await;
            delete_versions(app, tenant, &versions).await
        });
    }
}

/// What stands for the file of a plugin or a lookup table in an export.
#[derive(Clone, Copy)]
pub(super) enum PluginForm {
    Content,
    Digest,
}

/// Exports the versions that inputs, rules and subscriptions use, or else the latest one.
pub(super) async fn export(
    app: &Gateway,
    caller: &Caller,
    form: PluginForm,
) -> Result<(Vec<(String, Fields)>, PluginLabels), ApiError> {
    let tenant = &caller.principal.tenant;
    let mut refs: Vec<_> =
        app.inputs.list(Some(tenant)).iter().map(|input| input.active().spec.decoder.clone()).collect();
    // The subscriptions that applications create must not change a hash.
    let is_included =
        |route: &&Arc<SubscriptionRoute>| matches!(form, PluginForm::Content) || !route.topic.is_subscription_owned();
    for route in app.routes.list(tenant).iter().filter(is_included) {
        refs.extend(
            route.extension.filters.iter().chain(&route.extension.transforms).chain(&route.extension.metadata).cloned(),
        );
    }
    let rules = app.rules.list(tenant);
    refs.extend(rules.iter().filter_map(|(_, spec)| spec.plugin.clone()));
    let used: BTreeSet<_> = refs.into_iter().filter_map(|named| Some((named.plugin, named.version?))).collect();
    let mut items = Vec::new();
    let mut labels = PluginLabels { by_version: BTreeMap::new(), uploaded_names: BTreeSet::new() };
    for (name, versions) in app.registry.list(tenant).await? {
        // Before the bodies are read.
        caller.require(Role::TidegatePluginAdmin)?;
        // In a hash, an upload must not look like an edit of the items that use the built-in plugin.
        if matches!(form, PluginForm::Content) {
            labels.uploaded_names.insert(name.clone());
        }
        let mut exported: Vec<&PluginVersion> = Vec::new();
        for row in versions.iter().filter(|row| used.contains(&(name.clone(), row.version))) {
            exported.retain(|earlier| earlier.digest != row.digest);
            exported.push(row);
        }
        if exported.is_empty() {
            exported.extend(versions.last());
        }
        for (number, row) in (1..).zip(&exported) {
            let label = if number == exported.len() { name.clone() } else { format!("{name}@{number}") };
            for same in versions.iter().filter(|other| other.digest == row.digest) {
                labels.by_version.insert((name.clone(), same.version), label.clone());
            }
            let fields = match form {
                PluginForm::Content => render(&label, row, &app.registry.body(tenant, row).await?),
                PluginForm::Digest => into_fields(json!({"digest": row.digest, "world": row.world.name()})),
            };
            items.push((label, fields));
        }
    }
    Ok((items, labels))
}

fn render(label: &str, version: &PluginVersion, body: &[u8]) -> Fields {
    let extension = if version.language == PluginLanguage::Wasm { "wasm" } else { "js" };
    let mut rendered = json!({"file": format!("{}.{extension}", label.replace('@', "."))});
    rendered["contentBase64"] = STANDARD.encode(body).into();
    let reveals_world = match plugin_source(version.language, None, body) {
        Ok(PluginSource::Component(_)) => true,
        Ok(PluginSource::Script { world, .. }) => world == version.world,
        Err(_) => false,
    };
    if !reveals_world {
        rendered["world"] = version.world.name().into();
    }
    into_fields(rendered)
}
