//! `[bridges.NAME]`.

use std::sync::Arc;

use tidegate_api::mqtt::bridges::{check_rights, remove, store};
use tidegate_base::message::Tenant;
use tidegate_broker::bridge::BridgeDefinition;
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{Fields, into_fields};
use tidegate_feature::site_file::{ItemKind, SiteFileItem};

use super::plan::Planner;
use super::secrets::{SecretForm, SecretPath};

const KIND: ItemKind = ItemKind::Bridge;

pub(super) fn plan_and_prune(planner: &mut Planner<'_>, items: Vec<SiteFileItem>) -> Result<(), ApiError> {
    let (app, tenant) = (planner.app, planner.tenant);
    let mut undescribed = app.bridges.summaries(Some(tenant));
    undescribed.retain(|bridge| items.iter().all(|item| item.name != bridge.definition.name));
    let mut bridges = app.bridges.definitions(tenant);
    for item in items {
        plan_item(planner, item, &mut bridges)?;
    }
    for bridge in undescribed {
        let must_stay = bridge.status.queued > 0 && !planner.deletes_data();
        let Some(mut change) = planner.prune(KIND, &bridge.definition.name, must_stay) else { continue };
        if bridge.status.queued > 0 {
            change.add_note(&format!("discards its queued messages: {}", bridge.status.queued));
        }
        planner.add_step(change, async move { remove(app, tenant, &bridge.definition.name).await });
    }
    Ok(())
}

/// `bridges` are those that exist when the item's step runs.
fn plan_item(
    planner: &mut Planner<'_>,
    SiteFileItem { name, path, fields }: SiteFileItem,
    bridges: &mut Vec<Arc<BridgeDefinition>>,
) -> Result<(), ApiError> {
    let (app, tenant) = (planner.app, planner.tenant);
    let parse = |fields: &Fields| BridgeDefinition::parse(&name, fields.clone().into(), None).map(Arc::new);
    let Some(definition) = planner.errors.parse(&path, fields, parse) else { return Ok(()) };
    let current = app.bridges.definition(tenant, &name).map(|current| into_fields(current.fields.clone()));
    let Some(change) = planner.compare(KIND, &name, current.as_ref(), &into_fields(definition.fields.clone())) else {
        return Ok(());
    };
    let user = &planner.caller.principal;
    check_rights(app, user, &definition)?;
    if let Err(error) = definition.check_among(bridges) {
        planner.errors.add_invalid(&path, error);
        return Ok(());
    }
    if definition.is_enabled {
        for error in app.bridges.forbidden_addresses(&definition) {
            planner.add_connection_error(&path, error);
        }
    }
    bridges.retain(|bridge| bridge.name != name);
    bridges.push(definition.clone());
    planner.add_step(change, store(app, user, definition));
    Ok(())
}

pub(super) fn export(app: &Gateway, tenant: &Tenant, secrets: SecretForm) -> Vec<(String, Fields)> {
    let render = |definition: Arc<BridgeDefinition>| {
        let mut fields = definition.redacted_fields();
        SecretPath::new(&["bridge", &definition.name], "").replace_redacted(&mut fields, &definition.fields, secrets);
        (definition.name.clone(), into_fields(fields))
    };
    app.bridges.definitions(tenant).into_iter().map(render).collect()
}
