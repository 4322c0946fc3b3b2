//! The texts that `build.rs` compresses into the binary.

use std::io;
use std::sync::OnceLock;

use flate2::bufread::GzDecoder;

/// The text of `docs/openapi.json`.
pub(crate) fn openapi_document() -> String {
    decompress(include_bytes!(concat!(env!("OUT_DIR"), "/openapi.json.gz")))
}

/// A hash of all files of the console.
pub(crate) const CONSOLE_VERSION: &str = env!("CONSOLE_VERSION");

// Defines `CONSOLE_FILES`, sorted by path.
include!(concat!(env!("OUT_DIR"), "/console_files.rs"));

/// A file of `gateway/console`.
pub(crate) struct ConsoleFile {
    path: &'static str,
    /// A hash of the content, in quotes.
    pub(crate) etag: &'static str,
    pub(crate) gzip: &'static [u8],
    plain: OnceLock<String>,
}

impl ConsoleFile {
    const fn new(path: &'static str, etag: &'static str, gzip: &'static [u8]) -> Self {
        Self { path, etag, gzip, plain: OnceLock::new() }
    }

    pub(crate) fn find(path: &str) -> Option<&'static Self> {
        let index = CONSOLE_FILES.binary_search_by_key(&path, |file| file.path).ok()?;
        Some(&CONSOLE_FILES[index])
    }

    /// The uncompressed content. It is kept, so that anonymous clients cannot make the gateway decompress it twice.
    pub(crate) fn plain(&self) -> &[u8] {
        self.plain.get_or_init(|| decompress(self.gzip)).as_bytes()
    }
}

fn decompress(gzip: &[u8]) -> String {
    io::read_to_string(GzDecoder::new(gzip)).expect("invariant: the build script has compressed a text")
}
