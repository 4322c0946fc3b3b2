//! The formats of outputs, which decide what is sent for a message. The field `format` selects one.
//!
//! To add a format, create a file with a struct that implements [`FormatConfig`], and add the struct to [`FORMATS`].
//! Its fields stand next to `format` in the target. Its doc comment becomes part of the description of `format`.

pub mod cumulocity;
mod default;
pub mod influx;
mod raw;
mod tags;
mod template;
pub mod tidegate;
pub(super) mod transforms;
pub mod values;

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use hyper::Uri;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::Tenant;
use tidegate_base::text::join_with_or;
use tidegate_base::{json, spec};
use tidegate_client::http::EndpointClient;
use tidegate_client::http::uri::parse_uri;

use self::cumulocity::UplinkSpec;
use self::influx::InfluxState;
use self::tidegate::LinkSpec;
use self::transforms::OutputTransforms;
use super::kinds::http::batch::BatchEncoding;
use super::placeholders::DeviceLookup;
use super::skips::SkipReason;
use super::transport::{BatchTransport, OutgoingMessage};

static FORMATS: LazyLock<Vec<RegisteredFormat>> = LazyLock::new(|| {
    vec![
        RegisteredFormat::new::<default::DefaultFormat>(),
        RegisteredFormat::new::<raw::RawFormat>(),
        RegisteredFormat::new::<values::ValuesConfig>(),
        RegisteredFormat::new::<influx::InfluxConfig>(),
        RegisteredFormat::new::<cumulocity::CumulocityConfig>(),
        RegisteredFormat::new::<tidegate::TidegateConfig>(),
        RegisteredFormat::new::<template::TemplateConfig>(),
    ]
});

/// The fields that only one format has.
trait FormatConfig: DeserializeOwned + JsonSchema + 'static {
    /// The value of `format`, or `None` for a target without that field.
    const NAME: Option<&'static str>;
    const NEEDS_HTTP: bool = false;

    /// Checks the rules that the schema cannot express, including the format's demands on the rest of the `target`.
    fn build(self, target: &JsonFields<'_>) -> Result<Arc<dyn Format>, InvalidInput>;
}

/// The format of one output.
pub(super) trait Format: Send + Sync {
    /// Converts a message. Fails if the format cannot express it.
    fn render(&self, message: OutgoingMessage, _context: &RenderContext<'_>) -> Result<OutgoingMessage, SkipReason> {
        Ok(message)
    }

    /// Whether the receiver always gets a message's metadata.
    fn has_metadata(&self) -> bool {
        false
    }

    /// The media type to declare, instead of that of the message or the batch.
    fn content_type(&self) -> Option<&str> {
        None
    }

    /// Whether a measurement and the states that came with it are one message.
    fn joins_states(&self) -> bool {
        false
    }

    /// The values of the constant tags, in the order of their names. Only keys need them.
    fn tag_values(&self) -> &[String] {
        &[]
    }

    /// Whether the output also takes operations from its endpoint, which needs further roles.
    fn is_uplink(&self) -> bool {
        false
    }

    /// Whether the endpoint is a central Tidegate.
    fn site_link(&self) -> Option<&tidegate::LinkOptions> {
        None
    }

    /// Whether the endpoint may set the values of devices.
    fn sets_values(&self) -> bool {
        false
    }

    /// Over HTTP: how messages are joined, if the format always sends batches.
    fn batch_encoding(&self) -> Option<BatchEncoding> {
        None
    }

    /// Over HTTP: the default of `batch.maxDelayMs`.
    fn default_batch_delay(&self) -> Duration {
        Duration::from_secs(1)
    }

    /// Over HTTP: the default of `gzip`.
    fn default_gzip(&self) -> bool {
        false
    }

    /// Over HTTP: the URI to send requests to.
    fn request_uri(&self, uri: &Uri) -> Uri {
        uri.clone()
    }

    /// Over HTTP: the format's own transport, if a batch is not simply posted.
    fn batch_transport(&self, _context: &HttpContext<'_>) -> Option<Arc<dyn BatchTransport>> {
        None
    }
}

/// What a format can know about a message besides its content.
pub(super) struct RenderContext<'a> {
    pub(crate) message_id: u64,
    pub(crate) devices: &'a dyn DeviceLookup,
    pub(crate) influx: &'a InfluxState,
    pub(crate) transforms: OutputTransforms<'a>,
}

/// Creates the transports of a format that a higher crate implements.
pub trait TransportFactory<Spec>: Send + Sync {
    /// Called whenever an output starts or is edited. Must not open connections.
    fn create(&self, spec: Spec) -> Arc<dyn BatchTransport>;
}

/// What a format needs to make its own HTTP requests.
pub(super) struct HttpContext<'a> {
    pub(crate) output_id: u64,
    pub(crate) tenant: &'a Tenant,
    pub(crate) client: &'a EndpointClient,
    pub(crate) uplinks: Option<&'a Arc<dyn TransportFactory<UplinkSpec>>>,
    pub(crate) links: Option<&'a Arc<dyn TransportFactory<LinkSpec>>>,
}

type FormatParser = fn(&str, &JsonFields<'_>) -> Result<Arc<dyn Format>, InvalidInput>;

struct RegisteredFormat {
    name: Option<&'static str>,
    needs_http: bool,
    schema: Value,
    parse: FormatParser,
}

impl RegisteredFormat {
    fn new<C: FormatConfig>() -> Self {
        Self {
            name: C::NAME,
            needs_http: C::NEEDS_HTTP,
            schema: spec::schema::<C>(),
            parse: |object, fields| spec::parse::<C>(object)?.build(fields),
        }
    }

    fn has_field(&self, name: &str) -> bool {
        self.schema["properties"].get(name).is_some()
    }
}

/// The names of the built-in formats.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    FORMATS.iter().filter_map(|format| format.name)
}

/// For a kind of output that sends no messages.
pub(super) fn unused() -> Arc<dyn Format> {
    Arc::new(default::DefaultFormat {})
}

/// Whether any format has this field.
pub(super) fn has_field(name: &str) -> bool {
    FORMATS.iter().any(|format| format.has_field(name))
}

/// Parses the format of a target. `fields` are those of the JSON text `object`. An error lists `all_names`.
pub(super) fn parse(
    object: &str,
    fields: &JsonFields<'_>,
    is_http: bool,
    all_names: &[&str],
) -> Result<Arc<dyn Format>, InvalidInput> {
    let name = fields.get("format").map(|raw| json::string(raw, "format")).transpose()?;
    let Some(format) = FORMATS.iter().find(|format| format.name == name.as_deref()) else {
        return Err(InvalidInput::new(
            "format",
            format!("must be {}, or be left out", join_with_or(all_names.iter().copied())),
        ));
    };
    if format.needs_http && !is_http {
        let reason = format!("{} needs a URI that begins with https:// or http://", name.unwrap_or_default());
        return Err(InvalidInput::new("format", reason));
    }
    // Stored targets can have null in the field of another format.
    let mut given = fields.iter().filter(|field| !json::is_null(field.raw)).map(|field| &*field.name);
    if let Some(field) = given.find(|field| has_field(field) && !format.has_field(field)) {
        let owners = FORMATS.iter().filter(|other| other.has_field(field)).filter_map(|other| other.name);
        let advice = if field == "tags" { "; put a constant into uri, headers, body or gatewayId instead" } else { "" };
        return Err(InvalidInput::new(field, format!("is for the format {} only{advice}", join_with_or(owners))));
    }
    (format.parse)(object, fields)
}

/// Adds `format`, and the fields of the formats that a kind can send, to the `properties` of the kind's schema.
pub(super) fn add_fields(properties: &mut Value, is_http: bool) {
    let mut names = Vec::new();
    let mut sentences = vec!["What is sent for each message."];
    for format in FORMATS.iter().filter(|format| is_http || !format.needs_http) {
        names.extend(format.name);
        sentences.extend(format.schema["description"].as_str());
        for field in spec::field_names(&format.schema) {
            properties[field] = format.schema["properties"][field].clone();
        }
    }
    properties["format"] = json!({"type": "string", "enum": names, "description": sentences.join(" ")});
}

/// The URI of a target whose format needs HTTP.
fn http_uri(target: &JsonFields<'_>) -> Result<Uri, InvalidInput> {
    parse_uri(&json::string(target.get("uri").unwrap_or_default(), "uri")?)
}
