//! The bytes of a component, which are either embedded in the gateway or were read from elsewhere.
//!
//! The build script compresses the embedded components. Their compiled code is found by their recorded digests, so
//! they are only decompressed to be compiled.

use std::borrow::Cow;
use std::io::Read as _;

use tidegate_base::digest::sha256_hex;

use flate2::bufread::GzDecoder;

/// A component that is not compiled yet.
pub(crate) enum WasmSource {
    /// The file `components/<name>.wasm`, compressed.
    Embedded { name: &'static str, gzip: &'static [u8] },
    /// An upload, or a file that replaces a built-in plugin.
    External(Vec<u8>),
}

impl WasmSource {
    /// The [`digest`] of the component. Only an external component has to be hashed.
    pub(crate) fn digest(&self) -> String {
        match self {
            Self::Embedded { name, .. } => {
                recorded_digest(name).expect("invariant: DIGESTS lists every component").to_owned()
            }
            Self::External(wasm) => sha256_hex(wasm),
        }
    }

    /// The component's bytes. Decompressing takes milliseconds, so do not call this on an async thread.
    pub(crate) fn bytes(&self) -> Cow<'_, [u8]> {
        match self {
            Self::Embedded { gzip, .. } => Cow::Owned(decompress(gzip)),
            Self::External(wasm) => Cow::Borrowed(wasm.as_slice()),
        }
    }
}

/// Decompresses an embedded component.
pub(crate) fn decompress(gzip: &[u8]) -> Vec<u8> {
    let mut wasm = Vec::new();
    GzDecoder::new(gzip).read_to_end(&mut wasm).expect("invariant: the build script writes valid gzip");
    wasm
}

/// The digest of an embedded component, as recorded when the component was built.
fn recorded_digest(name: &str) -> Option<&'static str> {
    let mut digests = include_str!("../../components/DIGESTS").lines().filter_map(|line| line.split_once("  "));
    digests.find(|(_, file)| file.strip_suffix(".wasm") == Some(name)).map(|(digest, _)| digest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loading::precompiled::embedded_components;

    #[test]
    fn recorded_digests_match_the_components() {
        for (name, wasm) in embedded_components() {
            assert_eq!(recorded_digest(name), Some(&*sha256_hex(&wasm)), "{name}");
        }
    }
}
