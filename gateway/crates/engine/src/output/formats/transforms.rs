//! Finds the rows that the transform `lookup` has added to a message, for the formats that do not send the whole body.

use serde::Deserialize;
use tidegate_base::json::{JsonField, JsonFields};

use crate::backlog::TopicKey;
use crate::routing_table::RoutingTable;
use crate::state_message::{STATES_FRAGMENT, VALUES_FIELD};
use crate::subscription_extension::PluginRef;

const LOOKUP: &str = "lookup";

/// The settings of the transform that name its field.
#[derive(Deserialize)]
struct LookupSettings {
    table: String,
    into: Option<String>,
}

/// The transforms of the subscriptions that feed an output.
#[derive(Clone, Copy)]
pub(in crate::output) struct OutputTransforms<'a> {
    pub(in crate::output) routes: &'a RoutingTable,
    pub(in crate::output) topic: &'a TopicKey,
}

impl OutputTransforms<'_> {
    /// The fields of `body` that hold a row.
    pub(super) fn rows<'b, 'j>(self, body: &'b JsonFields<'j>) -> Vec<&'b JsonField<'j>> {
        let mut rows: Vec<_> = body.iter().filter(|field| may_be_row(field)).collect();
        // An ordinary reading needs no search of the subscriptions.
        if !rows.is_empty() {
            let names: Vec<String> = self.routes.transforms_of(self.topic).iter().filter_map(field_name).collect();
            rows.retain(|row| names.iter().any(|name| *name == row.name));
        }
        rows
    }

    /// Whether a transform may have given a reading another unit.
    pub(super) fn may_convert(self) -> bool {
        !self.routes.transforms_of(self.topic).iter().all(is_lookup)
    }
}

fn is_lookup(transform: &PluginRef) -> bool {
    transform.plugin == LOOKUP && transform.version.is_none()
}

fn field_name(transform: &PluginRef) -> Option<String> {
    let settings = Some(transform).filter(|transform| is_lookup(transform))?.settings.as_str();
    let LookupSettings { table, into } = serde_json::from_str(settings).ok()?;
    Some(into.unwrap_or(table))
}

fn may_be_row(field: &JsonField<'_>) -> bool {
    let Some(inner) = field.raw.strip_prefix('{') else { return false };
    let has_readings = inner.contains('{') && inner.contains("\"value\"");
    !has_readings && !["source", VALUES_FIELD, STATES_FRAGMENT].contains(&&*field.name)
}
