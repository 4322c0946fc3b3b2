//! Consumers that are removed when their MQTT client disconnects, because it asked for a clean session.
//!
//! They are ordinary consumers of a persistent topic, so a slow client misses nothing while it is connected. Their
//! names contain [`TEMPORARY_MARKER`], which other consumer names cannot. At startup, the marker identifies the
//! consumers that a crash left behind. A random suffix ensures that removing one cannot affect the client's next
//! connection.

use std::sync::Arc;
use std::time::Duration;

use tidegate_base::random::random;
use tidegate_core::App;
use tidegate_engine::backlog::{TEMPORARY_MARKER, TopicKey};
use tidegate_engine::writer::{WriteError, Writer};
use tokio::runtime::Handle;

/// How much of the client id goes into a consumer name.
const MAX_CLIENT_ID_CHARS: usize = 64;
/// The interval between attempts to remove a consumer while the store is failing.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A guard that removes the consumer on drop.
pub(super) struct TemporaryConsumer {
    writer: Writer,
    topic: Arc<TopicKey>,
    name: Box<str>,
}

impl TemporaryConsumer {
    pub(super) fn new(app: &App, topic: Arc<TopicKey>, name: Box<str>) -> Self {
        Self { writer: app.writer.clone(), topic, name }
    }
}

impl Drop for TemporaryConsumer {
    fn drop(&mut self) {
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(remove(self.writer.clone(), self.topic.clone(), self.name.clone()));
        }
    }
}

/// Whether a character of a client id is allowed in a consumer name. These are safe in URLs and terminals.
pub(super) fn is_name_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || matches!(char, '-' | '_' | '.' | ':' | '@')
}

/// A new name for a temporary consumer. It is unique, so that removing it cannot affect the client's next connection.
pub(super) fn temporary_name(client_id: &str) -> Box<str> {
    let id: String =
        client_id.chars().take(MAX_CLIENT_ID_CHARS).map(|char| if is_name_char(char) { char } else { '_' }).collect();
    format!("{id}{TEMPORARY_MARKER}{:08x}", u32::from_be_bytes(random())).into()
}

/// Whether this name came from [`temporary_name`].
pub(super) fn is_temporary(name: &str) -> bool {
    name.contains(TEMPORARY_MARKER)
}

/// Removes the temporary consumers of an earlier run. Call it before clients can connect.
pub(crate) async fn remove_temporary_consumers(app: &App) {
    for topic in app.topics.statistics(None) {
        for consumer in topic.consumers.into_iter().filter(|consumer| is_temporary(&consumer.name)) {
            // A store that rejects writes must not prevent startup.
            if app.writer.unsubscribe(topic.key.clone(), &consumer.name).await.is_err() {
                tokio::spawn(remove(app.writer.clone(), topic.key.clone(), consumer.name));
            }
        }
    }
}

async fn remove(writer: Writer, topic: Arc<TopicKey>, name: Box<str>) {
    // If the gateway is stopping, the consumer is removed at the next startup.
    while !matches!(writer.unsubscribe(topic.clone(), &name).await, Ok(_) | Err(WriteError::Stopping)) {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
