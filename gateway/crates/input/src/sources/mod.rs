//! The kinds of input, which differ in where their messages come from.
//!
//! A kind is a folder with one struct that implements [`InputSource`], and an entry in [`KINDS`]. The API, the site
//! file, the command line and the reference page follow from that struct; see `kind.rs`.

mod broker;
mod connect;
mod host;
mod kind;
mod local;
mod periodic;
mod poll;
mod stream;
pub mod stream_source;
pub mod webhook;

use std::collections::BTreeSet;

use serde_json::Value;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_plugin::World;

pub use self::kind::{GeneratedSecret, InputAddress, SpecOrigin};
pub(crate) use self::kind::{InputSource, SourceKind};
pub(super) use self::kind::{ReaderContext, SourceRequest};

/// The kinds that an input selects with a field of the kind's name.
pub(super) static KINDS: &[&SourceKind] =
    &[&webhook::KIND, &broker::KIND, &stream::KIND, &connect::KIND, &poll::KIND, &host::KIND];

/// The source of an input that has none of the fields of [`KINDS`].
pub(super) fn default_source() -> Box<dyn InputSource> {
    Box::new(local::LocalSource)
}

fn all_kinds() -> impl Iterator<Item = &'static SourceKind> {
    KINDS.iter().copied().chain([&local::KIND])
}

pub(super) fn find_kind(name: &str) -> Option<&'static SourceKind> {
    all_kinds().find(|kind| kind.name == name)
}

/// The fields of an input that select its kind.
pub fn field_names() -> impl Iterator<Item = &'static str> {
    KINDS.iter().map(|kind| kind.name)
}

/// The world of the plugin of an input in JSON form. The world's name is also the field that names the plugin.
pub fn plugin_world(input: &Value) -> World {
    if input[connect::KIND.name].is_null() { World::Decoder } else { World::Driver }
}

/// Checks that some kind of input produces raw messages with this `transport`.
pub fn check_transport(transport: &str) -> Result<(), InvalidInput> {
    if all_kinds().any(|kind| kind.transport == transport) {
        return Ok(());
    }
    let known: BTreeSet<_> = all_kinds().map(|kind| format!("'{}'", kind.transport)).collect();
    Err(InvalidInput::new("transport", format!("must be one of {}", Vec::from_iter(known).join(", "))))
}

/// Parses the source among the fields of an input. It is incomplete until [`InputSource::resolve`] has run.
pub(super) fn parse(fields: &JsonFields<'_>) -> Result<Box<dyn InputSource>, InvalidInput> {
    let mut selected = KINDS.iter().filter_map(|kind| Some((kind, fields.get(kind.name)?)));
    let Some((kind, raw)) = selected.next() else { return Ok(default_source()) };
    if let Some((other, _)) = selected.next_back() {
        let reason = format!("an input can have only one of '{}' and '{}'", kind.name, other.name);
        return Err(InvalidInput::new(other.name, reason));
    }
    kind.parse(raw).map_err(|error| error.within(kind.name))
}

/// Reads the source of an input that the API has rendered, for display.
pub fn from_response(input: &Value) -> serde_json::Result<Box<dyn InputSource>> {
    match KINDS.iter().find(|kind| !input[kind.name].is_null()) {
        Some(kind) => (kind.deserialize)(&input[kind.name]),
        None => Ok(default_source()),
    }
}
