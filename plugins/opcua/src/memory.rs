//! The text that the gateway stores for the driver: the lines that pin namespaces, and one line about the server.

use crate::host::Host;

/// The gateway's limit.
pub(crate) const MAX_MEMORY_BYTES: usize = 8 << 10;
const SERVER_PREFIX: &str = "server ";

#[derive(Default)]
pub(crate) struct StoredState {
    /// Whole lines.
    pub(crate) pins: String,
    /// The policy and the certificate of the last secure channel, without a line break.
    pub(crate) server: Option<String>,
}

impl StoredState {
    pub(crate) fn load(host: &dyn Host) -> Self {
        let mut memory = Self::default();
        for line in host.recall().lines() {
            match line.strip_prefix(SERVER_PREFIX) {
                Some(server) => memory.server = Some(server.to_owned()),
                None => memory.pins.extend([line, "\n"]),
            }
        }
        memory
    }

    /// Leaves out the server if it does not fit, because the pins protect against reading the wrong nodes.
    pub(crate) fn save(self, host: &dyn Host) {
        let mut text = self.pins;
        if let Some(server) = self.server
            && text.len() + SERVER_PREFIX.len() + server.len() <= MAX_MEMORY_BYTES
        {
            text.extend([SERVER_PREFIX, &server]);
        }
        if text != host.recall() {
            host.remember(&text);
        }
    }
}
