//! `/platform` and the other resources that clients request first (Cumulocity OpenAPI, "Platform API"): API links, the
//! current tenant and login options. Only implemented APIs are linked, so `audit` is missing.

use axum::extract::State;
use axum::response::Response;
use hyper::{HeaderMap, Uri};
use serde_json::{Map, Value, json};
use tidegate_core::AppState;
use tidegate_core::error::ApiError;
use tidegate_core::response::read_response;
use tidegate_server::http::caller::{BaseUrl, Caller};

/// The root resource of one API: its path, its collection and its named queries.
struct ApiResource {
    /// The field name in `/platform`.
    name: &'static str,
    media_name: &'static str,
    path: &'static str,
    /// The collection under `path`, and the field that holds its elements.
    collection: Option<(&'static str, &'static str)>,
    /// The name of each link and its path relative to `path`.
    links: &'static [(&'static str, &'static str)],
}

const RESOURCES: [ApiResource; 8] = [
    ApiResource {
        name: "inventory",
        media_name: "inventoryapi",
        path: "/inventory",
        collection: Some(("managedObjects", "references")),
        links: &[
            ("managedObjectsForType", "/managedObjects?type={type}"),
            ("managedObjectsForFragmentType", "/managedObjects?fragmentType={fragmentType}"),
            ("managedObjectsForListOfIds", "/managedObjects?ids={ids}"),
            ("managedObjectsForText", "/managedObjects?text={text}"),
        ],
    },
    ApiResource {
        name: "identity",
        media_name: "identityapi",
        path: "/identity",
        collection: None,
        links: &[
            ("externalId", "/externalIds/{type}/{externalId}"),
            ("externalIdsOfGlobalId", "/globalIds/{globalId}/externalIds"),
        ],
    },
    ApiResource {
        name: "measurement",
        media_name: "measurementapi",
        path: "/measurement",
        collection: Some(("measurements", "measurements")),
        links: &[
            ("measurementsForType", "/measurements?type={type}"),
            ("measurementsForSource", "/measurements?source={source}"),
            ("measurementsForSourceAndType", "/measurements?source={source}&type={type}"),
            ("measurementsForDate", "/measurements?dateFrom={dateFrom}&dateTo={dateTo}"),
            ("measurementsForSourceAndDate", "/measurements?source={source}&dateFrom={dateFrom}&dateTo={dateTo}"),
        ],
    },
    ApiResource {
        name: "event",
        media_name: "eventapi",
        path: "/event",
        collection: Some(("events", "events")),
        links: &[
            ("eventsForType", "/events?type={type}"),
            ("eventsForSource", "/events?source={source}"),
            ("eventsForSourceAndType", "/events?source={source}&type={type}"),
            ("eventsForTime", "/events?dateFrom={dateFrom}&dateTo={dateTo}"),
            ("eventsForSourceAndTime", "/events?source={source}&dateFrom={dateFrom}&dateTo={dateTo}"),
        ],
    },
    ApiResource {
        name: "alarm",
        media_name: "alarmapi",
        path: "/alarm",
        collection: Some(("alarms", "alarms")),
        links: &[
            ("alarmsForStatus", "/alarms?status={status}"),
            ("alarmsForSource", "/alarms?source={source}"),
            ("alarmsForSourceAndStatus", "/alarms?source={source}&status={status}"),
            ("alarmsForTime", "/alarms?dateFrom={dateFrom}&dateTo={dateTo}"),
            ("alarmsForStatusAndTime", "/alarms?status={status}&dateFrom={dateFrom}&dateTo={dateTo}"),
            ("alarmsForSourceAndTime", "/alarms?source={source}&dateFrom={dateFrom}&dateTo={dateTo}"),
            (
                "alarmsForSourceAndStatusAndTime",
                "/alarms?source={source}&status={status}&dateFrom={dateFrom}&dateTo={dateTo}",
            ),
        ],
    },
    ApiResource {
        name: "deviceControl",
        media_name: "devicecontrolapi",
        path: "/devicecontrol",
        collection: Some(("operations", "operations")),
        links: &[
            ("operationsByStatus", "/operations?status={status}"),
            ("operationsByAgentId", "/operations?agentId={agentId}"),
            ("operationsByAgentIdAndStatus", "/operations?agentId={agentId}&status={status}"),
            ("operationsByDeviceId", "/operations?deviceId={deviceId}"),
            ("operationsByDeviceIdAndStatus", "/operations?deviceId={deviceId}&status={status}"),
        ],
    },
    ApiResource {
        name: "tenant",
        media_name: "tenantapi",
        path: "/tenant",
        collection: None,
        links: &[("currentTenant", "/currentTenant"), ("loginOptions", "/loginOptions")],
    },
    ApiResource {
        name: "user",
        media_name: "userapi",
        path: "/user",
        collection: None,
        links: &[
            ("currentUser", "/currentUser"),
            ("users", "/{realm}/users"),
            ("userByName", "/{realm}/userByName/{userName}"),
            ("roles", "/roles"),
        ],
    },
];

impl ApiResource {
    fn render(&self, base_url: &str) -> Value {
        let self_url = format!("{base_url}{}", self.path);
        let links = self.links.iter().map(|(name, rest)| ((*name).to_owned(), format!("{self_url}{rest}").into()));
        let mut resource: Map<_, _> = links.collect();
        if let Some((collection, elements_field)) = self.collection {
            // Cumulocity returns no elements here. One client requires an array for `references`.
            let empty = if elements_field == "references" { json!([]) } else { Value::Null };
            resource.insert(
                collection.to_owned(),
                json!({"self": format!("{self_url}/{collection}"), elements_field: empty}),
            );
        }
        resource.insert("self".to_owned(), self_url.into());
        resource.into()
    }
}

/// GET `/platform`.
pub(crate) async fn platform(caller: Caller, headers: HeaderMap) -> Response {
    let base_url = &caller.base_url;
    let mut platform: Map<_, _> =
        RESOURCES.iter().map(|resource| (resource.name.to_owned(), resource.render(base_url))).collect();
    platform.insert("self".to_owned(), format!("{base_url}/platform").into());
    read_response(&headers, "platformapi", Value::from(platform).to_string().into_bytes())
}

/// GET the root resource of one API, such as `/alarm`.
pub(crate) async fn resource(caller: Caller, uri: Uri, headers: HeaderMap) -> Result<Response, ApiError> {
    let resource = RESOURCES.iter().find(|resource| resource.path == uri.path());
    let resource = resource.ok_or_else(|| ApiError::not_found("general", "There is nothing at this path."))?;
    Ok(read_response(&headers, resource.media_name, resource.render(&caller.base_url).to_string().into_bytes()))
}

/// The paths that [`resource`] serves.
pub(crate) fn resource_paths() -> impl Iterator<Item = &'static str> {
    RESOURCES.iter().map(|resource| resource.path)
}

/// GET `/tenant/currentTenant`.
pub(crate) async fn tenant(caller: Caller, headers: HeaderMap) -> Response {
    let base_url = &caller.base_url;
    let domain = base_url.split_once("://").map_or("", |(_, rest)| rest).split(['/', ':']).next();
    let body = json!({
        "name": caller.principal.tenant.as_str(),
        "domainName": domain,
        "allowCreateTenants": false,
        "customProperties": {},
        "applications": {"references": []},
        "self": format!("{base_url}/tenant/currentTenant"),
    });
    read_response(&headers, "currenttenant", body.to_string().into_bytes())
}

/// GET `/tenant/loginOptions`, without authentication. Basic is the only login method. Devices get tokens over MQTT.
pub(crate) async fn login_options(State(_): AppState, BaseUrl(base_url): BaseUrl, headers: HeaderMap) -> Response {
    let self_url = format!("{base_url}/tenant/loginOptions");
    let option = json!({
        "self": format!("{self_url}/BASIC"),
        "type": "BASIC",
        "userManagementSource": "INTERNAL",
        "visibleOnLoginPage": true,
    });
    let body = json!({"self": self_url, "loginOptions": [option]});
    read_response(&headers, "loginoptioncollection", body.to_string().into_bytes())
}
