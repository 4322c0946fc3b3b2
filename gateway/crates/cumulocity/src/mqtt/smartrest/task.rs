//! The work that a row translates to: REST requests and reply rows.

use form_urlencoded::Serializer;
use hyper::Method;
use serde_json::Value;

use super::json_builder::JsonBuilder;

/// A request to the REST API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ApiCall {
    pub(super) method: Method,
    pub(super) path: String,
    /// Empty if the request has no body.
    pub(super) body: String,
    /// Whether the row continues without the response if the user lacks permission to read it.
    pub(super) is_optional: bool,
}

impl ApiCall {
    /// `parameters` are the query parameters.
    pub(super) fn get(path: &str, parameters: &[(&str, &str)]) -> Self {
        let mut path = path.to_owned();
        if !parameters.is_empty() {
            path.push('?');
            let start = path.len();
            path = Serializer::for_suffix(path, start).extend_pairs(parameters).finish();
        }
        Self { method: Method::GET, path, body: String::new(), is_optional: false }
    }

    pub(super) fn optional(self) -> Self {
        Self { is_optional: true, ..self }
    }

    pub(super) fn post(path: impl Into<String>, body: &JsonBuilder) -> Self {
        Self { method: Method::POST, path: path.into(), body: body.to_string(), is_optional: false }
    }

    pub(super) fn put(path: impl Into<String>, body: &JsonBuilder) -> Self {
        Self { method: Method::PUT, path: path.into(), body: body.to_string(), is_optional: false }
    }
}

/// The object types that are ingested in batches, without REST requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IngestCollection {
    Measurements,
    Events,
}

impl IngestCollection {
    pub(super) fn path(self) -> &'static str {
        match self {
            Self::Measurements => "/measurement/measurements",
            Self::Events => "/event/events",
        }
    }

    /// The name of the array in a bulk request.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Measurements => "measurements",
            Self::Events => "events",
        }
    }
}

/// Computes the next task from the responses. A GET that found nothing yields null.
pub(super) type Continuation = Box<dyn FnOnce(Vec<Value>) -> Result<RowTask, String> + Send>;

/// The work to do for a row.
pub(super) enum RowTask {
    /// Nothing is left to do.
    Done,
    /// Creates an object. Objects from adjacent rows share a commit.
    Create(IngestCollection, JsonBuilder),
    /// Creates an object, or runs the other task if its external id is already bound.
    CreateOrElse(ApiCall, Box<RowTask>),
    /// Sends requests, one after another.
    Send(Vec<ApiCall>),
    /// Sends requests whose responses determine the next task.
    Query(Vec<ApiCall>, Continuation),
    /// Sends a GET whose response, as JSON text, determines the next task. A [`Value`] would round long numbers.
    Read(ApiCall, Box<dyn FnOnce(String) -> RowTask + Send>),
    /// Sends rows to the device.
    Reply(Vec<String>),
    /// Sends the pending operations again: these rows, and all of them as JSON.
    Resend(Vec<String>),
}

impl RowTask {
    pub(super) fn query(
        calls: Vec<ApiCall>,
        continuation: impl FnOnce(Vec<Value>) -> Result<Self, String> + Send + 'static,
    ) -> Self {
        Self::Query(calls, Box::new(continuation))
    }

    /// Like [`RowTask::query`], for one request.
    pub(super) fn query_one(
        call: ApiCall,
        continuation: impl FnOnce(Value) -> Result<Self, String> + Send + 'static,
    ) -> Self {
        Self::query(vec![call], |responses| continuation(responses.into_iter().next().unwrap_or_default()))
    }
}
