//! The handlers for discovery: what is announced, the entities of an input, and their approval.

use std::borrow::Cow;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use hyper::Uri;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json::InvalidInput;
use tidegate_core::error::ApiError;
use tidegate_feature::{GatewayExtractor, GatewayRoute};
use tidegate_input::{CatalogEntry, Discovery, DiscoveryCounts, DiscoveryFormat, EntryState, Input};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::open_enum::OpenEnum;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{PathParams, parameter};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::{INPUTS_PATH, ROLE, TAG, find_input, input_name};
use crate::support::pagination::{ListRequest, paginate};

/// The path of the overview of discovery.
pub const DISCOVERY_PATH: &str = "/tidegate/v1/discovery";

/// What devices announce, and which inputs read it.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DiscoveryOverview {
    /// The formats that are announced, but have no input.
    pub offers: Vec<DiscoveryOffer>,
    /// The inputs with `discovery`.
    #[serde(skip_deserializing)]
    inputs: Vec<DiscoveryInput>,
}

/// A format in which devices announce themselves.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct DiscoveryOffer {
    /// The value for an input's field `discovery`.
    pub format: OpenEnum<DiscoveryFormat>,
    /// The number of topics in this format, up to 100.
    topics: usize,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct DiscoveryInput {
    name: String,
    format: DiscoveryFormat,
    #[serde(flatten)]
    counts: DiscoveryCounts,
}

/// Whether an entity is in use.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum EntityState {
    /// It needs an administrator's approval.
    Waiting,
    /// Its announcement was not accepted.
    Refused,
    /// The decoder cannot use it.
    Unusable,
    /// It is in use.
    Active,
}

impl EntityState {
    /// In the order of the list: first what needs attention.
    pub const ALL: [Self; 4] = [Self::Waiting, Self::Refused, Self::Unusable, Self::Active];

    /// How the parameter `state` spells it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Refused => "refused",
            Self::Unusable => "unusable",
            Self::Active => "active",
        }
    }

    fn parse(name: &str) -> Result<Self, InvalidInput> {
        let state = Self::ALL.into_iter().find(|state| state.name() == name);
        state.ok_or_else(|| InvalidInput::new("state", "must be waiting, refused, unusable or active"))
    }

    /// Unusable entities are part of active entries.
    fn entry_state(self) -> EntryState {
        match self {
            Self::Waiting => EntryState::Waiting,
            Self::Refused => EntryState::Refused,
            Self::Unusable | Self::Active => EntryState::Active,
        }
    }
}

/// A value that a device has announced.
// It borrows its text, because every entity is rendered to count the pages.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "AnnouncedEntity")]
pub struct EntityJson<'a> {
    /// The key of its announcement, usually the topic.
    pub announcement: Cow<'a, str>,
    /// Whether it is in use. `reason` says why not.
    pub state: OpenEnum<EntityState>,
    /// The name of its value. An announcement without entities is listed as `(device)` or `(removal)`.
    pub name: Cow<'a, str>,
    /// The name that the device has given it for display.
    #[serde(skip_serializing_if = "Option::is_none")]
    label: Option<Cow<'a, str>>,
    /// The external id of its device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device: Option<Cow<'a, str>>,
    /// The user that announced it, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    publisher: Option<Cow<'a, str>>,
    /// The topics that it is read from.
    pub state_topics: Vec<Cow<'a, str>>,
    /// The topic on which it is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command_topic: Option<Cow<'a, str>>,
    /// Why it is not active, or cannot be set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The result of approving entities.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct InputApproval {
    /// The number of entities that were waiting.
    pub approved: usize,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(DISCOVERY_PATH).get(Access::ConfigReader(ROLE), overview, describe_overview),
        HttpRoute::new("/tidegate/v1/inputs/{name}/entities").parameter(input_name).get(
            Access::ConfigReader(ROLE),
            list_entities,
            describe_list_entities,
        ),
        HttpRoute::new("/tidegate/v1/inputs/{name}/approve").parameter(input_name).post(
            Access::AllRoles(&[ROLE, Role::TidegateMqttAdmin]),
            approve,
            describe_approve,
        ),
    ]
}

fn describe_overview() -> Operation {
    Operation::new(TAG, "List the inputs with discovery, and the announced formats that have none").response(
        200,
        "The result.",
        schema::<DiscoveryOverview>(),
    )
}

async fn overview(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let mut unread_formats = DiscoveryFormat::ALL.to_vec();
    let mut inputs = Vec::new();
    for input in app.inputs.list(Some(tenant)) {
        let Some(discovery) = &input.queue.discovery else { continue };
        unread_formats.retain(|format| *format != discovery.format);
        let name = input.queue.name.to_string();
        inputs.push(DiscoveryInput { name, format: discovery.format, counts: discovery.counts() });
    }
    let mut offers = Vec::new();
    for format in unread_formats {
        let topics = format.count_topics(&app, tenant).await;
        if topics > 0 {
            offers.push(DiscoveryOffer { format: format.into(), topics });
        }
    }
    Ok(ok(&DiscoveryOverview { offers, inputs }))
}

fn describe_list_entities() -> Operation {
    let state = Parameter::query("state", "Lists only the entities in this state.").schema(schema::<EntityState>());
    Operation::new(TAG, "List the entities that devices have announced to an input")
        .parameter(state)
        .page("The result.", "AnnouncedEntityPage", "entities", schema::<EntityJson<'static>>())
        .errors(&[404])
}

/// The entities are sorted by state and announcement.
async fn list_entities(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let input = find_input(&app, &caller, &name)?;
    let discovery = discovery_of(&input)?;
    let mut list = ListRequest::parse(&caller, &uri)?;
    let states = match parameter(&list.query, "state") {
        None => EntityState::ALL.to_vec(),
        Some(state) => vec![EntityState::parse(state)?],
    };
    let entries: Vec<_> = states.into_iter().map(|state| (state, discovery.entries(state.entry_state()))).collect();
    let entities = || {
        entries.iter().flat_map(|(state, entries)| entries.iter().flat_map(move |entry| render_entities(entry, *state)))
    };
    let active = input.active();
    let rendered = paginate(entities(), list.page).map(|mut entity| {
        if let (None, Some(topic)) = (&entity.reason, &entity.command_topic) {
            entity.reason = active.spec.check_announced_topic(&app, &input.queue.tenant, topic).err();
        }
        entity
    });
    list.url = format!("{}{INPUTS_PATH}/{name}/entities", caller.base_url);
    Ok(list.respond("entities", entities().count(), rendered))
}

fn describe_approve() -> Operation {
    Operation::new(TAG, "Approve all waiting entities of an input")
        .response(200, "The result.", schema::<InputApproval>())
        .errors(&[404, 422, 507])
}

/// The entities can have any topic, so this needs all MQTT rights.
async fn approve(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let input = find_input(&app, &caller, &name)?;
    discovery_of(&input)?;
    let approved = input.approve_announcements().await?;
    Ok(ok(&InputApproval { approved }))
}

fn discovery_of(input: &Input) -> Result<&Arc<Discovery>, ApiError> {
    let error = || ApiError::unprocessable("Only an input with the field `discovery` has entities.");
    input.queue.discovery.as_ref().ok_or_else(error)
}

fn render_entities(entry: &CatalogEntry, state: EntityState) -> Vec<EntityJson<'_>> {
    let announcement = &entry.announcement;
    let common = EntityJson {
        announcement: Cow::Borrowed(&announcement.key),
        state: state.into(),
        name: Cow::Borrowed(if announcement.device.is_some() { "(device)" } else { "(removal)" }),
        label: None,
        device: entry.external_id.as_deref().map(Cow::Borrowed),
        publisher: entry.publisher.as_ref().map(|publisher| publisher.user.as_str().into()),
        state_topics: announcement.reads.iter().map(|read| read.topic.as_str().into()).collect(),
        command_topic: None,
        reason: entry.reason.clone(),
    };
    let mut rendered = Vec::new();
    if state == EntityState::Unusable {
        for entity in &announcement.unusable {
            let name = Cow::Borrowed(&*entity.name);
            rendered.push(EntityJson { name, reason: Some(entity.reason.clone()), ..common.clone() });
        }
        return rendered;
    }
    for (index, (name, entity)) in entry.entities().enumerate() {
        let mut state_topics = Vec::new();
        // An entity without a state, such as a button, is listed with all availability topics.
        let availability = announcement.availability.iter();
        let availability = availability.filter(|own| entity.reads.is_empty() || own.values.contains(&index));
        for read in entity.reads.iter().chain(&announcement.reads).chain(availability.flat_map(|own| &own.reads)) {
            let topic = Cow::Borrowed(read.topic.as_str());
            if !state_topics.contains(&topic) {
                state_topics.push(topic);
            }
        }
        rendered.push(EntityJson {
            name: name.into(),
            label: entity.value.label.as_deref().map(Cow::Borrowed),
            state_topics,
            command_topic: entity.command.as_ref().map(|command| command.topic.as_str().into()),
            ..common.clone()
        });
    }
    // An announcement without entities is listed as a whole.
    rendered.resize(entry.listed_count(state.entry_state()), common);
    rendered
}
