//! `/tidegate/v1/backup`: online backups, of the database or complete.

use std::fs::File;
use std::io;
use std::io::{BufWriter, Read as _, Write};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;
use hyper::Uri;
use hyper::header::{CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE, HeaderName};
use serde_json::json;
use tidegate_backup::Recipient;
use tidegate_base::json::InvalidInput;
use tidegate_base::time::timestamps;
use tidegate_core::error::ApiError;
use tidegate_core::gate;
use tidegate_core::gate::{Power, Right};
use tidegate_core::parameters::{parse_flag, reject_unknown_parameters};
use tidegate_engine::audit;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_maintenance::backups::{Backups, copy_database, in_background};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::openapi::{Operation, Parameter};
use tidegate_server::http::request::{parameter, query};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tidegate_store::{BackupError, BackupScope};
use tokio::sync::mpsc;

use super::TAG;

/// The path that creates a backup.
pub const BACKUP_PATH: &str = "/tidegate/v1/backup";
/// The path that creates a complete backup.
pub const COMPLETE_BACKUP_PATH: &str = "/tidegate/v1/backup/complete";
/// The backup is streamed in chunks of this size.
const CHUNK_BYTES: usize = 256 << 10;

pub(crate) fn routes() -> Vec<GatewayRoute> {
    let operator = Access::Role(Role::TidegateOperator);
    vec![
        HttpRoute::new(BACKUP_PATH).post(operator, create, describe_create),
        HttpRoute::new(COMPLETE_BACKUP_PATH).post(operator, create_complete, describe_create_complete),
    ]
}

fn describe_create() -> Operation {
    Operation::new(TAG, "Create a backup")
        .description(
            "Returns a consistent copy of the SQLite database without stopping writes. The copy contains all stored \
             data, including password hashes, but not the token signing keys. It needs a login with a password, and not \
             a token. Only one backup can run at a time. It is aborted if the write-ahead log exceeds `store.wal_bytes` \
             while it runs. See `docs/reference/backups.md` for how to restore a backup.",
        )
        .empty_response(200, "The copy of the database.")
        .content("application/vnd.sqlite3", json!({}))
        .errors(&[507])
}

/// The copy is complete before the response starts, so a slow client does not block the database.
async fn create(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    require_password(&app, &caller)?;
    let copy = open_copy(&app, BackupScope::Everything).await?;
    let bytes = copy.metadata().map_err(BackupError::from)?.len();
    let chunks = stream::try_unfold(copy, |copy| async {
        tokio::task::spawn_blocking(move || read_chunk(copy)).await.map_err(io::Error::other)?
    });
    let headers = download_headers(&app, "db", "application/vnd.sqlite3");
    Ok((headers, [(CONTENT_LENGTH, bytes)], Body::from_stream(chunks)).into_response())
}

fn describe_create_complete() -> Operation {
    Operation::new(TAG, "Create a complete backup")
        .description(
            "Returns a tar archive with the database, the keys, the configuration and the files that it names, for \
             `tidegate restore`. It needs a login with a password, and not a token.",
        )
        .parameter(Parameter::flag("withoutHistory", "Leaves out the history of values."))
        .parameter(Parameter::query("recipient", "A public key of age, to which the archive is encrypted."))
        .empty_response(200, "The archive.")
        .content("application/octet-stream", json!({}))
        .errors(&[422, 507])
}

async fn create_complete(State(app): GatewayExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    require_password(&app, &caller)?;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["withoutHistory", "recipient"])?;
    let has_history = !parse_flag(&query, "withoutHistory")?;
    // An empty value is an error too, so that a script with an unset variable gets no unencrypted keys.
    let recipient =
        query.iter().any(|(name, _)| name == "recipient").then(|| parameter(&query, "recipient").unwrap_or(""));
    let recipient = recipient.map(str::parse::<Recipient>).transpose();
    let recipient = recipient.map_err(|error| InvalidInput::new("recipient", error.to_string()))?;
    let own_app = app.clone();
    let contents = in_background(move || own_app.state::<Backups>().contents()).await;
    let scope = if has_history { BackupScope::Everything } else { BackupScope::WithoutHistory };
    let contents = contents.map_err(|error| ApiError::unprocessable(format!("{error:#}")))?.with_scope(scope);
    let copy = open_copy(&app, scope).await?;
    audit::action("create", "backup", "complete", || json!({"history": has_history, "encrypted": recipient.is_some()}));
    let headers =
        download_headers(&app, if recipient.is_some() { "tar.age" } else { "tar" }, "application/octet-stream");
    let (sender, chunks) = mpsc::channel(1);
    let written = in_background(move || {
        contents.write(&copy, recipient.as_ref(), &mut BufWriter::with_capacity(CHUNK_BYTES, ChunkSender(sender)))
    });
    // An error breaks the connection, so that the client cannot take the archive for complete.
    let body = stream::try_unfold((chunks, Box::pin(written)), |(mut chunks, written)| async move {
        match chunks.recv().await {
            Some(chunk) => Ok(Some((chunk, (chunks, written)))),
            None => written.await.map(|()| None),
        }
    });
    Ok((headers, Body::from_stream(body)).into_response())
}

/// Every backup has the keys of sites and the passwords of outputs, which outlast a token.
fn require_password(app: &Gateway, caller: &Caller) -> Result<(), ApiError> {
    let download = Power { effect: "a backup".to_owned(), right: Right::Password(String::new()) };
    gate::check_change(app, &caller.principal, &[], &[download])
}

/// The file is already unlinked, so closing it deletes it.
async fn open_copy(app: &Arc<Gateway>, scope: BackupScope) -> Result<File, BackupError> {
    let app = app.clone();
    // A task of its own, so that the copy is not deleted under SQLite when the client disconnects.
    let copy = tokio::spawn(async move {
        // The temporary directory may be in memory, which only a backup without history can fit into.
        let spare_dir = if scope == BackupScope::WithoutHistory { tempfile::tempdir().ok() } else { None };
        let copy = copy_database(&app, scope, spare_dir.as_ref().map(tempfile::TempDir::path)).await?;
        Ok(File::open(copy.path())?)
    });
    copy.await.map_err(io::Error::other)?
}

fn download_headers(app: &Gateway, extension: &str, media_type: &str) -> [(HeaderName, String); 3] {
    let now = timestamps::format_ms(app.clock.now_ms());
    let date = now.split('T').next().unwrap_or_default();
    [
        (CONTENT_DISPOSITION, format!("attachment; filename=\"tidegate-{date}.{extension}\"")),
        (CACHE_CONTROL, "no-store".to_owned()),
        (CONTENT_TYPE, media_type.to_owned()),
    ]
}

/// Hands what a thread writes to a response.
struct ChunkSender(mpsc::Sender<Bytes>);

impl Write for ChunkSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.0.blocking_send(Bytes::copy_from_slice(chunk)).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn read_chunk(mut file: File) -> io::Result<Option<(Bytes, File)>> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
    Ok((!chunk.is_empty()).then(|| (chunk.into(), file)))
}
