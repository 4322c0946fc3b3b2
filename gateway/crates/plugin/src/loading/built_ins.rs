//! The plugins that are built into the gateway, and loading of files that replace them.
//!
//! Built-in plugins that are not cached are compiled shortly after startup, so that the first script does not have to
//! wait for the script runner to compile.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use crate::calls::outcome::PluginError;
use crate::{Plugin, PluginId, World};

/// The built-in plugins that implement properties of subscriptions. They are loaded at startup.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum BuiltInPlugin {
    /// A filter that passes the message types listed in its settings.
    TypeFilter,
    /// A transform that copies the fragments listed in its settings.
    FragmentsToCopy,
}

impl BuiltInPlugin {
    pub(crate) const ALL: [Self; 2] = [Self::TypeFilter, Self::FragmentsToCopy];

    /// The plugin's name in subscriptions, metrics and files.
    #[must_use]
    pub fn name(self) -> &'static str {
        COMPONENTS[self as usize].0
    }

    /// Rejects a replacement that implements a different world.
    pub(crate) fn check_world(self, loaded: &Plugin) -> Result<(), PluginError> {
        let world = COMPONENTS[self as usize].1;
        if loaded.world() == world {
            return Ok(());
        }
        let reason = format!("its replacement is of the kind '{}', not '{}'", loaded.world().name(), world.name());
        Err(PluginError::Component { plugin: PluginId::built_in(self.name()), reason })
    }
}

macro_rules! component {
    ($name:literal, $world:ident) => {
        ($name, World::$world, include_bytes!(concat!(env!("OUT_DIR"), "/", $name, ".wasm.gz")))
    };
}

/// The names, worlds and compressed bytes of the embedded components: first those of [`BuiltInPlugin`] in the same
/// order, then those that are loaded on first use.
pub(crate) static COMPONENTS: [(&str, World, &[u8]); 20] = [
    component!("type-filter", Filter),
    component!("fragments-to-copy", Transform),
    component!("threshold", Filter),
    component!("deadband", Filter),
    component!("rate-limit", Filter),
    component!("sampling", Filter),
    component!("geofence", Filter),
    component!("unit-conversion", Transform),
    component!("dedup", Filter),
    component!("lookup", Transform),
    component!("ngsi-metadata", Metadata),
    component!("json", Decoder),
    component!("senml", Decoder),
    component!("window", Processor),
    component!("discovery", Decoder),
    component!("sparkplug", Decoder),
    component!("modbus", Driver),
    component!("sunspec", Driver),
    component!("p1", Driver),
    component!("opcua", Driver),
];

/// Many sites never use these components, so they are not compiled ahead of their first use.
pub(crate) const COMPILED_ON_DEMAND: [&str; 8] =
    ["dedup", "lookup", "discovery", "sparkplug", "modbus", "sunspec", "p1", "opcua"];

/// Whether an upload must not have this name. Later built-in plugins reserve no names, because users may have chosen
/// them first. An uploaded plugin then hides the built-in one.
#[must_use]
pub fn is_reserved_name(name: &str) -> bool {
    let is_first_generation = |world: World| !world.has_stored_state() && !matches!(name, "dedup" | "lookup");
    built_ins().any(|(built_in, world)| built_in == name && is_first_generation(world))
}

/// Names and worlds of the built-in plugins.
pub fn built_ins() -> impl Iterator<Item = (&'static str, World)> {
    COMPONENTS.iter().map(|(name, world, _)| (*name, *world))
}

pub(crate) fn read_replacement(name: &str, dir: &Path, limit: u64) -> Result<Option<Vec<u8>>, String> {
    let unreadable = |error: std::io::Error| format!("its replacement cannot be read: {error}");
    let path = dir.join(name).with_extension("wasm");
    if !path.try_exists().map_err(unreadable)? {
        return Ok(None);
    }
    let mut wasm = Vec::new();
    File::open(path).and_then(|file| file.take(limit + 1).read_to_end(&mut wasm)).map_err(unreadable)?;
    if wasm.len() as u64 > limit {
        return Err(format!("its replacement is longer than {limit} bytes"));
    }
    tracing::info!(plugin = name, "the built-in plugin is replaced by a file");
    Ok(Some(wasm))
}
