//! `componentize MODULE COMPONENT` wraps a core module in the component that its custom sections describe. It fails if
//! the component has imports that the gateway does not provide.

use std::{env, error::Error, fs};

use wit_component::{ComponentEncoder, DecodedWasm};

/// Every import name must have one of these prefixes.
const ALLOWED_IMPORT_PREFIXES: [&str; 2] = ["tidegate:plugin/", "wasi:"];

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [module, component] = arguments.as_slice() else {
        return Err("usage: componentize MODULE COMPONENT".into());
    };
    let encoded = ComponentEncoder::default().validate(true).module(&fs::read(module)?)?.encode()?;
    let is_allowed = |import: &str| ALLOWED_IMPORT_PREFIXES.iter().any(|prefix| import.starts_with(prefix));
    if let Some(import) = imports(&encoded)?.iter().find(|import| !is_allowed(import)) {
        return Err(format!("{module} imports {import}").into());
    }
    Ok(fs::write(component, encoded)?)
}

/// Returns the names of a component's imports.
fn imports(component: &[u8]) -> Result<Vec<String>, Box<dyn Error>> {
    let DecodedWasm::Component(resolve, world) = wit_component::decode(component)? else {
        return Err("not a component".into());
    };
    Ok(resolve.worlds[world].imports.keys().map(|key| resolve.name_world_key(key)).collect())
}
