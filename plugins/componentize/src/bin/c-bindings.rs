//! `c-bindings WIT WORLD FOLDER` writes the C bindings for a world. Unlike `wit-bindgen c`, it omits the object file
//! that describes the world, so the output is text only. `wasm-tools component embed` adds that description later.

use std::{env, error::Error, fs, path::Path};

use wit_bindgen_core::Files;
use wit_bindgen_core::wit_parser::Resolve;

/// The start of the generated code that references the object file. The output is cut off here.
const OBJECT_FILE_MARKER: &str = "\n// Ensure that the *_component_type.o object is linked in";

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [wit, world, directory] = arguments.as_slice() else {
        return Err("usage: c-bindings WIT WORLD FOLDER".into());
    };
    let mut resolve = Resolve::default();
    let (package, _) = resolve.push_path(wit)?;
    let id = resolve.select_world(&[package], Some(world))?;
    let mut files = Files::default();
    wit_bindgen_c::Opts::default().build().generate(&mut resolve, id, &mut files)?;
    for (name, content) in files.iter().filter(|(name, _)| !name.ends_with(".o")) {
        let text = std::str::from_utf8(content)?;
        fs::write(Path::new(directory).join(name), text.split(OBJECT_FILE_MARKER).next().unwrap_or(text))?;
    }
    Ok(())
}
