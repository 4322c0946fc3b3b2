//! The parameters and responses of both write routes.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use hyper::StatusCode;
use hyper::http::request::Parts;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::compressed_body::read_text;
use tidegate_server::http::request::{parameter, query};

use super::batch::{WriteTarget, write_lines};
use super::refusals::RefusedLines;
use crate::catalog::Catalog;
use crate::error::{InfluxError, excerpt};
use crate::line_protocol::Precision;
use crate::state::InfluxApp;

#[derive(Clone, Copy)]
enum ApiVersion {
    V1,
    V2,
}

pub(crate) async fn write_v1(
    State(app): State<Arc<InfluxApp>>,
    caller: Caller,
    request: Request,
) -> Result<StatusCode, InfluxError> {
    write(&app, &caller, ApiVersion::V1, request).await
}

pub(crate) async fn write_v2(
    State(app): State<Arc<InfluxApp>>,
    caller: Caller,
    request: Request,
) -> Result<StatusCode, Response> {
    write(&app, &caller, ApiVersion::V2, request).await.map_err(InfluxError::into_v2_response)
}

async fn write(
    app: &InfluxApp,
    caller: &Caller,
    version: ApiVersion,
    request: Request,
) -> Result<StatusCode, InfluxError> {
    let (parts, body) = request.into_parts();
    let (error, count) = match write_as(app, caller, version, parts, body).await {
        Ok(RefusedLines { first: None, .. }) => return Ok(StatusCode::NO_CONTENT),
        Ok(RefusedLines { first: Some((line, reason)), count }) => {
            (InfluxError::bad_request(format!("partial write: {reason} (line {line}) dropped={count}")), count)
        }
        Err(error) if error.status.is_server_error() => return Err(error),
        Err(error) => (error, 1),
    };
    error.to_refusal(&caller.principal.tenant, &caller.principal.user).record(count as u64);
    Err(error)
}

async fn write_as(
    app: &InfluxApp,
    caller: &Caller,
    version: ApiVersion,
    mut parts: Parts,
    body: Body,
) -> Result<RefusedLines, InfluxError> {
    let tenant = &caller.principal.tenant;
    // A client that is still sending would get a reset connection instead of an error about its parameters.
    let (text, _reservation) = read_text(&app.core, &mut parts.headers, body, app.core.bulk_limit()).await?;
    let query = query(&parts.uri);
    let precision =
        Precision::parse(parameter(&query, "precision").unwrap_or("ns")).map_err(InfluxError::bad_request)?;
    let catalog = app.catalogs.get(tenant).await?;
    let required = |name, message| parameter(&query, name).ok_or_else(|| InfluxError::bad_request(message));
    let (database, policy) = match version {
        ApiVersion::V1 => (required("db", "database is required")?, parameter(&query, "rp").unwrap_or_default()),
        ApiVersion::V2 => {
            let bucket = required("bucket", "bucket is required")?;
            bucket.rsplit_once('/').filter(|_| !catalog.databases.contains_key(bucket)).unwrap_or((bucket, ""))
        }
    };
    check_database(&catalog, database, policy)?;
    Ok(write_lines(app, caller, WriteTarget { database, precision }, &text).await?)
}

fn check_database(catalog: &Catalog, database: &str, policy: &str) -> Result<(), InfluxError> {
    let Some(names) = catalog.policy_names(database) else {
        let message = format!("database not found: \"{}\"; send CREATE DATABASE to /query first", excerpt(database));
        return Err(InfluxError::new(StatusCode::NOT_FOUND, message));
    };
    names.check(database, policy).map_err(InfluxError::bad_request)
}
