//! JSON via MQTT: the topic selects the action, and the payload has the format of the REST API.

use std::borrow::Cow;
use std::sync::Arc;

use hyper::Method;
use serde_json::{Value, json};

use super::identity::{Identity, SERIAL};
use super::new_objects::NewObjects;
use super::requests::Failure;
use super::topic_names::{Action, INVENTORY, Wanted};
use crate::base::json::{self, InvalidInput, JsonFields, JsonLimits, for_each_element};
use crate::cumulocity::App;
use crate::http::request::{encode_path_segment, json_limits};

/// The field that identifies the source by its external id.
const EXTERNAL_SOURCE: &str = "externalSource";
/// The fields that the resolved source replaces.
const REPLACED: [&str; 2] = ["source", EXTERNAL_SOURCE];

impl Wanted {
    /// Whether such publications can be batched: each creates one measurement, event, alarm or operation.
    pub(super) fn can_be_joined(&self) -> bool {
        self.action == Action::Create && self.endpoint != INVENTORY
    }

    /// Whether this creates one object directly, without a REST request.
    pub(super) fn is_new_object(&self) -> bool {
        self.can_be_joined() && self.new_objects().is_some()
    }

    /// Returns an empty batch for the objects that this topic creates, or `None` if it needs a REST request.
    pub(super) fn new_objects(&self) -> Option<NewObjects> {
        if matches!(self.action, Action::Create | Action::CreateBulk) { NewObjects::of(self.collection) } else { None }
    }

    /// Executes one publication.
    pub(super) async fn carry_out(&self, app: &Arc<App>, device: &Identity, payload: &[u8]) -> Result<(), Failure> {
        if let Some(mut new) = self.new_objects() {
            self.read(app, device, &mut OwnSource::default(), payload, &mut new).await?;
            return device.requests.make(self.mode, &new).await;
        }
        let path = format!("/{}", self.endpoint);
        let (method, path, body) = match self.action {
            Action::Create | Action::CreateBulk => (Method::POST, path, payload.to_vec()),
            Action::CreateChild => {
                (Method::POST, format!("{path}/{}/childDevices", self.object(device).await?), payload.to_vec())
            }
            Action::Update => (Method::PUT, format!("{path}/{}", self.object(device).await?), payload.to_vec()),
            Action::Delete => (Method::DELETE, format!("{path}/{}", self.object(device).await?), Vec::new()),
        };
        device.requests.change(self.mode, method, &path, body).await
    }

    /// Parses the objects of a publication into `new`. `cached` is reused across publications.
    pub(super) async fn read(
        &self,
        app: &Arc<App>,
        device: &Identity,
        own: &mut OwnSource,
        payload: &[u8],
        new: &mut NewObjects,
    ) -> Result<(), Failure> {
        let limits = json_limits(&app.config);
        let members = JsonFields::parse(payload, &limits)?;
        if self.action == Action::Create {
            let source = source(device, own, &members, &limits).await?;
            return Ok(new.read(&members.with("source", &source, &REPLACED))?);
        }
        let many = members.get(self.collection).ok_or_else(|| InvalidInput::new(self.collection, "is missing"))?;
        let mut elements = Vec::new();
        for_each_element(many, |element| {
            elements.push(element);
            Ok(())
        })?;
        for (at, element) in elements.into_iter().enumerate() {
            let place = |invalid: InvalidInput| invalid.within(&format!("{}[{at}]", self.collection));
            let members = JsonFields::from_validated(element, &limits).map_err(place)?;
            let source = source(device, own, &members, &limits).await?;
            new.read(&members.with("source", &source, &REPLACED)).map_err(place)?;
        }
        Ok(())
    }

    /// Returns the id in the topic as a path segment. For a managed object, it may also be an external id, and it
    /// defaults to the client's own device.
    async fn object(&self, device: &Identity) -> Result<String, Failure> {
        match &self.id {
            Some(id) if self.endpoint == INVENTORY => {
                Ok(device.look_up(SERIAL, id).await?.map_or_else(|| encode_path_segment(id), |id| id.to_string()))
            }
            Some(id) => Ok(encode_path_segment(id)),
            None if self.endpoint == INVENTORY => Ok(device.find_or_create(None).await?.0.to_string()),
            None => Err(InvalidInput::new("", "the topic must end with the id of the object").into()),
        }
    }
}

/// The id of the client's own device and its raw `source` value, once looked up.
#[derive(Default)]
pub(super) struct OwnSource(Option<(u64, String)>);

impl OwnSource {
    /// Whether the device has been deleted since the lookup.
    pub(super) fn is_gone(&self, device: &Identity) -> bool {
        self.0.as_ref().is_some_and(|(id, _)| !device.exists(*id))
    }
}

/// Returns the raw `source` of an object: the client's device, unless `externalSource` names another.
async fn source<'a>(
    device: &Identity,
    own: &'a mut OwnSource,
    object: &JsonFields<'_>,
    limits: &JsonLimits,
) -> Result<Cow<'a, str>, Failure> {
    let id = match object.get(EXTERNAL_SOURCE) {
        None => {
            let (_, raw) = match &mut own.0 {
                Some(known) => known,
                unknown => {
                    let (id, _) = device.find_or_create(None).await?;
                    unknown.insert((id, raw_source(id)))
                }
            };
            return Ok(raw.as_str().into());
        }
        Some(raw) => {
            let named = JsonFields::from_validated(raw, limits).map_err(|invalid| invalid.within(EXTERNAL_SOURCE))?;
            let text = |name: &str| named.get(name).map(|raw| json::string(raw, name)).transpose();
            let value = text("externalId")?.ok_or_else(|| InvalidInput::new(EXTERNAL_SOURCE, "needs an externalId"))?;
            let kind = text("type")?.unwrap_or(SERIAL.into());
            let unknown =
                || InvalidInput::new(EXTERNAL_SOURCE, format!("there is no managed object '{value}' of type '{kind}'"));
            device.look_up(&kind, &value).await?.ok_or_else(unknown)?
        }
    };
    Ok(raw_source(id).into())
}

fn raw_source(id: u64) -> String {
    format!("{{\"id\":\"{id}\"}}")
}

/// Builds the payload for the topic `error`. `packet_id` identifies the failed publication.
pub(super) fn error(failure: &Failure, packet_id: Option<u16>) -> Value {
    let mut error = json!({"error": failure.error, "message": failure.message});
    if let Some(id) = packet_id {
        error["messageId"] = json!(id);
    }
    error
}
