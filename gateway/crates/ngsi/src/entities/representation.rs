//! Response options for entities: format, projection, language and media type.

use std::sync::Arc;

use axum::response::Response;
use hyper::HeaderMap;
use hyper::header::LINK;
use tidegate_base::json::InvalidInput;

use super::StoredEntity;
use super::query_body::QueryBody;
use super::query_conditions::expand_attrs;
use super::query_parameters::QueryParameters;
use crate::context::JsonLdContext;
use crate::entity_model::Entity;
use crate::entity_model::geojson::to_feature;
use crate::entity_model::parse::NONE;
use crate::entity_model::render::{EntityFormat, EntityRenderer, Projection};
use crate::error::{Error, ErrorKind};
use crate::names::{expand_name, is_uri};
use crate::request::{negotiate_media_type, ok_response};
use crate::subscriptions::endpoint::MediaType;
use crate::subscriptions::notifier::{context_link, with_context};

pub(super) struct Representation {
    context: Arc<JsonLdContext>,
    accept: MediaType,
    /// Whether the context goes into the body rather than into a `Link` header.
    embeds_context: bool,
    format: EntityFormat,
    with_system_times: bool,
    pub(super) projection: Projection,
    datasets: Vec<Box<str>>,
    language: Option<Box<str>>,
    /// The compacted name of the attribute that becomes the geometry of a GeoJSON feature.
    geometry_property: String,
}

impl Representation {
    pub(super) const PARAMETERS: &'static [&'static str] =
        &["attrs", "pick", "omit", "options", "format", "lang", "datasetId", "geometryProperty", "sysAttrs"];

    /// # Errors
    /// If a parameter, body field or header is invalid.
    pub(super) fn from_request(
        parameters: &QueryParameters<'_>,
        body: Option<&QueryBody>,
        headers: &HeaderMap,
        context: Arc<JsonLdContext>,
    ) -> Result<Self, Error> {
        let accept = negotiate_media_type(headers, true)?;
        let list = |name: &str| from_url_or_body(name, parameters.list(name), body.map(|body| body.list(name)));
        let projected_names = |name: &str| {
            let names = list(name)?.map(|list| list.into_iter().flat_map(|names| names.split('|')));
            names.map(|names| Projection::expand_names(names, &context, name)).transpose()
        };
        let projection =
            match (expand_attrs(list("attrs")?, &context)?, projected_names("pick")?, projected_names("omit")?) {
                (Some(attributes), None, None) => Projection::Attributes(attributes),
                (None, Some(pick), None) => Projection::Pick(pick),
                (None, None, Some(omit)) => Projection::Omit(omit),
                (None, None, None) => Projection::All,
                _ => return Err(Error::bad_request("attrs, pick and omit cannot be combined")),
            };
        let datasets = list("datasetId")?.unwrap_or_default();
        if let Some(dataset) = datasets.iter().find(|dataset| **dataset != NONE && !is_uri(dataset)) {
            return Err(Error::bad_request(format!("datasetId: '{dataset}' must be a URI, or {NONE}")));
        }
        let geometry_property = parameters.get("geometryProperty");
        if geometry_property.is_some() && accept != MediaType::GeoJson {
            return Err(Error::bad_request("geometryProperty: needs the header Accept: application/geo+json"));
        }
        let geometry_property = expand_name(&context, geometry_property.unwrap_or("location"), "geometryProperty")?;
        parameters.check_options(&[&EntityFormat::NAMES[..], &["sysAttrs"]].concat())?;
        Ok(Self {
            accept,
            embeds_context: accept == MediaType::JsonLd || accept == MediaType::GeoJson && !prefers_plain_json(headers),
            format: requested_format(parameters)?,
            with_system_times: parameters.has_option("sysAttrs") || parameters.flag("sysAttrs")?,
            projection,
            datasets: datasets.into_iter().map(Box::from).collect(),
            language: from_url_or_body("lang", parameters.get("lang"), body.map(|body| body.text("lang")))?
                .map(Box::from),
            geometry_property: context.compact(&geometry_property).into_owned(),
            context,
        })
    }

    pub(super) fn entity_response(&self, entity: &Entity) -> Response {
        self.build_response(self.with_context(self.render(entity)))
    }

    pub(super) fn list_response(&self, entities: &[StoredEntity]) -> Response {
        let entities = entities.iter().map(|stored| self.render(&stored.entity));
        self.build_response(if self.accept == MediaType::GeoJson {
            let features = entities.collect::<Vec<_>>().join(",");
            self.with_context(format!("{{\"type\":\"FeatureCollection\",\"features\":[{features}]}}"))
        } else {
            format!("[{}]", entities.map(|entity| self.with_context(entity)).collect::<Vec<_>>().join(","))
        })
    }

    fn render(&self, entity: &Entity) -> String {
        let renderer = EntityRenderer {
            context: &self.context,
            format: self.format,
            with_system_times: self.with_system_times,
            projection: &self.projection,
            datasets: &self.datasets,
            language: self.language.as_deref(),
            related: None,
        };
        let entity = renderer.entity(entity).finish();
        if self.accept == MediaType::GeoJson { to_feature(&entity, &self.geometry_property) } else { entity }
    }

    fn with_context(&self, object: String) -> String {
        if self.embeds_context { with_context(&object, self.context.reference()) } else { object }
    }

    fn build_response(&self, body: String) -> Response {
        let mut response = ok_response(self.accept, &self.context, body);
        if self.accept == MediaType::GeoJson && !self.embeds_context {
            response.headers_mut().extend(context_link(self.context.reference()).parse().ok().map(|link| (LINK, link)));
        }
        response
    }
}

/// Returns the format given by the parameter `format`, or else by `options`.
///
/// # Errors
/// If `format` has an unknown value.
pub(super) fn requested_format(parameters: &QueryParameters<'_>) -> Result<EntityFormat, Error> {
    let Some(name) = parameters.get("format") else {
        return Ok(parameters
            .list("options")
            .into_iter()
            .flatten()
            .rev()
            .find_map(EntityFormat::from_name)
            .unwrap_or_default());
    };
    EntityFormat::from_name(name).ok_or_else(|| {
        Error::new(
            ErrorKind::InvalidRequest,
            format!("format: '{name}' is not one of {}", EntityFormat::NAMES.join(", ")),
        )
    })
}

/// Returns an option that may be given in the URL or in the body. If it is in both, the values must be equal.
fn from_url_or_body<T: PartialEq>(
    name: &str,
    in_url: Option<T>,
    in_body: Option<Result<Option<T>, InvalidInput>>,
) -> Result<Option<T>, InvalidInput> {
    match (in_url, in_body.transpose()?.flatten()) {
        (Some(in_url), Some(in_body)) if in_url != in_body => {
            Err(InvalidInput::new(name, "differs between the URL and the body; leave one out"))
        }
        (in_url, in_body) => Ok(in_url.or(in_body)),
    }
}

fn prefers_plain_json(headers: &HeaderMap) -> bool {
    let values = headers.get_all("prefer").into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split([',', ';'])).any(|preference| preference.trim() == "body=json")
}
