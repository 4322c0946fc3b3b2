//! What a row asks for: requests to the REST API, and rows for the device.

use form_urlencoded::Serializer;
use hyper::Method;
use serde_json::Value;

use super::object::Object;

/// A request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Call {
    pub(super) method: Method,
    pub(super) path: String,
    /// Empty for none.
    pub(super) body: String,
    /// Whether the row goes on without the answer if the user may not read it.
    pub(super) is_optional: bool,
}

impl Call {
    /// `parameters` are the names and values of the query.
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

/// Objects that are made together, without requests.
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

    /// The array of a request that makes several.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Measurements => "measurements",
            Self::Events => "events",
        }
    }
}

/// What comes after the answers; what does not exist was answered by null.
pub(super) type Then = Box<dyn FnOnce(Vec<Value>) -> Result<Task, String> + Send>;

/// What there is to do for a row.
pub(super) enum Task {
    /// Nothing.
    Done,
    /// Makes an object; those of neighbouring rows go to disk together.
    Create(Collection, Object),
    /// Makes an object, or does something else if its external id is taken.
    Make(Call, Box<Task>),
    /// Sends requests, one after another.
    Send(Vec<Call>),
    /// Sends requests whose answers tell what to do next.
    Ask(Vec<Call>, Then),
    /// Sends a GET whose answer, as JSON text, tells what to do next. A [`Value`] would round long numbers.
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

    /// As [`Task::ask`], for one request.
    pub(super) fn ask_one(call: Call, then: impl FnOnce(Value) -> Result<Self, String> + Send + 'static) -> Self {
        Self::ask(vec![call], |answers| then(answers.into_iter().next().unwrap_or_default()))
    }
}
