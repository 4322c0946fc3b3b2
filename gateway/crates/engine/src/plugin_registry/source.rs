//! What an uploaded body is: a component, or a script for one of the worlds.

use std::collections::HashSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json::InvalidInput;
use tidegate_base::text::file_kind::{ExpectedFile, FileKind};
use tidegate_plugin::{PluginSource, ScriptModule, World};

/// Minified code can contain a zero byte.
const SCRIPT_FILE: ExpectedFile = ExpectedFile {
    name: "JavaScript",
    accepts: &[FileKind::Script, FileKind::Empty, FileKind::Binary],
    advice: "choose another file",
};

/// The format of an uploaded plugin.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum PluginLanguage {
    /// A WebAssembly component.
    Wasm,
    /// A script that exports one function.
    JavaScript,
}

impl PluginLanguage {
    pub(super) const ALL: [Self; 2] = [Self::Wasm, Self::JavaScript];

    /// The name used in the database and the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Wasm => "wasm",
            Self::JavaScript => "javascript",
        }
    }

    /// The media type of a plugin in this format.
    #[must_use]
    pub fn media_type(self) -> &'static str {
        match self {
            Self::Wasm => "application/wasm",
            Self::JavaScript => "text/javascript",
        }
    }

    /// Looks up a format by its media type, which must have no parameters.
    #[must_use]
    pub fn from_media_type(media_type: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|language| language.media_type().eq_ignore_ascii_case(media_type))
    }
}

/// Interprets an uploaded body as a component or a script.
pub fn plugin_source(
    language: PluginLanguage,
    world: Option<World>,
    body: &[u8],
) -> Result<PluginSource<'_>, InvalidInput> {
    if language == PluginLanguage::Wasm {
        return Ok(PluginSource::Component(body));
    }
    SCRIPT_FILE.check(body).map_err(|error| InvalidInput::new("", error.to_string()))?;
    let text = std::str::from_utf8(body).map_err(|error| {
        InvalidInput::new(
            "",
            format!("the script is not valid UTF-8 after byte {}; save it in UTF-8", error.valid_up_to()),
        )
    })?;
    let world = script_world(world, body)?;
    Ok(PluginSource::Script { world, text })
}

/// Returns the requested world of a script, or else the one that its text implies.
pub fn script_world(requested: Option<World>, script: &[u8]) -> Result<World, InvalidInput> {
    match requested.or_else(|| infer_world(script)) {
        Some(world) => Ok(world),
        None => {
            let text = "must say whether the script is a 'filter', a 'transform', a 'decoder', a 'driver', a \
                        'processor' or a 'rule', unless the name of its function does, as in \
                        'export default function filter(message, settings)'";
            Err(InvalidInput::new("world", text))
        }
    }
}

/// Infers a script's world from the names that it uses.
fn infer_world(script: &[u8]) -> Option<World> {
    let text = std::str::from_utf8(script).ok()?;
    let module = ScriptModule::parse(text);
    if let Some(name) = module.exported_variable("default") {
        // A bundler appends a number to a name that a library also uses.
        let world = World::from_name(name.trim_end_matches(|char: char| char.is_ascii_digit()));
        return world.filter(|world| matches!(world, World::Filter | World::Transform | World::Metadata));
    }
    let words: HashSet<&str> = text.split(|char: char| !char.is_alphanumeric() && char != '_').collect();
    match words.contains("onMessage") {
        true if words.contains("cumulocityType") => Some(World::Decoder),
        _ if words.contains("onInterval") => Some(World::Processor),
        true if ["payload", "device", "values"].iter().all(|name| words.contains(name)) => Some(World::Decoder),
        true => None,
        false if ["decodeUplink", "Decoder", "Decode"].iter().any(|name| words.contains(name)) => Some(World::Decoder),
        false if words.contains("decide") => Some(World::Rule),
        false => (words.contains("onLine") || words.contains("onData")).then_some(World::Driver),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn world_is_inferred_from_the_function_name() {
        for (text, world) in [
            ("// Hot.\nexport default function filter(message) {}", Some(World::Filter)),
            ("export default  function  transform (message) {}", Some(World::Transform)),
            ("var filter2 = () => true;\nexport {\n  filter2 as default\n};", Some(World::Filter)),
            ("export default function metadata(notification) {}", Some(World::Metadata)),
            ("export default function (message) {}", None),
            ("export default (message) => filter(message)", None),
            ("function filter(message) {}", None),
            ("export function onLine(text, context) {}", Some(World::Driver)),
            ("export function onMessage({ payload }) { return { device, values } }", Some(World::Decoder)),
            ("export function onMessage(message) { return message.values }", None),
            ("export function decide(values) {}", Some(World::Rule)),
            ("function decodeUplink(input) { return decide(input) }", Some(World::Decoder)),
        ] {
            assert_eq!(infer_world(text.as_bytes()), world, "{text}");
        }
    }

    #[test]
    fn only_known_media_types_are_accepted() {
        assert_eq!(PluginLanguage::from_media_type("Application/WASM"), Some(PluginLanguage::Wasm));
        assert_eq!(PluginLanguage::from_media_type("text/javascript"), Some(PluginLanguage::JavaScript));
        assert_eq!(PluginLanguage::from_media_type("application/octet-stream"), None);
    }
}
