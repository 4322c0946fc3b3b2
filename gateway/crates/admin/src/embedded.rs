//! The texts that `build.rs` compresses into the binary.

use std::io;

use flate2::bufread::GzDecoder;

/// The text of `docs/openapi.json`.
pub(crate) fn openapi_document() -> String {
    decompress(include_bytes!(concat!(env!("OUT_DIR"), "/openapi.json.gz")))
}

/// The files of `gateway/console`.
pub(crate) struct ConsoleArchive(String);

impl ConsoleArchive {
    pub(crate) fn load() -> Self {
        Self(decompress(include_bytes!(concat!(env!("OUT_DIR"), "/console.gz"))))
    }

    /// The path and content of each file, sorted by path.
    pub(crate) fn files(&self) -> Vec<(&str, &str)> {
        self.0.split('\0').filter_map(|file| file.split_once('\n')).collect()
    }
}

fn decompress(gzip: &[u8]) -> String {
    io::read_to_string(GzDecoder::new(gzip)).expect("invariant: the build script has compressed a text")
}
