//! The work that a row translates to: REST requests and reply rows.

use form_urlencoded::Serializer;
use hyper::Method;
use serde_json::Value;

use super::object::Object;

/// A request to the REST API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Call {
    pub(super) method: Method,
    pub(super) path: String,
    /// Empty if the request has no body.
    pub(super) body: String,
    /// Whether the row continues without the response if the user lacks permission to read it.
    pub(super) is_optional: bool,
}

impl Call {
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

    pub(super) fn post(path: impl Into<String>, body: &Object) -> Self {
        Self { method: Method::POST, path: path.into(), body: body.to_string(), is_optional: false }
    }

    pub(super) fn put(path: impl Into<String>, body: &Object) -> Self {
        Self { method: Method::PUT, path: path.into(), body: body.to_string(), is_optional: false }
    }
}

/// The object types that are ingested in batches, without REST requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Collection {
    Measurements,
    Events,
}

impl Collection {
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
pub(super) type Then = Box<dyn FnOnce(Vec<Value>) -> Result<Task, String> + Send>;

/// The work to do for a row.
pub(super) enum Task {
    /// Nothing is left to do.
    Done,
    /// Creates an object. Objects from adjacent rows share a commit.
    Create(Collection, Object),
    /// Creates an object, or runs the other task if its external id is already bound.
    Make(Call, Box<Task>),
    /// Sends requests, one after another.
    Send(Vec<Call>),
    /// Sends requests whose responses determine the next task.
    Ask(Vec<Call>, Then),
    /// Sends a GET whose response, as JSON text, determines the next task. A [`Value`] would round long numbers.
    Read(Call, Box<dyn FnOnce(String) -> Task + Send>),
    /// Sends rows to the device.
    Reply(Vec<String>),
    /// Sends the pending operations again: these rows, and all of them as JSON.
    Resend(Vec<String>),
}

impl Task {
    pub(super) fn ask(
        calls: Vec<Call>,
        then: impl FnOnce(Vec<Value>) -> Result<Self, String> + Send + 'static,
    ) -> Self {
        Self::Ask(calls, Box::new(then))
    }

    /// Like [`RowTask::query`], for one request.
    pub(super) fn ask_one(call: Call, then: impl FnOnce(Value) -> Result<Self, String> + Send + 'static) -> Self {
        Self::ask(vec![call], |answers| then(answers.into_iter().next().unwrap_or_default()))
    }
}
