//! `/tidegate/v1/sites`: enrols, lists and revokes the sites of a central gateway.

use std::collections::HashMap;

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use hyper::StatusCode;
use hyper::header::CACHE_CONTROL;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_api::support::request_body::read_object;
use tidegate_base::config::ListenAddr;
use tidegate_base::spec;
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::device_data::table_mapping::id_list;
use tidegate_core::error::ApiError;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{created_at, ok};
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::PathParams;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use crate::rollouts::Rollouts;
use crate::sites::{SiteLimitsPatch, SiteStatus, Sites};

/// The path of the list of sites.
pub const SITES_PATH: &str = "/tidegate/v1/sites";
const TAG: &str = "Operation of the gateway";

/// A site to enrol.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSite {
    /// Up to 48 ASCII letters, digits and `. _ -`. It cannot be changed.
    pub name: String,
    /// What it may use.
    #[serde(default)]
    pub limits: SiteLimitsPatch,
}

/// What a site needs to connect.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SiteEnrolment {
    /// The `user` of the site's output.
    pub name: String,
    /// Its `password`. It appears in this response only.
    pub key: String,
    /// Its `uri`: `http.public_url`, else the first name in the local CA's certificate, else the URL of this request.
    pub central: String,
    /// Its `tls.ca`, if this gateway has a local CA.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// The names and addresses that this CA is valid for.
    pub ca_hosts: Vec<String>,
}

/// All sites.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SiteList {
    /// Sorted by name.
    pub sites: Vec<SiteStatus>,
}

/// One site with its alarms and devices.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SiteDetails {
    /// What the list has too.
    #[serde(flatten)]
    pub status: SiteStatus,
    /// Up to 100 open alarms of its devices, the most urgent first. Needs `ROLE_ALARM_READ`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alarms: Option<Vec<SiteAlarm>>,
    /// The object ids of its devices, for the parameter `ids` of `/tidegate/v1/devices`.
    #[serde(default)]
    pub object_ids: Vec<String>,
}

/// An open alarm.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct SiteAlarm {
    /// Its id on this gateway.
    pub id: String,
    /// The object id of its device.
    pub object_id: String,
    /// The name of its device.
    pub device: Option<String>,
    /// `CRITICAL`, `MAJOR`, `MINOR` or `WARNING`.
    pub severity: String,
    /// `ACTIVE` or `ACKNOWLEDGED`.
    pub status: String,
    /// What is wrong.
    pub text: String,
    /// The time of its first occurrence.
    #[schemars(extend("format" = "date-time"))]
    pub since: String,
}

const MAX_LISTED_ALARMS: u32 = 100;
const READERS: Access = Access::AnyRole(&[Role::TidegateMetricsRead, Role::TidegateOperator]);

pub(crate) fn routes() -> Vec<GatewayRoute> {
    let of_site = |rest: &str| {
        HttpRoute::new(format!("{SITES_PATH}/{{name}}{rest}")).parameter(|| Parameter::path("name", "The site's name."))
    };
    vec![
        HttpRoute::new(SITES_PATH).get(READERS, list, describe_list).post(
            Access::Role(Role::TidegateOperator),
            enrol,
            describe_enrol,
        ),
        of_site("").get(READERS, get, describe_get).delete(
            Access::Role(Role::TidegateOperator),
            remove,
            describe_remove,
        ),
        of_site("/limits").put(Access::Role(Role::TidegateOperator), set_limits, describe_set_limits),
        of_site("/key").post(Access::Role(Role::TidegateOperator), replace_key, describe_replace_key).delete(
            Access::Role(Role::TidegateOperator),
            revoke,
            describe_revoke,
        ),
    ]
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List the sites").response(200, "The sites.", schema::<SiteList>())
}

async fn list(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    let sql = "SELECT site.name, count(*) FROM alarm INDEXED BY alarm_open_type
               CROSS JOIN site_device ON device = source CROSS JOIN site ON site.id = site_device.site
               WHERE status <> 'CLEARED' GROUP BY site.name";
    let counts: Vec<(String, u32)> = sqlx::query_as(sql).fetch_all(&app.store).await?;
    let counts: HashMap<_, _> = counts.into_iter().collect();
    let mut sites = app.state::<Sites>().statuses();
    for site in &mut sites {
        site.open_alarms = counts.get(&site.name).copied().unwrap_or(0);
        complete(&app, &caller, site);
        if let Some(report) = &mut site.report {
            report.details.clear();
        }
    }
    Ok(ok(&SiteList { sites }))
}

/// Adds the site's revision, and removes what can quote payloads and logins unless the caller is an operator.
fn complete(app: &Gateway, caller: &Caller, site: &mut SiteStatus) {
    if let Some(report) = site.report.as_mut().filter(|_| !caller.principal.allows(Role::TidegateOperator)) {
        for details in &mut report.details {
            details.cause = None;
        }
        if let Some(attempt) = report.revisions.as_mut().and_then(|revisions| revisions.attempt.as_mut()) {
            attempt.reasons.truncate(1);
        }
    }
    site.revision = app.state::<Rollouts>().progress(site);
}

fn describe_get() -> Operation {
    let operation = Operation::new(TAG, "Get a site");
    operation.response(200, "The site.", schema::<SiteDetails>()).errors(&[404])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let site = app.state::<Sites>().require(&name)?;
    let mut status = app.state::<Sites>().status(&site);
    complete(&app, &caller, &mut status);
    let sql =
        "SELECT alarm.id, source, severity, status, ifnull(('{' || CAST(alarm.body AS TEXT) || '}') ->> 'text', ''),
                      first, count(*) OVER ()
               FROM json_each(?) CROSS JOIN alarm INDEXED BY alarm_open_type ON source = value
               WHERE status <> 'CLEARED' ORDER BY status = 'ACTIVE' DESC, severity, time DESC LIMIT ?";
    let devices = app.state::<Sites>().devices_of(&site);
    let query = sqlx::query_as(sql).bind(id_list(&devices)).bind(MAX_LISTED_ALARMS);
    let rows: Vec<(u64, u64, String, String, String, i64, u32)> = query.fetch_all(&app.store).await?;
    status.open_alarms = rows.first().map_or(0, |row| row.6);
    let to_alarm = |(id, device, severity, status, text, first_ms, _): (u64, u64, _, _, _, _, _)| SiteAlarm {
        id: id.to_string(),
        object_id: device.to_string(),
        device: app.inventory.name(device).map(|name| name.to_string()),
        severity,
        status,
        text,
        since: format_ms(first_ms),
    };
    let alarms = caller.principal.allows(Role::AlarmRead).then(|| rows.into_iter().map(to_alarm).collect());
    Ok(ok(&SiteDetails { status, alarms, object_ids: devices.iter().map(u64::to_string).collect() }))
}

fn describe_enrol() -> Operation {
    Operation::new(TAG, "Enrol a site")
        .description("Creates a key that works only on `/tidegate/v1/link`. A request with a token gets 403.")
        .body(schema::<NewSite>())
        .response(201, "The site is enrolled.", schema::<SiteEnrolment>())
        .location_header()
        .errors(&[409, 507])
}

async fn enrol(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    caller.principal.require_password_login()?;
    let NewSite { name, limits } = spec::parse(&read_object(&app, request, &[]).await?)?;
    let key = app.state::<Sites>().enrol(&name, limits).await?;
    Ok(enrolment(&app, &caller, name, key))
}

fn describe_replace_key() -> Operation {
    Operation::new(TAG, "Give a site a new key")
        .description("The old key stops working. The site keeps its devices. A request with a token gets 403.")
        .response(201, "The site has a new key.", schema::<SiteEnrolment>())
        .location_header()
        .errors(&[404])
}

async fn replace_key(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    caller.principal.require_password_login()?;
    let key = app.state::<Sites>().replace_key(&name).await?;
    Ok(enrolment(&app, &caller, name, key))
}

fn enrolment(app: &Gateway, caller: &Caller, name: String, key: String) -> Response {
    let location = format!("{}{SITES_PATH}/{name}", caller.base_url);
    let ca = app.listeners.local_ca.as_ref().and_then(|local_ca| local_ca.current());
    let ca_hosts = ca.as_ref().map(|ca| ca.hosts.clone()).unwrap_or_default();
    let central = match (&app.config.http.public_url, ca_hosts.first(), app.config.http.https_addr) {
        (None, Some(host), ListenAddr::At(addr)) if host.contains(':') => format!("https://[{host}]:{}", addr.port()),
        (None, Some(host), ListenAddr::At(addr)) => format!("https://{host}:{}", addr.port()),
        _ => caller.base_url.clone(),
    };
    let body = SiteEnrolment { name, key, central, ca: ca.map(|ca| ca.pem.clone()), ca_hosts };
    ([(CACHE_CONTROL, "no-store")], created_at(&location, &body)).into_response()
}

fn describe_set_limits() -> Operation {
    let operation = Operation::new(TAG, "Change a site's limits").body(schema::<SiteLimitsPatch>());
    operation.response(200, "The site.", schema::<SiteDetails>()).errors(&[404])
}

async fn set_limits(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let patch = spec::parse(&read_object(&app, request, &[]).await?)?;
    app.state::<Sites>().set_limits(&name, patch).await?;
    get(State(app), caller, PathParams(name)).await
}

fn describe_revoke() -> Operation {
    Operation::new(TAG, "Revoke a site's key")
        .description("Takes effect at once. The site's devices go offline, and keep their history.")
        .empty_response(204, "The key is revoked.")
        .errors(&[404])
}

async fn revoke(State(app): GatewayExtractor, PathParams(name): PathParams<String>) -> Result<StatusCode, ApiError> {
    app.state::<Sites>().revoke(&name).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn describe_remove() -> Operation {
    Operation::new(TAG, "Remove a site")
        .description("Its devices and their history stay, as the central gateway's own.")
        .empty_response(204, "The site is removed.")
        .errors(&[404])
}

async fn remove(State(app): GatewayExtractor, PathParams(name): PathParams<String>) -> Result<StatusCode, ApiError> {
    app.state::<Sites>().remove(&name).await?;
    Ok(StatusCode::NO_CONTENT)
}
