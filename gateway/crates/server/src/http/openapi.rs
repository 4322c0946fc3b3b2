//! Describes the operations of `/tidegate/v1`. A test in the admin crate writes them to `docs/openapi.json`.
//!
//! A description has no effect on requests: the handler itself checks the parameters. The roles come from the
//! route's [`Access`](super::route_access::Access).

use std::collections::BTreeSet;
use std::rc::Rc;

use schemars::generate::Contract;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

const JSON: &str = "application/json";
/// The errors of every operation.
const COMMON_ERRORS: [u16; 5] = [400, 401, 403, 500, 503];
/// The errors of every operation that reads a body.
const BODY_ERRORS: [u16; 4] = [408, 413, 415, 422];
const PAGE_PARAMETERS: [&str; 4] = ["currentPage", "pageSize", "withTotalPages", "withTotalElements"];

/// Builds the schema of a request or a response, and collects the named schemas in it.
pub type SchemaBuilder<'a> = dyn FnMut(Contract, &SchemaSource) -> Value + 'a;

/// A schema that is not built yet: [`schema`] for a type, or a JSON value for a literal schema.
#[derive(Clone)]
pub struct SchemaSource(Rc<dyn Fn(&mut SchemaGenerator) -> Value>);

impl SchemaSource {
    /// Builds the schema. The named schemas in it are added to `generator`.
    pub fn build(&self, generator: &mut SchemaGenerator) -> Value {
        (self.0)(generator)
    }

    fn of_type(build: fn(&mut SchemaGenerator) -> Schema) -> Self {
        Self(Rc::new(move |generator| build(generator).to_value()))
    }
}

impl From<Value> for SchemaSource {
    fn from(schema: Value) -> Self {
        Self(Rc::new(move |_| schema.clone()))
    }
}

/// The schema of `T`.
pub fn schema<T: JsonSchema>() -> SchemaSource {
    SchemaSource::of_type(SchemaGenerator::subschema_for::<T>)
}

/// A reference to a named schema that has no request or response type, such as one of Cumulocity's.
pub fn component(name: &str) -> Value {
    reference("schemas", name)
}

fn reference(kind: &str, name: &str) -> Value {
    json!({"$ref": format!("#/components/{kind}/{name}")})
}

/// A parameter in the path or the query. It is a string, unless [`Parameter::schema`] says otherwise.
pub struct Parameter {
    fields: Value,
    schema: Option<SchemaSource>,
}

impl Parameter {
    /// A placeholder in the path.
    pub fn path(name: &str, description: &str) -> Self {
        Self::new("path", name, description).required()
    }

    /// An optional query parameter.
    pub fn query(name: &str, description: &str) -> Self {
        Self::new("query", name, description)
    }

    /// A query parameter that is `true` or `false`, and `false` by default.
    pub fn flag(name: &str, description: &str) -> Self {
        Self::query(name, description).schema(json!({"type": "boolean", "default": false}))
    }

    /// A hand-written entry of `components.parameters`, which the other APIs use too.
    pub fn shared(key: &str) -> Self {
        Self { fields: reference("parameters", key), schema: None }
    }

    fn new(location: &str, name: &str, description: &str) -> Self {
        let fields = json!({"name": name, "in": location, "description": description});
        Self { fields, schema: Some(json!({"type": "string"}).into()) }
    }

    /// Sets the type and the limits of the value.
    pub fn schema(self, schema: impl Into<SchemaSource>) -> Self {
        Self { schema: Some(schema.into()), ..self }
    }

    /// Marks a query parameter as required.
    pub fn required(mut self) -> Self {
        self.fields["required"] = true.into();
        self
    }

    /// Returns the OpenAPI parameter object.
    pub fn render(mut self, build: &mut SchemaBuilder<'_>) -> Value {
        if let Some(schema) = &self.schema {
            self.fields["schema"] = build(Contract::Deserialize, schema);
        }
        self.fields
    }
}

/// A request body or a response.
struct Message {
    /// All fields but `content`.
    fields: Value,
    /// The schema for each media type.
    content: Vec<(String, SchemaSource)>,
}

impl Message {
    fn render(mut self, contract: &Contract, build: &mut SchemaBuilder<'_>) -> Value {
        for (media_type, schema) in &self.content {
            self.fields["content"][media_type]["schema"] = build(contract.clone(), schema);
        }
        self.fields
    }
}

/// One method of a path.
pub struct Operation {
    /// `tags`, `summary` and `description`.
    fields: Value,
    parameters: Vec<Parameter>,
    body: Message,
    responses: Vec<(u16, Message)>,
    errors: BTreeSet<u16>,
}

impl Operation {
    /// An operation with the errors 400, 401, 403, 500 and 503. `tag` is one of the document's `tags`.
    pub fn new(tag: &str, summary: &str) -> Self {
        Self {
            fields: json!({"tags": [tag], "summary": summary}),
            parameters: Vec::new(),
            body: Message { fields: json!({"required": true}), content: Vec::new() },
            responses: Vec::new(),
            errors: COMMON_ERRORS.into(),
        }
    }

    /// Sets the text that follows the summary.
    pub fn description(mut self, description: &str) -> Self {
        self.fields["description"] = description.into();
        self
    }

    /// Adds a parameter that only this method has.
    pub fn parameter(mut self, parameter: Parameter) -> Self {
        self.parameters.push(parameter);
        self
    }

    /// Adds a JSON request body, and the errors 408, 413, 415 and 422.
    pub fn body(self, schema: impl Into<SchemaSource>) -> Self {
        self.body_as(JSON, schema)
    }

    /// Like [`Operation::body`], for any media type. Each call adds an alternative.
    pub fn body_as(mut self, media_type: &str, schema: impl Into<SchemaSource>) -> Self {
        self.body.content.push((media_type.to_owned(), schema.into()));
        self.errors(&BODY_ERRORS)
    }

    /// Allows requests without the body.
    pub fn body_is_optional(mut self) -> Self {
        self.body.fields = json!({});
        self
    }

    /// Adds a JSON response. For an error status, it replaces the shared response.
    pub fn response(self, status: u16, description: &str, schema: impl Into<SchemaSource>) -> Self {
        self.empty_response(status, description).content(JSON, schema)
    }

    /// Adds a response without a body, unless [`Operation::content`] follows.
    pub fn empty_response(mut self, status: u16, description: &str) -> Self {
        let response = Message { fields: json!({"description": description}), content: Vec::new() };
        self.responses.push((status, response));
        self
    }

    /// Adds the paging parameters, their error 422, and a 200 response: a schema called `name`, which is a page with
    /// an array of `item` in `field`.
    pub fn page(mut self, description: &str, name: &'static str, field: &'static str, item: SchemaSource) -> Self {
        let page = SchemaSource(Rc::new(move |generator| {
            let items = json!({"type": "array", "items": item.build(generator)});
            let list = json!({"type": "object", "required": [field], "properties": {field: items}});
            let page = json!({"allOf": [component("Page"), list]});
            let previous = generator.definitions_mut().insert(name.to_owned(), page.clone());
            assert!(previous.is_none_or(|previous| previous == page), "two schemas are called {name}");
            component(name)
        }));
        self.parameters.extend(PAGE_PARAMETERS.map(Parameter::shared));
        self.response(200, description, page).errors(&[422])
    }

    /// Adds a media type to the last response. For a stream of JSON lines, `schema` describes one line.
    pub fn content(mut self, media_type: &str, schema: impl Into<SchemaSource>) -> Self {
        self.last_response().content.push((media_type.to_owned(), schema.into()));
        self
    }

    /// Also offers the last response as `application/vnd.com.nsn.cumulocity.NAME+json`.
    pub fn vendor_type(mut self, name: &str) -> Self {
        let schema = self.last_response().content[0].1.clone();
        self.content(&format!("application/vnd.com.nsn.cumulocity.{name}+json"), schema)
    }

    /// Adds a header to the last response.
    pub fn header(mut self, name: &str, description: &str) -> Self {
        let header = json!({"description": description, "schema": {"type": "string"}});
        self.last_response().fields["headers"][name] = header;
        self
    }

    /// Adds the `Location` header to the last response.
    pub fn location_header(self) -> Self {
        let mut operation = self.header("Location", "The URL of the resource.");
        operation.last_response().fields["headers"]["Location"]["schema"]["format"] = "uri".into();
        operation
    }

    fn last_response(&mut self) -> &mut Message {
        &mut self.responses.last_mut().expect("invariant: a response is added before its details").1
    }

    /// Adds error statuses, with their shared responses.
    pub fn errors(mut self, statuses: &[u16]) -> Self {
        self.errors.extend(statuses);
        self
    }

    /// Removes error statuses that were added by default, but cannot occur.
    pub fn without_errors(mut self, statuses: &[u16]) -> Self {
        self.errors.retain(|status| !statuses.contains(status));
        self
    }

    /// Returns the OpenAPI operation object.
    pub fn render(self, build: &mut SchemaBuilder<'_>) -> Value {
        let mut operation = self.fields;
        if !self.parameters.is_empty() {
            operation["parameters"] = self.parameters.into_iter().map(|parameter| parameter.render(build)).collect();
        }
        if !self.body.content.is_empty() {
            operation["requestBody"] = self.body.render(&Contract::Deserialize, build);
        }
        let mut responses = Map::new();
        for status in self.errors {
            responses.insert(status.to_string(), error_response(status));
        }
        for (status, response) in self.responses {
            responses.insert(status.to_string(), response.render(&Contract::Serialize, build));
        }
        operation["responses"] = responses.into();
        operation
    }
}

fn error_response(status: u16) -> Value {
    let name = match status {
        400 => "BadRequest",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "NotFound",
        408 => "Timeout",
        409 => "Conflict",
        413 => "TooLarge",
        415 => "MediaType",
        422 => "Invalid",
        429 => "TooManyRequests",
        500 => "Failed",
        503 => "Unavailable",
        507 => "Full",
        _ => panic!("`components.responses` has no entry for the status {status}"),
    };
    reference("responses", name)
}
