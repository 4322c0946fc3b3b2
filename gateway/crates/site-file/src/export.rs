//! Describes the current state as a site file.

use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tidegate_base::message::Tenant;
use tidegate_core::devices::pinned_charts;
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::ItemKind;
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_server::http::caller::Caller;

use super::document::build_section;
use super::plugins::PluginForm;
use super::secrets::SecretForm;
use super::{
    bridges, destinations, devices, feature_sections, inputs, mqtt_permissions, outputs, plugin_secrets, plugins,
    retention, rules, settings, subscriptions, tables, topics, upgrade_defaults,
};

/// Fails if the caller lacks the role of a section that has items, because an export that silently omits them would be
/// mistaken for a complete one. Sections that no user of the tenant can manage are omitted.
pub(super) async fn export(app: &Gateway, caller: &Caller) -> Result<Value, ApiError> {
    let _setup_guard = app.setup_locks.lock(caller.principal.tenant.clone()).await;
    let mut document = describe(app, caller, PluginForm::Content, SecretForm::Reference).await?;
    // Hashes and snapshots omit these units, because a reading must not look like a local edit.
    rules::add_first_units(app, &caller.principal.tenant, &mut document);
    Ok(document)
}

/// Whether the gateway has anything to run or to serve, beyond what its first start creates.
pub fn has_stored_setup(app: &Gateway) -> BoxFuture<'_, Result<bool, ApiError>> {
    Box::pin(async move {
        // The default tenant's export does not show users, devices and other tenants.
        let sql = "SELECT (SELECT count(*) FROM user) > 1 OR EXISTS (SELECT 1 FROM managed_object)";
        let has_clients: bool = sqlx::query_scalar(sql).fetch_one(&app.store).await?;
        if has_clients {
            return Ok(true);
        }
        let tenant = Tenant::from(DEFAULT_TENANT);
        let caller = app.administrator(&tenant);
        let _setup_guard = app.setup_locks.lock(tenant).await;
        Ok(describe(app, &caller, PluginForm::Digest, SecretForm::Reference).await? != json!({}))
    })
}

/// The caller holds the tenant's setup lock.
pub(super) async fn describe(
    app: &Gateway,
    caller: &Caller,
    plugin_form: PluginForm,
    secrets: SecretForm,
) -> Result<Value, ApiError> {
    let tenant = &caller.principal.tenant;
    let (plugin_items, labels) = plugins::export(app, caller, plugin_form).await?;
    let mut sections = vec![
        (ItemKind::Destination, destinations::export(app)),
        (ItemKind::Plugin, plugin_items),
        (ItemKind::Table, tables::export(app, caller, plugin_form).await?),
        (ItemKind::Topic, topics::export(app, tenant)),
        (ItemKind::Output, outputs::export(app, tenant, &labels, secrets)),
        (ItemKind::Subscription, subscriptions::export(app, tenant, &labels).await?),
        (ItemKind::DeviceSettings, devices::export(app, tenant)),
        (ItemKind::Input, inputs::export(app, tenant, &labels, secrets)),
        (ItemKind::MqttPermissions, mqtt_permissions::export(app, tenant)),
        (ItemKind::Bridge, bridges::export(app, tenant, secrets)),
        (ItemKind::Chart, pinned_charts::load(app, tenant).await?.into_iter().collect()),
        (ItemKind::Site, settings::export(app, tenant)),
        (ItemKind::Rule, rules::export(app, tenant, &labels)),
        (ItemKind::Retention, retention::export(app)),
    ];
    for section in app.features.sections() {
        sections
            .push((section.outline().kind, feature_sections::export(app, tenant, section, &labels, secrets).await?));
    }
    let mut document = json!({});
    for (kind, items) in sections {
        let outline = app.features.outline(kind).expect("invariant: each section has an outline");
        if !items.is_empty() && outline.role.exists_in(tenant) {
            caller.require(outline.role)?;
            let section = outline.path.iter().fold(&mut document, |table, name| &mut table[*name]);
            *section = build_section(outline.shape, items);
        }
    }
    match plugin_form {
        PluginForm::Content => upgrade_defaults::add_filter_units(&mut document),
        PluginForm::Digest => upgrade_defaults::remove_for_hash(app, tenant, &mut document),
    }
    if secrets == SecretForm::Reference {
        plugin_secrets::replace_with_references(&mut document);
    }
    Ok(document)
}
