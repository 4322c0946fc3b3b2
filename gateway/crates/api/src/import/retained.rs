//! Imports retained messages. A topic that already has one keeps it, because that message is the newer one.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tidegate_base::message::Tenant;
use tidegate_broker::RetainedImport;
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_server::mqtt::codec::forwarded_properties;
use tidegate_server::mqtt::message::ApplicationMessage;

use super::document::{ImportOutcome, ImportedMessage, ItemResult};

pub(super) async fn import(
    app: &Gateway,
    tenant: &Tenant,
    messages: Vec<ImportedMessage>,
    is_dry_run: bool,
) -> Result<Vec<ItemResult>, ApiError> {
    let mut results = Vec::new();
    let mut valid = Vec::new();
    for message in messages {
        match decode(message) {
            Ok(message) => {
                valid.push(message);
                results.push(ItemResult::from(ImportOutcome::Created));
            }
            Err(reason) => results.push(ImportOutcome::Refused.with_note(reason)),
        }
    }
    let imports = app.broker.import_retained(tenant, valid, is_dry_run).await?;
    let valid_results = results.iter_mut().filter(|result| result.outcome == ImportOutcome::Created);
    for (result, import) in valid_results.zip(imports) {
        match import {
            RetainedImport::Added => {}
            RetainedImport::Kept => *result = ImportOutcome::Unchanged.into(),
            RetainedImport::Refused(reason) => *result = ImportOutcome::Refused.with_note(reason),
        }
    }
    Ok(results)
}

fn decode(message: ImportedMessage) -> Result<ApplicationMessage, String> {
    let from_base64 = |text: &str, field: &str| STANDARD.decode(text).map_err(|_| format!("{field} is not Base64"));
    if message.qos > 2 {
        return Err("qos must be 0, 1 or 2".to_owned());
    }
    let properties = match &message.properties_base64 {
        Some(text) => forwarded_properties(&from_base64(text, "propertiesBase64")?)
            .ok_or("its MQTT 5 properties are malformed")?,
        None => Vec::new(),
    };
    Ok(ApplicationMessage {
        payload: from_base64(&message.payload_base64, "payloadBase64")?,
        topic: message.topic,
        qos: message.qos.into(),
        expiry_seconds: message.expiry_seconds,
        properties,
        ..ApplicationMessage::default()
    })
}
