//! Stores an input's key, and the fingerprint of the peer that an operator has approved.
//!
//! A key is used only once it is on disk, because somebody may have to visit the equipment to make it trust another.

use std::sync::Arc;

use serde_json::json;
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_engine::audit;
use tidegate_engine::writer::WriteError;
use tidegate_plugin::{DriverKey, Fingerprint};
use tidegate_store::{StoreError, Value};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

use crate::queue::InputQueue;

/// A site with many inputs must not take all cores for their keys.
static GENERATION_LOCK: Mutex<()> = Mutex::const_new(());

pub(crate) struct InputIdentity {
    pub(crate) key: Arc<DriverKey>,
    pub(crate) approved_peer: Option<Fingerprint>,
}

/// Cancel-safe.
pub(crate) async fn load_or_create(app: &App, queue: &InputQueue) -> Result<InputIdentity, ApiError> {
    if let Some(identity) = load(app, queue).await? {
        return Ok(identity);
    }
    let guard = GENERATION_LOCK.lock().await;
    if let Some(identity) = load(app, queue).await? {
        return Ok(identity);
    }
    let name = queue.name.clone();
    let generation = spawn_blocking(move || (DriverKey::generate(&host_name(), &name), guard));
    let (generated, _guard) = generation.await.map_err(|_| WriteError::Stopping)?;
    let (private_key, certificate) =
        generated.map_err(|error| ApiError::unprocessable(format!("The key cannot be created: {error}")))?;
    // The commit of a cancelled call may have come first.
    let sql = "INSERT OR IGNORE INTO input_identity SELECT id, ?2, ?3, NULL FROM input WHERE id = ?1";
    let mut statement = queue.rows().statement(sql, []);
    statement.values.extend([Value::Blob(private_key.into()), Value::Blob(certificate.into())]);
    app.writer.commit_bookkeeping(vec![statement]).await?;
    load(app, queue).await?.ok_or_else(|| ApiError::not_found("input", "The input was deleted."))
}

/// Also puts the key into the input's status.
async fn load(app: &App, queue: &InputQueue) -> Result<Option<InputIdentity>, ApiError> {
    let query = sqlx::query_as("SELECT private_key, certificate, approved_peer FROM input_identity WHERE input = ?");
    let row: Option<(Vec<u8>, Vec<u8>, Option<String>)> =
        query.bind(queue.id.cast_signed()).fetch_optional(&app.store).await?;
    let Some((private_key, certificate, approved_peer)) = row else { return Ok(None) };
    let damaged = || StoreError::Damaged(format!("the key of the input '{}' is unreadable", queue.name));
    let key = Arc::new(DriverKey::parse(&private_key, &certificate).ok_or_else(damaged)?);
    queue.driver.status.lock().key = Some(key.clone());
    Ok(Some(InputIdentity { key, approved_peer: approved_peer.and_then(|text| Fingerprint::parse(&text).ok()) }))
}

/// The input must have a key.
pub(crate) async fn store_approval(app: &App, queue: &InputQueue, peer: Option<Fingerprint>) -> Result<(), ApiError> {
    let action = if peer.is_some() { "trust" } else { "distrust" };
    audit::action(action, "input", &queue.name, || json!({"fingerprint": peer.as_ref().map(Fingerprint::to_string)}));
    let mut statement = queue.rows().statement("UPDATE input_identity SET approved_peer = ?2 WHERE input = ?1", []);
    statement.values.push(peer.as_ref().map_or(Value::Null, |peer| Value::Text(peer.to_string())));
    app.writer.commit_bookkeeping(vec![statement]).await?;
    if let Some(status) = &mut queue.driver.status.lock().peer {
        status.approved = peer;
    }
    queue.driver.restart();
    Ok(())
}

fn host_name() -> String {
    let mut name = tidegate_base::net::local_host::name();
    name.retain(|char| char.is_ascii_alphanumeric() || matches!(char, '-' | '.'));
    if name.is_empty() { "localhost".to_owned() } else { name }
}
