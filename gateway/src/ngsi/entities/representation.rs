//! Response options for entities: format, projection, language and media type.

use std::sync::Arc;

use axum::response::Response;
use hyper::HeaderMap;
use hyper::header::LINK;

use super::Stored;
use super::parameters::Parameters;
use super::query_body::QueryBody;
use super::selection::attributes;
use crate::base::json::InvalidInput;
use crate::ngsi::context::Context;
use crate::ngsi::entity::Entity;
use crate::ngsi::entity::geojson::feature;
use crate::ngsi::entity::reading::NONE;
use crate::ngsi::entity::rendering::{Format, Members, View};
use crate::ngsi::error::{Error, Kind};
use crate::ngsi::names::{expanded, is_uri};
use crate::ngsi::request::{accepted, found};
use crate::ngsi::subscriptions::endpoint::Accept;
use crate::ngsi::subscriptions::notifier::{link, with_context};

pub(super) struct Representation {
    context: Arc<Context>,
    accept: Accept,
    /// Whether the context goes into the body rather than into a `Link` header.
    embeds_context: bool,
    format: Format,
    system: bool,
    pub(super) members: Members,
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
    pub(super) fn of(
        parameters: &Parameters<'_>,
        body: Option<&QueryBody>,
        headers: &HeaderMap,
        context: Arc<Context>,
    ) -> Result<Self, Error> {
        let accept = accepted(headers, true)?;
        let list = |name: &str| from_url_or_body(name, parameters.list(name), body.map(|body| body.list(name)));
        let projection = |name: &str| {
            let names = list(name)?.map(|list| list.into_iter().flat_map(|names| names.split('|')));
            names.map(|names| Members::names(names, &context, name)).transpose()
        };
        let members = match (attributes(list("attrs")?, &context)?, projection("pick")?, projection("omit")?) {
            (Some(attributes), None, None) => Members::Attributes(attributes),
            (None, Some(pick), None) => Members::Pick(pick),
            (None, None, Some(omit)) => Members::Omit(omit),
            (None, None, None) => Members::All,
            _ => return Err(Error::bad("attrs, pick and omit cannot be combined")),
        };
        let datasets = list("datasetId")?.unwrap_or_default();
        if let Some(dataset) = datasets.iter().find(|dataset| **dataset != NONE && !is_uri(dataset)) {
            return Err(Error::bad(format!("datasetId: '{dataset}' must be a URI, or {NONE}")));
        }
        let geometry_property = parameters.get("geometryProperty");
        if geometry_property.is_some() && accept != Accept::GeoJson {
            return Err(Error::bad("geometryProperty: needs the header Accept: application/geo+json"));
        }
        let geometry_property = expanded(&context, geometry_property.unwrap_or("location"), "geometryProperty")?;
        parameters.check_options(&[&Format::NAMES[..], &["sysAttrs"]].concat())?;
        Ok(Self {
            accept,
            embeds_context: accept == Accept::JsonLd || accept == Accept::GeoJson && !prefers_plain_json(headers),
            format: format(parameters)?,
            system: parameters.has_option("sysAttrs") || parameters.flag("sysAttrs")?,
            members,
            datasets: datasets.into_iter().map(Box::from).collect(),
            language: from_url_or_body("lang", parameters.get("lang"), body.map(|body| body.text("lang")))?
                .map(Box::from),
            geometry_property: context.compact(&geometry_property).into_owned(),
            context,
        })
    }

    pub(super) fn one(&self, entity: &Entity) -> Response {
        self.response(self.with_context(self.render(entity)))
    }

    pub(super) fn list(&self, entities: &[Stored]) -> Response {
        let entities = entities.iter().map(|stored| self.render(&stored.entity));
        self.response(if self.accept == Accept::GeoJson {
            let features = entities.collect::<Vec<_>>().join(",");
            self.with_context(format!("{{\"type\":\"FeatureCollection\",\"features\":[{features}]}}"))
        } else {
            format!("[{}]", entities.map(|entity| self.with_context(entity)).collect::<Vec<_>>().join(","))
        })
    }

    fn render(&self, entity: &Entity) -> String {
        let view = View {
            context: &self.context,
            format: self.format,
            system: self.system,
            members: &self.members,
            datasets: &self.datasets,
            language: self.language.as_deref(),
            related: None,
        };
        let entity = view.entity(entity).finish();
        if self.accept == Accept::GeoJson { feature(&entity, &self.geometry_property) } else { entity }
    }

    fn with_context(&self, object: String) -> String {
        if self.embeds_context { with_context(&object, self.context.reference()) } else { object }
    }

    fn response(&self, body: String) -> Response {
        let mut response = found(self.accept, &self.context, body);
        if self.accept == Accept::GeoJson && !self.embeds_context {
            response.headers_mut().extend(link(self.context.reference()).parse().ok().map(|link| (LINK, link)));
        }
        response
    }
}

/// Returns the format given by the parameter `format`, or else by `options`.
///
/// # Errors
/// If `format` has an unknown value.
pub(super) fn format(parameters: &Parameters<'_>) -> Result<Format, Error> {
    let Some(name) = parameters.get("format") else {
        return Ok(parameters.list("options").into_iter().flatten().rev().find_map(Format::named).unwrap_or_default());
    };
    Format::named(name).ok_or_else(|| {
        Error::new(Kind::InvalidRequest, format!("format: '{name}' is not one of {}", Format::NAMES.join(", ")))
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
