//! `/tidegate/v1/backup`: an online backup of the database.

use std::fs::File;
use std::io::{self, Read as _};

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;
use hyper::header::{CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE};
use serde_json::json;
use tidegate_base::time::timestamps;
use tidegate_core::error::ApiError;
use tidegate_server::access::Role;
use tidegate_server::http::openapi::Operation;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::TAG;
use crate::{AdminRoute, AdminStateExtractor};

/// The path that creates a backup.
pub const BACKUP_PATH: &str = "/tidegate/v1/backup";
/// The backup is streamed in chunks of this size.
const CHUNK_BYTES: usize = 256 << 10;

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![HttpRoute::new(BACKUP_PATH).post(Access::Role(Role::TidegateOperator), create, describe_create)]
}

fn describe_create() -> Operation {
    Operation::new(TAG, "Create a backup")
        .description(
            "Returns a consistent copy of the SQLite database without stopping writes. The copy contains all stored \
             data, including password hashes, but not the token signing keys. Only one backup can run at a time. It \
             is aborted if the write-ahead log exceeds `store.wal_bytes` while it runs. See \
             `docs/reference/storage.md` for how to restore a backup.",
        )
        .empty_response(200, "The copy of the database.")
        .content("application/vnd.sqlite3", json!({}))
        .errors(&[507])
}

/// The copy is complete before the response starts, so a slow client does not block the database.
async fn create(State(app): AdminStateExtractor) -> Result<Response, ApiError> {
    let copy = tidegate_store::back_up_running(&app.long_reads, app.config.store.reserve_bytes).await?;
    let bytes = copy.metadata().map_err(tidegate_store::BackupError::from)?.len();
    let chunks = stream::try_unfold(copy, |copy| async {
        tokio::task::spawn_blocking(move || read_chunk(copy)).await.map_err(io::Error::other)?
    });
    let now = timestamps::format_ms(app.clock.now_ms());
    let date = now.split('T').next().unwrap_or_default();
    let headers = [
        (CONTENT_DISPOSITION, format!("attachment; filename=\"tidegate-{date}.db\"")),
        (CACHE_CONTROL, "no-store".to_owned()),
        (CONTENT_TYPE, "application/vnd.sqlite3".to_owned()),
        (CONTENT_LENGTH, bytes.to_string()),
    ];
    Ok((headers, Body::from_stream(chunks)).into_response())
}

fn read_chunk(mut file: File) -> io::Result<Option<(Bytes, File)>> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
    Ok((!chunk.is_empty()).then(|| (chunk.into(), file)))
}
