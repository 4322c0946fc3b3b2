//! `/tidegate/v1/import/influx`: adds past points of InfluxDB series, and says beforehand what the store would keep.

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::Uri;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_api::devices::TAG;
use tidegate_base::config::FullStorePolicy;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_engine::audit;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_maintenance::retention::old_history::lasting_limit;
use tidegate_maintenance::retention::watermark::Watermark;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{BodyLimit, parameter, query, read_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tidegate_store::{DatabaseSize, kept_copy_bytes};

use crate::InfluxApp;
use crate::import::document::{FieldTypes, PointImport, PointImportResult};
use crate::import::{import_points, max_series, stored_types};

/// The path that takes past points.
pub const POINTS_PATH: &str = "/tidegate/v1/import/influx";
const MAX_REQUEST_BYTES: usize = 2 << 20;

/// What an import of points has to fit.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PointImportLimits {
    /// The size of a request.
    pub request_bytes: usize,
    /// The series of the tenant.
    pub series: usize,
    /// The age at which history expires.
    pub retention_days: u64,
    /// Older history is deleted when space runs low.
    pub guaranteed_days: u64,
    /// Only for an operator.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub space: Option<ImportSpace>,
    /// The type of each field in `db`, by measurement.
    pub field_types: FieldTypes,
}

/// By how much the store can grow.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct ImportSpace {
    /// Until it is full.
    pub free_bytes: u64,
    /// Whether it then deletes what has arrived first, instead of refusing new data.
    pub deletes_oldest: bool,
    /// Until history beyond `guaranteedDays` is deleted early.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lasting_bytes: Option<u64>,
}

pub(crate) fn route() -> GatewayRoute {
    HttpRoute::new(POINTS_PATH).get(Access::Role(Role::MeasurementRead), get, describe_get).post(
        Access::Role(Role::MeasurementAdmin),
        create,
        describe_create,
    )
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get the limits for importing InfluxDB points")
        .parameter(Parameter::query("db", "The database whose field types to list."))
        .response(200, "The limits.", schema::<PointImportLimits>())
        .errors(&[422])
}

async fn get(State(app): GatewayExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let principal = &caller.principal;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["db"])?;
    let retention = app.retention.get();
    let space = if principal.allows(Role::TidegateOperator) { Some(measure_space(&app).await?) } else { None };
    let database = parameter(&query, "db").unwrap_or_default();
    Ok(ok(&PointImportLimits {
        request_bytes: request_limit(&app).bytes,
        series: max_series(app.state::<InfluxApp>(), &principal.tenant),
        retention_days: retention.days,
        guaranteed_days: retention.guaranteed_days(),
        space,
        field_types: stored_types(app.state::<InfluxApp>(), &principal.tenant, database).await?,
    }))
}

async fn measure_space(app: &Gateway) -> Result<ImportSpace, ApiError> {
    let size = DatabaseSize::measure(&app.store).await?;
    let config = &app.config.store;
    let deletes_oldest = app.config.retention.when_full == FullStorePolicy::DeleteOldest;
    let watermark = if deletes_oldest { Watermark::High } else { Watermark::AlmostFull };
    let lasting_bytes = lasting_limit(size, kept_copy_bytes(&app.store), config).saturating_sub(size.used());
    Ok(ImportSpace {
        free_bytes: watermark.bytes(size, config).saturating_sub(size.used()),
        deletes_oldest,
        lasting_bytes: app.retention.get().yields_space().then_some(lasting_bytes),
    })
}

fn request_limit(app: &Gateway) -> BodyLimit {
    let limit = app.bulk_limit();
    if limit.bytes < MAX_REQUEST_BYTES { limit } else { MAX_REQUEST_BYTES.into() }
}

fn describe_create() -> Operation {
    Operation::new(TAG, "Import past points of InfluxDB series")
        .description(
            "Adds the values that are not stored yet. Rules, outputs and consumers do not see them. After an error, a \
             part may be stored. A new series needs `ROLE_INVENTORY_CREATE`, and `copyTo` needs \
             `ROLE_INVENTORY_ADMIN`. Also needs `ROLE_MEASUREMENT_READ`.",
        )
        .body(schema::<PointImport>())
        .response(200, "The numbers of new and refused values.", schema::<PointImportResult>())
        .errors(&[404, 409, 507])
}

async fn create(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let (parts, body) = request.into_parts();
    reject_unknown_parameters(&query(&parts.uri), &[])?;
    let body = read_body(&app, &parts.headers, body, request_limit(&app)).await?;
    audit::action("import", "history", "influx", || json!({"bytes": body.len()}));
    Ok(ok(&import_points(app.state::<InfluxApp>(), &caller, &body).await?))
}
