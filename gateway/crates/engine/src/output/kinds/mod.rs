//! The kinds of output. HTTP and MQTT are built in, and a feature adds a kind by implementing [`KindConfig`].

mod destination;
pub(crate) mod http;
pub mod mqtt;

use std::sync::{Arc, LazyLock};

use schemars::JsonSchema;
use serde_json::Value;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::text::join_with_or;
use tidegate_base::{json, spec};
use tidegate_client::field_checks::{MAX_URI_BYTES, check_bytes};

pub use self::destination::{CountCheck, Destination, KindConfig, KindSelector, TargetRight, UsedItem};
use self::http::HttpConfig;
use self::mqtt::config::MqttConfig;
use super::formats::{self, Format};

const HTTP: KindSelector = KindSelector::Schemes(&["https://", "http://"]);

type DestinationParser = fn(&str, &Arc<dyn Format>) -> Result<Arc<dyn Destination>, InvalidInput>;

/// Describes a [`KindConfig`] without its type, so that kinds can be listed.
pub struct OutputKind {
    pub(super) selector: KindSelector,
    pub(super) check_count: Option<CountCheck>,
    /// Includes `format`, and the fields of the formats that this kind can send. Most commands do not need it.
    pub(super) schema: LazyLock<Value>,
    pub(super) parse: DestinationParser,
}

impl OutputKind {
    /// Describes the kind `C`.
    pub fn of<C: KindConfig>() -> Self {
        Self {
            selector: C::SELECTOR,
            check_count: C::CHECK_COUNT,
            schema: LazyLock::new(|| build_schema::<C>(C::SELECTOR)),
            parse: |object, _| spec::parse::<C>(object)?.build(),
        }
    }

    /// This is the only kind whose destination depends on the format.
    fn http() -> Self {
        Self {
            selector: HTTP,
            check_count: None,
            schema: LazyLock::new(|| build_schema::<HttpConfig>(HTTP)),
            parse: |object, format| spec::parse::<HttpConfig>(object)?.build(format),
        }
    }

    pub(super) fn is_http(&self) -> bool {
        self.selector == HTTP
    }

    /// The value of `format` that selects this kind, if its URI does not.
    pub(super) fn own_format(&self) -> Option<&'static str> {
        match self.selector {
            KindSelector::Format(name) => Some(name),
            KindSelector::Schemes(_) => None,
        }
    }

    fn schemes(&self) -> &'static [&'static str] {
        match self.selector {
            KindSelector::Schemes(schemes) => schemes,
            KindSelector::Format(_) => &[],
        }
    }

    fn has_field(&self, name: &str) -> bool {
        self.schema["properties"].get(name).is_some()
    }
}

fn build_schema<C: JsonSchema>(selector: KindSelector) -> Value {
    let mut schema = spec::schema::<C>();
    if let KindSelector::Schemes(_) = selector {
        formats::add_fields(&mut schema["properties"], selector == HTTP);
    }
    schema["properties"]["uri"]["maxLength"] = MAX_URI_BYTES.into();
    schema["additionalProperties"] = false.into();
    schema
}

/// All kinds of output that a gateway has.
pub struct OutputKinds(Vec<Arc<OutputKind>>);

impl OutputKinds {
    /// The built-in kinds, followed by those of the features.
    pub fn new(of_features: impl IntoIterator<Item = OutputKind>) -> Self {
        let built_in = [OutputKind::http(), OutputKind::of::<MqttConfig>()];
        Self(built_in.into_iter().chain(of_features).map(Arc::new).collect())
    }

    /// The schema of `push` for each kind. Their fields `uri` and `format` exclude each other.
    pub fn schemas(&self) -> Vec<Value> {
        self.0.iter().map(|kind| Value::clone(&kind.schema)).collect()
    }

    /// The values of the field `format`.
    pub fn format_names(&self) -> Vec<&'static str> {
        formats::names().chain(self.0.iter().filter_map(|kind| kind.own_format())).collect()
    }

    /// Whether this value of `format` selects a kind by itself, so that the target needs no URI.
    pub fn is_selected_by(&self, format: &str) -> bool {
        self.0.iter().any(|kind| kind.own_format() == Some(format))
    }

    /// Finds the kind of a target, and checks that it has all of the target's fields.
    pub(super) fn select(&self, fields: &JsonFields<'_>) -> Result<&Arc<OutputKind>, InvalidInput> {
        let names = || fields.iter().map(|field| &*field.name);
        // This comes first, because the unknown field may be a misspelled `uri`.
        if let Some(name) = names().find(|name| !self.0.iter().any(|kind| kind.has_field(name))) {
            return Err(InvalidInput::new(name, "is not a known field of an output"));
        }
        if let Some(format) = fields.get("format").and_then(|raw| json::string(raw, "format").ok())
            && let Some(kind) = self.0.iter().find(|kind| kind.own_format() == Some(&*format))
        {
            return match names().find(|name| !kind.has_field(name)) {
                Some(name) => Err(InvalidInput::new(name, format!("is not for the format {format}"))),
                None => Ok(kind),
            };
        }
        let uri = fields.get("uri").ok_or_else(|| InvalidInput::new("uri", "is missing"))?;
        let uri = json::string(uri, "uri")?;
        check_bytes("uri", &uri, MAX_URI_BYTES)?;
        let uri = uri.to_ascii_lowercase();
        let Some(kind) = self.0.iter().find(|kind| kind.schemes().iter().any(|scheme| uri.starts_with(scheme))) else {
            return Err(InvalidInput::new("uri", format!("must begin with {}", list_schemes(self.0.iter()))));
        };
        if let Some(name) = names().find(|name| !kind.has_field(name) && !formats::has_field(name)) {
            let owners = || self.0.iter().filter(|other| other.has_field(name));
            let schemes = list_schemes(owners());
            if schemes.is_empty() {
                let formats = join_with_or(owners().filter_map(|owner| owner.own_format()));
                return Err(InvalidInput::new(name, format!("is for the format {formats} only")));
            }
            return Err(InvalidInput::new(name, format!("is for endpoints with {schemes} only")));
        }
        Ok(kind)
    }
}

fn list_schemes<'a>(kinds: impl Iterator<Item = &'a Arc<OutputKind>>) -> String {
    join_with_or(kinds.flat_map(|kind| kind.schemes()).copied())
}
