//! Requests to the REST API of the cloud tenant.
//!
//! The uplink uses REST and polls for operations, because only a REST response means that the data is stored.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use hyper::header::{ACCEPT, CONTENT_TYPE};
use hyper::{Method, Request, StatusCode};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tidegate_client::failure::{ClientFailure, ClientFailureKind, Suspicion};
use tidegate_client::http::{EndpointClient, SplittableRequest};
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_engine::writer::WriteError;
use tokio::time::Instant;

use super::login_guard::LoginGuard;

pub(super) const MANAGED_OBJECTS: &str = "/inventory/managedObjects";
const JSON: &str = "application/json";
/// Cumulocity reads a collection that is sent as plain JSON as one measurement.
const MEASUREMENT_COLLECTION: &str = "application/vnd.com.nsn.cumulocity.measurementcollection+json";
const MAX_ID_BYTES: usize = 64;

/// Why a step of the uplink failed.
#[derive(Debug)]
pub(super) struct UplinkError {
    pub(super) failure: ClientFailure,
    /// The status, if the cloud responded with an error.
    pub(super) status: Option<StatusCode>,
    /// The item that the cloud blames for the failure of a bulk request.
    pub(super) failed_index: Option<usize>,
}

pub(super) type UplinkResult<T> = Result<T, UplinkError>;

impl UplinkError {
    /// A failure that does not depend on the message, and may pass.
    pub(super) fn unavailable(reason: impl Into<String>) -> Self {
        ClientFailure::new(ClientFailureKind::Unavailable, reason).into()
    }

    /// The message can never be forwarded.
    pub(super) fn invalid_message(reason: impl Into<String>) -> Self {
        ClientFailure::message_refused(reason).into()
    }

    /// Marks the failure of a request that all messages depend on, so that it makes no dead letters.
    pub(super) fn for_all_messages(self) -> Self {
        Self { failure: self.failure.for_all_messages(), ..self }
    }

    /// Keeps a 409 for an external id from making a dead letter at once. The id is bound, but its lookup may lag
    /// behind.
    fn retry_conflict(self) -> Self {
        if self.is_conflict() { Self { failure: self.failure.with_message_specific(false), ..self } } else { self }
    }

    /// Whether the cloud has answered with an error that requests about other objects may not get.
    pub(super) fn may_concern_one_object(&self) -> bool {
        self.status.is_some() && self.failure.suspicion != Suspicion::None
    }

    pub(super) fn is_not_found(&self) -> bool {
        self.status == Some(StatusCode::NOT_FOUND)
    }

    pub(super) fn is_conflict(&self) -> bool {
        self.status == Some(StatusCode::CONFLICT)
    }

    /// Whether the cause can be a device that was deleted in the cloud. The status for that depends on the API, and on
    /// whether the user has a role or only owned the device.
    pub(super) fn may_be_missing_device(&self) -> bool {
        self.status.is_some_and(|status| matches!(status.as_u16(), 403 | 404 | 422))
    }
}

impl From<ClientFailure> for UplinkError {
    fn from(failure: ClientFailure) -> Self {
        Self { failure, status: None, failed_index: None }
    }
}

impl From<sqlx::Error> for UplinkError {
    fn from(error: sqlx::Error) -> Self {
        Self::unavailable(format!("cannot read the gateway's database: {error}"))
    }
}

impl From<WriteError> for UplinkError {
    fn from(error: WriteError) -> Self {
        Self::unavailable(format!("cannot write to the gateway's database: {error}"))
    }
}

/// Converts a 404 to `None`.
pub(super) fn if_found<T>(result: UplinkResult<T>) -> UplinkResult<Option<T>> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        other => other.map(Some),
    }
}

/// The id of an object in the cloud. It is safe to use in a URL and in JSON without escaping.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct CloudId(pub(super) String);

impl TryFrom<String> for CloudId {
    type Error = &'static str;

    fn try_from(id: String) -> Result<Self, Self::Error> {
        let is_valid = (1..=MAX_ID_BYTES).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
        if is_valid { Ok(Self(id)) } else { Err("invalid id") }
    }
}

/// Any object in a response.
#[derive(Deserialize)]
pub(super) struct CloudObject {
    pub(super) id: CloudId,
}

/// The body of a request.
enum Payload {
    /// Empty for a request without a body.
    Object(Vec<u8>),
    Measurements {
        collection: Vec<u8>,
        count: usize,
    },
}

/// The client for one cloud tenant. Cheap to clone.
#[derive(Clone)]
pub(super) struct CloudClient {
    client: EndpointClient,
    base_url: String,
    pub(super) login: Arc<LoginGuard>,
    /// The objects that were created, but may not have their external id yet. A retry must not create them again.
    unbound: Arc<Mutex<HashMap<String, CloudId>>>,
}

impl CloudClient {
    pub(super) fn new(client: EndpointClient, base_url: String) -> Self {
        Self { client, base_url, login: Arc::default(), unbound: Arc::default() }
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> UplinkResult<T> {
        self.exchange(Method::GET, path, Vec::new()).await
    }

    /// Sends JSON, and parses the object in the response.
    pub(super) async fn exchange<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> UplinkResult<T> {
        let response = self.request(&method, path, Payload::Object(body), Some(JSON)).await?;
        serde_json::from_slice(&response).map_err(|_| {
            let request = request_name(&method, path);
            UplinkError::unavailable(format!("{request}: the response is not from a Cumulocity tenant; check the URI"))
        })
    }

    /// Sends JSON without an `Accept` header, so that the response has no body.
    pub(super) async fn write(&self, method: Method, path: &str, body: Vec<u8>) -> UplinkResult<()> {
        self.request(&method, path, Payload::Object(body), None).await.map(drop)
    }

    /// Creates all measurements of a collection, or none.
    pub(super) async fn create_measurements(&self, collection: Vec<u8>, count: usize) -> UplinkResult<()> {
        let payload = Payload::Measurements { collection, count };
        self.request(&Method::POST, "/measurement/measurements", payload, None).await.map(drop)
    }

    /// Looks up the managed object with this serial number.
    pub(super) async fn find_object(&self, external_id: &str) -> UplinkResult<Option<CloudId>> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Binding {
            managed_object: CloudObject,
        }
        let mut path = Vec::new();
        ExternalId { kind: SERIAL_TYPE.into(), value: external_id.into() }.push_path(&mut path);
        let binding: Option<Binding> = if_found(self.get(&String::from_utf8_lossy(&path)).await)?;
        if binding.is_some() {
            self.unbound.lock().remove(external_id);
        }
        Ok(binding.map(|binding| binding.managed_object.id))
    }

    /// Creates a managed object with this serial number, or finds it if somebody else was faster.
    ///
    /// Current releases of Cumulocity create and bind it in one request, so a crash leaves no object that cannot be
    /// found. Those before May 2026 store `externalIds` as an ordinary fragment, and need a second request.
    pub(super) async fn create_object(&self, external_id: &str, mut object: Value) -> UplinkResult<CloudId> {
        let unbound = self.unbound.lock().get(external_id).cloned();
        let id = match unbound {
            Some(id) => id,
            None => {
                object["externalIds"] = json!([serial_number(external_id)]);
                match self.exchange::<CloudObject>(Method::POST, MANAGED_OBJECTS, object.to_string().into()).await {
                    Err(error) if error.is_conflict() => {
                        return self.find_object(external_id).await?.ok_or_else(|| error.retry_conflict());
                    }
                    created => created?.id,
                }
            }
        };
        self.unbound.lock().insert(external_id.to_owned(), id.clone());
        let bound = match self.find_object(external_id).await? {
            Some(found) => Ok(found),
            None => self.bind(&id, external_id).await.map(|()| id).map_err(UplinkError::retry_conflict),
        };
        // After a 404, the object itself is gone.
        if bound.as_ref().err().is_none_or(UplinkError::is_not_found) {
            self.unbound.lock().remove(external_id);
        }
        bound
    }

    /// Gives a managed object another serial number.
    pub(super) async fn bind(&self, object: &CloudId, external_id: &str) -> UplinkResult<()> {
        let path = format!("/identity/globalIds/{}/externalIds", object.0);
        self.write(Method::POST, &path, serial_number(external_id).to_string().into()).await
    }

    async fn request(
        &self,
        method: &Method,
        path: &str,
        payload: Payload,
        accept: Option<&str>,
    ) -> UplinkResult<Bytes> {
        self.login.check(Instant::now())?;
        let mut request = Request::builder().method(method).uri(format!("{}{path}", self.base_url));
        if matches!(payload, Payload::Measurements { count: 2.., .. }) {
            request = request.extension(SplittableRequest);
        }
        let (content_type, body) = match payload {
            Payload::Object(body) => (JSON, body),
            Payload::Measurements { collection, .. } => (MEASUREMENT_COLLECTION, collection),
        };
        if !body.is_empty() {
            request = request.header(CONTENT_TYPE, content_type);
        }
        if let Some(accept) = accept {
            request = request.header(ACCEPT, accept);
        }
        let request = request.body(Bytes::from(body)).map_err(|error| {
            UplinkError::unavailable(format!("{}: {error}; check the URI", request_name(method, path)))
        })?;
        let response = self.client.request(request).await?;
        if response.status().is_success() {
            self.login.reset();
            return Ok(response.into_body());
        }
        let mut failure = self.client.failure(&response);
        failure.reason = format!("{}: {}", request_name(method, path), failure.reason);
        if response.status() == StatusCode::UNAUTHORIZED {
            failure = self.login.record_refusal(failure, Instant::now());
        }
        Err(UplinkError { failure, status: Some(response.status()), failed_index: failed_index(response.body()) })
    }
}

fn serial_number(external_id: &str) -> Value {
    json!({"type": SERIAL_TYPE, "externalId": external_id})
}

fn request_name(method: &Method, path: &str) -> String {
    format!("{method} {}", path.split_once('?').map_or(path, |(path, _)| path))
}

fn failed_index(error: &[u8]) -> Option<usize> {
    serde_json::from_slice::<Value>(error).ok()?["bulkRequest"]["failedIndex"].as_u64()?.try_into().ok()
}
