//! `/tidegate/v1/backup`: an online backup of the database.

use std::fs::File;
use std::io::{self, Read as _};

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing;
use bytes::Bytes;
use futures_util::stream;
use hyper::header::{CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE};
use tidegate_base::time::timestamps;
use tidegate_core::error::ApiError;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::routes::route;

use crate::AdminStateExtractor;
use crate::routes::AdminRoute;

/// The backup is streamed in chunks of this size.
const CHUNK_BYTES: usize = 256 << 10;

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![route("/tidegate/v1/backup", "POST", routing::post(create))]
}

/// POST: returns a backup. The copy is complete before the response starts, so a slow client does not block the
/// database.
pub(crate) async fn create(State(app): AdminStateExtractor, caller: Caller) -> Result<Response, ApiError> {
    caller.require(Role::TidegateOperator)?;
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
