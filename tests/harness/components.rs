//! WebAssembly components for upload tests.

use std::fs;
use std::path::Path;

/// Reads a component from `gateway/components`. Tests also upload `type-filter` and `fragments-to-copy` as tenant
/// plugins.
pub(crate) fn component(name: &str) -> Vec<u8> {
    fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("gateway/components/{name}.wasm"))).unwrap()
}

/// A valid filter with `content` in a custom section, which makes its bytes unique.
pub(crate) fn filter_with(content: &str) -> Vec<u8> {
    [component("type-filter"), section(0, &[&with_length(b"content"), content.as_bytes()].concat())].concat()
}

/// A core module that imports a browser-only function, like one built from the chrono crate with its default features.
pub(crate) fn for_browsers() -> Vec<u8> {
    let import = [&[1][..], &with_length(b"__wbindgen_placeholder__"), &with_length(b"f"), &[0, 0]].concat();
    [b"\0asm\x01\0\0\0", &section(1, b"\x01\x60\0\0")[..], &section(2, &import)].concat()
}

/// A section of a module or a component (core specification, "Sections").
pub(crate) fn section(id: u8, content: &[u8]) -> Vec<u8> {
    [&[id][..], &with_length(content)].concat()
}

/// A vector of bytes (core specification, "Vectors").
pub(crate) fn with_length(content: &[u8]) -> Vec<u8> {
    [&leb(content.len()), content].concat()
}

/// Unsigned LEB128 (core specification, "Integers").
pub(crate) fn leb(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let low = (number & 0x7f) as u8;
        number >>= 7;
        if number == 0 {
            bytes.push(low);
            return bytes;
        }
        bytes.push(low | 0x80);
    }
}
