//! JSON via MQTT: the topic selects the action, and the payload has the format of the REST API.

use std::borrow::Cow;
use std::sync::Arc;

use hyper::Method;
use serde_json::{Value, json};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits, for_each_element};
use tidegate_core::App;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_server::http::request::{encode_path_segment, json_limits};

use super::device_identity::DeviceIdentity;
use super::object_batch::ObjectBatch;
use super::rest_client::RequestFailure;
use super::topic_names::{INVENTORY, JsonTopic, TopicAction};

/// The field that identifies the source by its external id.
const EXTERNAL_SOURCE: &str = "externalSource";
/// The fields that the resolved source replaces.
const SOURCE_FIELDS: [&str; 2] = ["source", EXTERNAL_SOURCE];

impl JsonTopic {
    /// Whether such publications can be batched: each creates one measurement, event, alarm or operation.
    pub(super) fn can_be_batched(&self) -> bool {
        self.action == TopicAction::Create && self.endpoint != INVENTORY
    }

    /// Whether this creates one object directly, without a REST request.
    pub(super) fn is_direct_create(&self) -> bool {
        self.can_be_batched() && self.new_batch().is_some()
    }

    /// Returns an empty batch for the objects that this topic creates, or `None` if it needs a REST request.
    pub(super) fn new_batch(&self) -> Option<ObjectBatch> {
        if matches!(self.action, TopicAction::Create | TopicAction::CreateBulk) {
            ObjectBatch::for_collection(self.collection)
        } else {
            None
        }
    }

    /// Executes one publication.
    pub(super) async fn execute(
        &self,
        app: &Arc<App>,
        device: &DeviceIdentity,
        payload: &[u8],
    ) -> Result<(), RequestFailure> {
        if let Some(mut batch) = self.new_batch() {
            self.parse_into(app, device, &mut CachedSource::default(), payload, &mut batch).await?;
            return device.rest_client.ingest(self.mode, &batch).await;
        }
        let path = format!("/{}", self.endpoint);
        let (method, path, body) = match self.action {
            TopicAction::Create | TopicAction::CreateBulk => (Method::POST, path, payload.to_vec()),
            TopicAction::CreateChild => (
                Method::POST,
                format!("{path}/{}/childDevices", self.resolve_target_id(device).await?),
                payload.to_vec(),
            ),
            TopicAction::Update => {
                (Method::PUT, format!("{path}/{}", self.resolve_target_id(device).await?), payload.to_vec())
            }
            TopicAction::Delete => {
                (Method::DELETE, format!("{path}/{}", self.resolve_target_id(device).await?), Vec::new())
            }
        };
        device.rest_client.send_ignoring_body(self.mode, method, &path, body).await
    }

    /// Parses the objects of a publication into `batch`. `cached` is reused across publications.
    pub(super) async fn parse_into(
        &self,
        app: &Arc<App>,
        device: &DeviceIdentity,
        cached: &mut CachedSource,
        payload: &[u8],
        batch: &mut ObjectBatch,
    ) -> Result<(), RequestFailure> {
        let limits = json_limits(&app.config);
        let fields = JsonFields::parse(payload, &limits)?;
        if self.action == TopicAction::Create {
            let source = resolve_source(device, cached, &fields, &limits).await?;
            return Ok(batch.parse_and_push(&fields.with("source", &source, &SOURCE_FIELDS))?);
        }
        let array = fields.get(self.collection).ok_or_else(|| InvalidInput::new(self.collection, "is missing"))?;
        let mut elements = Vec::new();
        for_each_element(array, |element| {
            elements.push(element);
            Ok(())
        })?;
        for (index, element) in elements.into_iter().enumerate() {
            let add_path = |invalid: InvalidInput| invalid.within(&format!("{}[{index}]", self.collection));
            let fields = JsonFields::from_validated(element, &limits).map_err(add_path)?;
            let source = resolve_source(device, cached, &fields, &limits).await?;
            batch.parse_and_push(&fields.with("source", &source, &SOURCE_FIELDS)).map_err(add_path)?;
        }
        Ok(())
    }

    /// Returns the id in the topic as a path segment. For a managed object, it may also be an external id, and it
    /// defaults to the client's own device.
    async fn resolve_target_id(&self, device: &DeviceIdentity) -> Result<String, RequestFailure> {
        match &self.id {
            Some(id) if self.endpoint == INVENTORY => {
                Ok(device.look_up(SERIAL_TYPE, id).await?.map_or_else(|| encode_path_segment(id), |id| id.to_string()))
            }
            Some(id) => Ok(encode_path_segment(id)),
            None if self.endpoint == INVENTORY => Ok(device.find_or_create(None).await?.0.to_string()),
            None => Err(InvalidInput::new("", "the topic must end with the id of the object").into()),
        }
    }
}

/// The id of the client's own device and its raw `source` value, once looked up.
#[derive(Default)]
pub(super) struct CachedSource(Option<(u64, String)>);

impl CachedSource {
    /// Whether the device has been deleted or replaced since the lookup.
    pub(super) fn is_stale(&self, device: &DeviceIdentity) -> bool {
        self.0.as_ref().is_some_and(|(id, _)| !device.is_still_own(*id))
    }
}

/// Returns the raw `source` of an object: the client's device, unless `externalSource` names another.
async fn resolve_source<'a>(
    device: &DeviceIdentity,
    cached: &'a mut CachedSource,
    object: &JsonFields<'_>,
    limits: &JsonLimits,
) -> Result<Cow<'a, str>, RequestFailure> {
    let id = match object.get(EXTERNAL_SOURCE) {
        None => {
            let (_, raw) = match &mut cached.0 {
                Some(source) => source,
                empty_cache => {
                    let (id, _) = device.find_or_create(None).await?;
                    empty_cache.insert((id, raw_source(id)))
                }
            };
            return Ok(raw.as_str().into());
        }
        Some(raw) => {
            let fields = JsonFields::from_validated(raw, limits).map_err(|invalid| invalid.within(EXTERNAL_SOURCE))?;
            let text = |name: &str| fields.get(name).map(|raw| json::string(raw, name)).transpose();
            let value = text("externalId")?.ok_or_else(|| InvalidInput::new(EXTERNAL_SOURCE, "needs an externalId"))?;
            let kind = text("type")?.unwrap_or(SERIAL_TYPE.into());
            let not_found =
                || InvalidInput::new(EXTERNAL_SOURCE, format!("there is no managed object '{value}' of type '{kind}'"));
            device.look_up(&kind, &value).await?.ok_or_else(not_found)?
        }
    };
    Ok(raw_source(id).into())
}

fn raw_source(id: u64) -> String {
    format!("{{\"id\":\"{id}\"}}")
}

/// Builds the payload for the topic `error`. `packet_id` identifies the failed publication.
pub(super) fn error_payload(failure: &RequestFailure, packet_id: Option<u16>) -> Value {
    let mut error = json!({"error": failure.identifier, "message": failure.message});
    if let Some(id) = packet_id {
        error["messageId"] = json!(id);
    }
    error
}
