//! Imports a bridge, and allows its private addresses if the caller may do so.

use tidegate_base::json::InvalidInput;
use tidegate_broker::bridge::BridgeDefinition;
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_server::http::caller::Caller;

use super::document::{ImportOutcome, ImportedBridge, ItemResult};
use crate::destinations;
use crate::mqtt::bridges;

/// Release 0.3.0 imported bridges without these fields, and repeating that import must still succeed.
const NEWER_FIELDS: [&str; 4] = ["fallbackUris", "roundRobin", "notificationTopic", "notificationsLocalOnly"];

pub(super) async fn import(
    app: &Gateway,
    caller: &Caller,
    bridge: ImportedBridge,
    is_dry_run: bool,
) -> Result<ItemResult, ApiError> {
    let tenant = &caller.principal.tenant;
    let definition = match BridgeDefinition::parse(&bridge.name, bridge.definition, None) {
        Ok(definition) => definition,
        Err(error) => return Ok(ImportOutcome::Refused.with_note(error.to_string())),
    };
    if let Some(existing) = app.bridges.definition(tenant, &bridge.name) {
        return Ok(compare(&existing, &definition));
    }
    if let Err(error) = app.bridges.check(tenant, &definition) {
        return Ok(ImportOutcome::Refused.with_note(error.to_string()));
    }
    bridges::check_rights(app, &caller.principal, &definition)?;
    // The addresses come first, because a repeated import skips a bridge that exists.
    let mut notes = Vec::new();
    for refusal in app.bridges.forbidden_addresses(&definition) {
        notes.push(allow_address(app, caller, &refusal, is_dry_run).await?);
    }
    let note = (!notes.is_empty()).then(|| notes.join("; "));
    if !is_dry_run {
        bridges::store(app, &caller.principal, definition).await?;
    }
    Ok(ItemResult { outcome: ImportOutcome::Created, note })
}

fn compare(existing: &BridgeDefinition, imported: &BridgeDefinition) -> ItemResult {
    if existing.fields == imported.fields {
        return ImportOutcome::Unchanged.into();
    }
    let advice = format!("to replace it, run 'tidegate bridge delete {}' and import again", imported.name);
    let mut older_fields = imported.fields.as_object().cloned().unwrap_or_default();
    older_fields.retain(|name, _| !NEWER_FIELDS.contains(&name.as_str()));
    if existing.fields.as_object() == Some(&older_fields) {
        return ImportOutcome::Unchanged.with_note(format!("it has no notifications or fallback addresses; {advice}"));
    }
    ImportOutcome::Conflict.with_note(format!("the gateway has another bridge of this name; {advice}"))
}

/// Returns a note for the report. A bridge to a forbidden address is still created, so that its messages are queued
/// until somebody allows it.
async fn allow_address(
    app: &Gateway,
    caller: &Caller,
    refusal: &InvalidInput,
    is_dry_run: bool,
) -> Result<String, ApiError> {
    let Some(destination) = &refusal.allowable_destination else {
        return Ok(format!("it cannot connect yet: {refusal}"));
    };
    if let Err(error) = destinations::check(app, caller, destination).await {
        return Ok(format!("it cannot connect until {destination} is allowed: {}", error.message));
    }
    if !is_dry_run {
        destinations::allow(app, caller, destination).await?;
    }
    Ok(format!("allows connections to {destination}"))
}
