//! The handlers for discovery: what is announced, the entities of an input, and their approval.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use axum::routing;
use hyper::Uri;
use serde::Serialize;
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_core::error::ApiError;
use tidegate_core::paging::PageRequest;
use tidegate_input::{CatalogEntry, Discovery, DiscoveryFormat, EntryState, Input};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::{PathParams, parameter, query};
use tidegate_server::http::routes::route;

use super::{INPUTS_PATH, ROLE, find_input, find_readable_input};
use crate::AdminStateExtractor;
use crate::api::support::pagination::{page_response, paginate};
use crate::routes::AdminRoute;

pub const DISCOVERY_PATH: &str = "/tidegate/v1/discovery";
/// In the order of the list: first what needs attention.
pub const ENTITY_STATES: [&str; 4] = ["waiting", "refused", "unusable", "active"];

#[derive(Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct EntityJson<'a> {
    announcement: &'a str,
    state: &'a str,
    name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    label: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    device: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    publisher: Option<&'a str>,
    state_topics: Vec<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    command_topic: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        route(DISCOVERY_PATH, "GET", routing::get(overview)),
        route("/tidegate/v1/inputs/{name}/entities", "GET", routing::get(list_entities)),
        route("/tidegate/v1/inputs/{name}/approve", "POST", routing::post(approve)),
    ]
}

/// GET `/tidegate/v1/discovery`: the inputs with discovery, and the formats that are announced but have none.
pub(crate) async fn overview(State(app): AdminStateExtractor, caller: Caller) -> Result<Response, ApiError> {
    let tenant = &caller.require_read(ROLE)?.tenant;
    let mut unread_formats = DiscoveryFormat::ALL.to_vec();
    let mut inputs = Vec::new();
    for input in app.inputs.list(Some(tenant)) {
        let Some(discovery) = &input.queue.discovery else { continue };
        unread_formats.retain(|format| *format != discovery.format);
        let rendered = inputs.push_mut(json!(discovery.counts()));
        rendered["name"] = json!(*input.queue.name);
        rendered["format"] = json!(discovery.format);
    }
    let mut offers = Vec::new();
    for format in unread_formats {
        let topics = format.count_topics(&app.broker, tenant).await;
        if topics > 0 {
            offers.push(json!({"format": format, "topics": topics}));
        }
    }
    Ok(ok(&json!({"offers": offers, "inputs": inputs})))
}

/// GET `/{name}/entities`: lists a page of entities, sorted by state and announcement.
pub(crate) async fn list_entities(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let input = find_readable_input(&app, &caller, &name)?;
    let discovery = discovery_of(&input)?;
    let query = query(&uri);
    let page = PageRequest::parse(&query)?;
    let states = match parameter(&query, "state") {
        None => ENTITY_STATES.to_vec(),
        Some(state) if ENTITY_STATES.contains(&state) => vec![state],
        Some(_) => return Err(InvalidInput::new("state", "must be waiting, refused, unusable or active").into()),
    };
    let entries: Vec<_> = states.into_iter().map(|state| (state, discovery.entries(entry_state(state)))).collect();
    let entities = || {
        entries.iter().flat_map(|(state, entries)| entries.iter().flat_map(move |entry| render_entities(entry, state)))
    };
    let active = input.active();
    let rendered = paginate(entities(), page).map(|mut entity| {
        if let (None, Some(topic)) = (&entity.reason, entity.command_topic) {
            entity.reason = active.spec.check_announced_topic(&app, &input.queue.tenant, topic).err();
        }
        json!(entity)
    });
    let url = format!("{}{INPUTS_PATH}/{name}/entities", caller.base_url);
    Ok(page_response(&url, &query, "entities", page, entities().count(), rendered))
}

/// POST `/{name}/approve`: approves all waiting entities. They can have any topic, so this needs all MQTT rights.
pub(crate) async fn approve(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    caller.require(Role::TidegateMqttAdmin)?;
    let input = find_input(&app, &caller, &name)?;
    discovery_of(&input)?;
    let approved = input.approve_announcements().await?;
    Ok(ok(&json!({"approved": approved})))
}

fn discovery_of(input: &Input) -> Result<&Arc<Discovery>, ApiError> {
    let error = || ApiError::unprocessable("Only an input with the field `discovery` has entities.");
    input.queue.discovery.as_ref().ok_or_else(error)
}

/// Unusable entities are part of active entries.
fn entry_state(entity_state: &str) -> EntryState {
    match entity_state {
        "waiting" => EntryState::Waiting,
        "refused" => EntryState::Refused,
        _ => EntryState::Active,
    }
}

fn render_entities<'a>(entry: &'a CatalogEntry, state: &'a str) -> Vec<EntityJson<'a>> {
    let announcement = &entry.announcement;
    let common = EntityJson {
        announcement: &announcement.key,
        state,
        name: if announcement.device.is_some() { "(device)" } else { "(removal)" },
        device: entry.external_id.as_deref(),
        publisher: entry.publisher.as_ref().map(|publisher| publisher.user.as_str()),
        state_topics: announcement.reads.iter().map(|read| read.topic.as_str()).collect(),
        reason: entry.reason.clone(),
        ..EntityJson::default()
    };
    let mut rendered = Vec::new();
    if state == "unusable" {
        for entity in &announcement.unusable {
            rendered.push(EntityJson { name: &entity.name, reason: Some(entity.reason.clone()), ..common.clone() });
        }
        return rendered;
    }
    for (name, entity) in entry.entities() {
        rendered.push(EntityJson {
            name,
            label: entity.value.label.as_deref(),
            state_topics: entity.reads.iter().chain(&announcement.reads).map(|read| read.topic.as_str()).collect(),
            command_topic: entity.command.as_ref().map(|command| command.topic.as_str()),
            ..common.clone()
        });
    }
    // An announcement without entities is listed as a whole.
    rendered.resize(entry.listed_count(entry_state(state)), common);
    rendered
}
