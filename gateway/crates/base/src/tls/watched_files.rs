//! Certificate files that are read again when their content changes. An unusable file leaves the last good one active.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256};
use parking_lot::RwLock;

use super::ServerCertificate;
use super::client_certificates::ClientCaVerifier;
use crate::text::text_encoding::read_small_file;

/// A value that is parsed from files.
#[derive(Debug)]
pub struct WatchedFiles<T> {
    files: Vec<PathBuf>,
    parse: fn(&[PathBuf]) -> anyhow::Result<T>,
    state: RwLock<WatchState<T>>,
}

#[derive(Debug)]
struct WatchState<T> {
    current: Option<Arc<T>>,
    /// Of the content that was last parsed. Modification times are useless on a box whose clock may be wrong.
    digest: Vec<u8>,
    error: Option<String>,
}

impl<T> WatchedFiles<T> {
    pub(super) fn new(files: Vec<PathBuf>, parse: fn(&[PathBuf]) -> anyhow::Result<T>) -> Self {
        Self { files, parse, state: RwLock::new(WatchState { current: None, digest: Vec::new(), error: None }) }
    }

    /// Reads the files. The result applies to new connections. It blocks.
    ///
    /// # Errors
    /// If a file is missing or invalid. The message is meant for the operator.
    pub fn reload(&self) -> anyhow::Result<()> {
        // A change between the two reads then causes another reload.
        let digest = self.read_digest();
        let parsed = (self.parse)(&self.files);
        let mut state = self.state.write();
        state.digest = digest;
        state.error = parsed.as_ref().err().map(|error| format!("{error:#}"));
        state.current = Some(Arc::new(parsed?));
        Ok(())
    }

    /// Whether the files differ from those of the last reload. It blocks.
    pub fn has_changed(&self) -> bool {
        self.read_digest() != self.state.read().digest
    }

    /// Whether every file exists, so that an error is not just a mistyped path.
    pub fn exist(&self) -> bool {
        self.files.iter().all(|file| file.is_file())
    }

    pub(super) fn current(&self) -> Option<Arc<T>> {
        self.state.read().current.clone()
    }

    /// Why the last reload has failed. `consequence` is what happens without any usable version.
    fn error(&self, consequence: &str) -> Option<String> {
        let state = self.state.read();
        let consequence = if state.current.is_some() { "the previous version stays active" } else { consequence };
        state.error.as_ref().map(|error| format!("{error}; {consequence}"))
    }

    fn read_digest(&self) -> Vec<u8> {
        let mut digest = Context::new(&SHA256);
        for file in &self.files {
            digest.update(&read_small_file(file).unwrap_or_else(|error| error.to_string().into_bytes()));
        }
        digest.finish().as_ref().to_vec()
    }
}

/// The certificate files of the TLS listeners.
#[derive(Clone, Default)]
pub struct CertificateFiles {
    /// `None` without TLS, or with the local CA.
    pub server: Option<Arc<ServerCertificate>>,
    /// `None` without `mqtt.client_ca`.
    pub client_cas: Option<Arc<ClientCaVerifier>>,
}

impl CertificateFiles {
    /// Describes each file that cannot be used.
    #[must_use]
    pub fn errors(&self) -> Vec<String> {
        let server = self.server.as_ref().and_then(|files| files.error("TLS connections fail"));
        let client_cas = self.client_cas.as_ref().and_then(|file| file.error("client certificates are refused"));
        server.into_iter().chain(client_cas).collect()
    }

    /// When the server's certificate is valid, in ms since the epoch.
    #[must_use]
    pub fn validity(&self) -> Option<Range<i64>> {
        self.server.as_ref()?.validity()
    }
}
