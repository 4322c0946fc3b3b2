//! WebAssembly components for upload tests.

use std::fs;
use std::path::Path;

/// Reads a component from `gateway/components`. Tests also upload `type-filter` and `fragments-to-copy` as tenant
/// plugins.
pub(crate) fn component(name: &str) -> Vec<u8> {
    fs::read(Path::new(repository_root!()).join(format!("gateway/components/{name}.wasm"))).unwrap()
}

/// A valid filter with `content` in a custom section, which makes its bytes unique.
pub(crate) fn unique_filter(content: &str) -> Vec<u8> {
    [component("type-filter"), section(0, &[&length_prefixed(b"content"), content.as_bytes()].concat())].concat()
}

/// A core module that imports a browser-only function, like one built from the chrono crate with its default features.
pub(crate) fn browser_module() -> Vec<u8> {
    let import = [&[1][..], &length_prefixed(b"__wbindgen_placeholder__"), &length_prefixed(b"f"), &[0, 0]].concat();
    [b"\0asm\x01\0\0\0", &section(1, b"\x01\x60\0\0")[..], &section(2, &import)].concat()
}

/// A section of a module or a component (core specification, "Sections").
pub(crate) fn section(id: u8, content: &[u8]) -> Vec<u8> {
    [&[id][..], &length_prefixed(content)].concat()
}

/// A vector of bytes (core specification, "Vectors").
pub(crate) fn length_prefixed(content: &[u8]) -> Vec<u8> {
    [&leb128(content.len()), content].concat()
}

/// Unsigned LEB128 (core specification, "Integers").
pub(crate) fn leb128(mut number: usize) -> Vec<u8> {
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
