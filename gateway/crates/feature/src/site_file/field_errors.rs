//! Collects the errors of a site file or a rule, each with the path of its field.

use std::fmt;

use axum::response::{IntoResponse, Response};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tidegate_base::json::InvalidInput;
use tidegate_core::error::ApiError;
use tidegate_input::sources;
use tidegate_server::http::openapi::{Operation, component, schema};

/// Further errors are not reported.
const MAX_ERRORS: usize = 200;
/// Other fields depend on these, so parsing again without one of them would report false errors.
const DECISIVE_FIELDS: [&str; 5] = ["format", "batch", "user", "password", "sasKey"];

/// The fields of a table.
pub type Fields = Map<String, Value>;

/// An error or a warning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "FieldMessage")]
pub struct FieldError {
    /// The names and array indices that lead to the field. It may be a missing field.
    pub path: Vec<String>,
    /// What is wrong, for the user to read.
    pub message: String,
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        InvalidInput::new(&self.path.join("."), self.message.as_str()).fmt(f)
    }
}

/// An error that can list the invalid fields of a site file or a rule.
#[derive(Deserialize, JsonSchema)]
#[schemars(extend("allOf" = [component("Error")]))]
#[schemars(rename = "SiteErrors")]
pub struct DocumentErrors {
    /// Absent if the request failed for another reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = MAX_ERRORS))]
    pub errors: Option<Vec<FieldError>>,
}

/// Adds the response that lists the invalid fields of a request.
pub fn with_field_errors(operation: Operation) -> Operation {
    operation
        .empty_response(422, "The request is invalid. If the error has `errors`, nothing was changed.")
        .content("application/vnd.com.nsn.cumulocity.error+json", schema::<DocumentErrors>())
}

/// Why a site file or a rule was refused.
pub enum DocumentError {
    /// Never empty.
    Invalid(Vec<FieldError>),
    /// The reason is not in a field.
    Failed(ApiError),
}

impl DocumentError {
    /// An error with one invalid field.
    pub fn invalid(error: InvalidInput) -> Self {
        let mut errors = FieldErrors::default();
        errors.add_invalid(&DocumentPath::default(), error);
        Self::Invalid(errors.0)
    }

    /// `prefix` starts the message about invalid fields.
    pub fn into_response_with_prefix(self, prefix: &str) -> Response {
        let message = format!("{prefix}{self}");
        match self {
            Self::Invalid(errors) => {
                ApiError::unprocessable(message).into_response_with(Some(("errors", json!(errors))))
            }
            Self::Failed(error) => error.into_response(),
        }
    }
}

impl<E: Into<ApiError>> From<E> for DocumentError {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

impl fmt::Display for DocumentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(errors) if errors.len() > 1 => write!(f, "{} (and {} more)", errors[0], errors.len() - 1),
            Self::Invalid(errors) => errors[0].fmt(f),
            Self::Failed(error) => error.fmt(f),
        }
    }
}

impl IntoResponse for DocumentError {
    fn into_response(self) -> Response {
        self.into_response_with_prefix("")
    }
}

/// The path of a value in a site file.
#[derive(Clone, Default)]
pub struct DocumentPath(Vec<String>);

impl DocumentPath {
    /// The path of a field or an element.
    pub fn join(&self, segment: &str) -> Self {
        Self([&self.0[..], &[segment.to_owned()]].concat())
    }
}

/// Collects errors or warnings.
#[derive(Default)]
pub struct FieldErrors(Vec<FieldError>);

impl FieldErrors {
    /// Adds a message about the value at `path`.
    pub fn add(&mut self, path: &DocumentPath, message: impl Into<String>) {
        if self.0.len() < MAX_ERRORS {
            self.0.push(FieldError { path: path.0.clone(), message: message.into() });
        }
    }

    /// Adds an error whose field, such as `filters[0].plugin`, is relative to `path`.
    pub fn add_invalid(&mut self, path: &DocumentPath, error: InvalidInput) {
        let path = segments(&error.field).fold(path.clone(), |path, segment| path.join(segment));
        self.add(&path, error.reason);
    }

    /// Adds the error of a check of the name at the end of `path`.
    pub fn check_name(&mut self, path: &DocumentPath, checked: Result<(), InvalidInput>) {
        if let Err(error) = checked {
            self.add(path, format!("the name {}", error.reason));
        }
    }

    /// Adds an error if `count` items exceed the limit of the configuration setting `setting`.
    pub fn check_limit(&mut self, path: &DocumentPath, count: usize, limit: usize, setting: &str) {
        if count > limit {
            self.add(path, format!("would exceed the limit of {limit} ({setting})"));
        }
    }

    /// Removes an optional string field.
    pub fn take_string(&mut self, path: &DocumentPath, fields: &mut Fields, name: &str) -> Option<String> {
        match fields.remove(name)? {
            Value::String(text) => return Some(text),
            _ => self.add(&path.join(name), "must be a string"),
        }
        None
    }

    /// Removes a boolean field whose default is false.
    pub fn take_flag(&mut self, path: &DocumentPath, fields: &mut Fields, name: &str) -> bool {
        let flag = fields.remove(name).map_or(Some(false), |value| value.as_bool());
        if flag.is_none() {
            self.add(&path.join(name), "must be true or false");
        }
        flag.unwrap_or_default()
    }

    /// Runs a parser that stops at its first error. After an error it runs again without the offending field, to find
    /// the errors of the other fields. So there can be a result although errors were added.
    pub fn parse<T>(
        &mut self,
        path: &DocumentPath,
        mut fields: Fields,
        parse: impl Fn(&Fields) -> Result<T, InvalidInput>,
    ) -> Option<T> {
        let count_before = self.0.len();
        while self.0.len() < MAX_ERRORS {
            let error = match parse(&fields) {
                Ok(parsed) => return Some(parsed),
                Err(error) => error,
            };
            // The name of an unknown field can itself contain a dot.
            let is_top_level = fields.contains_key(&error.field);
            let name = if is_top_level { &error.field } else { segments(&error.field).next().unwrap_or_default() };
            let was_present = fields.remove(name).is_some();
            let is_decisive = DECISIVE_FIELDS.contains(&name) || sources::field_names().any(|kind| kind == name);
            if is_top_level {
                self.add(&path.join(&error.field), error.reason);
            } else if was_present || self.0.len() == count_before {
                self.add_invalid(path, error);
            }
            if !was_present || is_decisive {
                break;
            }
        }
        None
    }

    /// Fails if anything was added.
    pub fn into_result(self) -> Result<(), DocumentError> {
        if self.0.is_empty() { Ok(()) } else { Err(DocumentError::Invalid(self.0)) }
    }

    /// What was added, in that order.
    pub fn into_vec(self) -> Vec<FieldError> {
        self.0
    }
}

/// The JSON text of an object.
pub fn to_text(fields: &Fields) -> String {
    serde_json::to_string(fields).expect("invariant: JSON values serialize")
}

/// The fields of a value that is known to be an object.
pub fn into_fields(object: Value) -> Fields {
    if let Value::Object(fields) = object { fields } else { Fields::new() }
}

fn segments(field: &str) -> impl Iterator<Item = &str> {
    field.split(['.', '[', ']']).filter(|segment| !segment.is_empty())
}
