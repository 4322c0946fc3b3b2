//! The conditions by which a query or a purge selects entities.

use std::sync::Arc;

use serde_json::Value;
use tidegate_base::json::InvalidInput;

use super::query_body::QueryBody;
use super::query_parameters::QueryParameters;
use super::scan::{Candidates, EntityFilter, EntitySearch};
use crate::context::JsonLdContext;
use crate::entity_model::Entity;
use crate::entity_model::render::Projection;
use crate::error::Error;
use crate::names::{expand_name, is_system_name, is_uri};
use crate::query::geo_query::{GeoQuery, check_fields};
use crate::query::q_language::{ValueQuery, compile_regex, refuse_double_repetition};
use crate::query::scopes::ScopeQuery;
use crate::query::types::TypeSelection;
use crate::request::NgsiCaller;
use crate::subscriptions::spec::{EntitySelector, parse_geo_query, parse_selectors};

const MAX_IDS: usize = 10_000;

/// Conditions that must all hold.
#[derive(Clone, Debug, Default)]
pub(crate) struct EntitySelection {
    /// At least one must match. Never empty.
    selectors: Vec<EntitySelector>,
    /// The entity must have at least one attribute from each list.
    attributes: Vec<Vec<Box<str>>>,
    values: Option<ValueQuery>,
    geo_query: Option<GeoQuery>,
    scopes: Option<ScopeQuery>,
}

impl EntitySelection {
    /// The parameters that select entities, except `attrs`, which [`EntitySelection::from_parameters`] also reads.
    pub(super) const PARAMETERS: &'static [&'static str] = &[
        "type",
        "id",
        "idPattern",
        "q",
        "georel",
        "geometry",
        "coordinates",
        "geoproperty",
        "scopeQ",
        "local",
        "csf",
        "jsonKeys",
        "expandValues",
    ];

    /// # Errors
    /// If a parameter is invalid, or the query is too wide.
    pub(super) fn from_parameters(parameters: &QueryParameters<'_>, context: &JsonLdContext) -> Result<Self, Error> {
        parameters.refuse_empty(Self::PARAMETERS)?;
        let ids = parameters.list("id").unwrap_or_default();
        if let Some(id) = ids.iter().find(|id| !is_uri(id)) {
            return Err(Error::bad_request(format!("id: '{id}' is not a URI")));
        }
        let (types, is_local) = (parameters.get("type"), parameters.flag("local")?);
        if types == Some("*") && parameters.get("local").is_some() && !is_local {
            return Err(Error::bad_request(
                "type=* selects local entities only, so it cannot be combined with local=false",
            ));
        }
        let pattern = parameters.get("idPattern").map(compile_regex).transpose();
        let selector = EntitySelector {
            types: TypeSelection::parse(types.unwrap_or("*"), context)?,
            ids: ids.into_iter().map(Box::from).collect(),
            pattern: pattern.map_err(|error| error.within("idPattern"))?,
        };
        let selection = Self {
            selectors: vec![selector],
            attributes: expand_attrs(parameters.list("attrs"), context)?.into_iter().collect(),
            values: parameters.get("q").map(|query| ValueQuery::parse(query, context)).transpose()?,
            geo_query: parse_geo_parameters(parameters, context)?,
            scopes: parameters.get("scopeQ").map(ScopeQuery::parse).transpose()?,
        };
        if types.is_none() && !is_local && !selection.is_narrow_enough() {
            return Err(Error::bad_request(
                "the request needs one of type, attrs, q, georel and local=true; a q on system attributes alone does \
                 not count",
            ));
        }
        selection.finish(|name| Ok(parameters.get(name)), context)
    }

    /// Parses the conditions in the body of a query.
    ///
    /// # Errors
    /// If a field is invalid, or the query is too wide.
    pub(super) fn from_body(body: &QueryBody, is_local: bool, context: &JsonLdContext) -> Result<Self, Error> {
        let match_all =
            || TypeSelection::parse("*", context).map(|types| EntitySelector { types, ids: Vec::new(), pattern: None });
        let parsed_geo_query = body.get("geoQ").map(|query| {
            check_fields(query)?;
            parse_geo_query(query, context)?.check_strict()
        });
        let selection = Self {
            selectors: body
                .get("entities")
                .map_or_else(|| Ok(vec![match_all()?]), |list| parse_selectors(list, context))?,
            attributes: expand_attrs(body.list("attrs")?, context)?.into_iter().collect(),
            values: body.text("q")?.map(|query| ValueQuery::parse_encoded(query, context)).transpose()?,
            geo_query: parsed_geo_query.transpose().map_err(|error| error.within("geoQ"))?,
            scopes: body.text("scopeQ")?.map(ScopeQuery::parse).transpose()?,
        };
        if body.get("entities").is_none() && !is_local && !selection.is_narrow_enough() {
            return Err(Error::bad_request(
                "the query needs one of entities, attrs, q and geoQ; a q on system attributes alone does not count",
            ));
        }
        selection.finish(|name| body.text(name), context)
    }

    /// Validates and applies the options that have the same form in URL parameters and in a body.
    fn finish<'t>(
        mut self,
        text: impl Fn(&str) -> Result<Option<&'t str>, InvalidInput>,
        context: &JsonLdContext,
    ) -> Result<Self, Error> {
        if self.selectors.iter().map(|selector| selector.ids.len()).sum::<usize>() > MAX_IDS {
            return Err(Error::bad_request(format!(
                "id: a query can name at most {MAX_IDS} entities; send several queries"
            )));
        }
        for pattern in self.selectors.iter().filter_map(|selector| selector.pattern.as_ref()) {
            refuse_double_repetition(pattern.as_str()).map_err(|error| error.within("idPattern"))?;
        }
        // `csf` filters context sources. The gateway has none, so the filter is only validated.
        if let Some(filter) = text("csf")? {
            ValueQuery::parse_encoded(filter, context).map_err(|error| InvalidInput::new("csf", error.reason))?;
        }
        let (expand_values, json_keys) = (text("expandValues")?, text("jsonKeys")?);
        if let Some(values) = &mut self.values {
            values.expand_values(expand_values, json_keys, context)?;
        }
        Ok(self)
    }

    /// Whether the conditions other than types and ids satisfy the standard's rule against queries that are too wide.
    fn is_narrow_enough(&self) -> bool {
        !self.attributes.is_empty()
            || self.geo_query.is_some()
            || self.values.as_ref().is_some_and(ValueQuery::references_attribute)
    }

    /// Excludes entities for which `projection` would show nothing.
    pub(super) fn with_projection(mut self, projection: &Projection) -> Self {
        self.attributes.extend(projection.required_attributes().map(<[_]>::to_vec));
        self
    }

    pub(super) fn matches(&self, entity: &Entity) -> bool {
        self.selectors.iter().any(|selector| selector.matches(entity))
            && self.attributes.iter().all(|names| names.iter().any(|name| entity.attribute(name).is_some()))
            && self.values.as_ref().is_none_or(|query| query.matches(entity))
            && self.geo_query.as_ref().is_none_or(|query| query.matches(entity))
            && self.scopes.as_ref().is_none_or(|query| query.matches(&entity.scopes))
    }

    /// Splits the conditions into an index lookup and a filter.
    pub(super) fn into_search(self, caller: &NgsiCaller) -> EntitySearch {
        let candidates = candidates(&self.selectors);
        let is_type_only = |selector: &EntitySelector| {
            selector.ids.is_empty() && selector.pattern.is_none() && selector.types.is_union()
        };
        let needs_filter = !self.selectors.iter().all(is_type_only)
            || !self.attributes.is_empty()
            || self.values.is_some()
            || self.geo_query.is_some()
            || self.scopes.is_some();
        let filter = needs_filter.then(|| Arc::new(move |entity: &Entity| self.matches(entity)) as EntityFilter);
        EntitySearch { tenant: caller.tenant.clone(), visibility: caller.visibility(), candidates, filter }
    }
}

/// The narrowest index lookup that includes everything that `selectors` match. An empty list matches all entities.
pub(crate) fn candidates(selectors: &[EntitySelector]) -> Candidates {
    if selectors.is_empty() {
        return Candidates::from_types(None);
    }
    if selectors.iter().all(|selector| !selector.ids.is_empty()) {
        return Candidates::Ids(selectors.iter().flat_map(|selector| selector.ids.iter().cloned()).collect());
    }
    let types: Option<Vec<_>> = selectors.iter().map(|selector| selector.types.required_types()).collect();
    Candidates::from_types(types.map(|types| types.concat()).as_deref())
}

pub(super) fn expand_attrs(
    names: Option<Vec<&str>>,
    context: &JsonLdContext,
) -> Result<Option<Vec<Box<str>>>, InvalidInput> {
    let Some(names) = names else { return Ok(None) };
    if names.iter().all(|name| is_system_name(name)) {
        return Err(InvalidInput::new(
            "attrs",
            "must name an attribute; use pick for id and type, and sysAttrs for times",
        ));
    }
    Projection::expand_names(names, context, "attrs").map(Some)
}

fn parse_geo_parameters(
    parameters: &QueryParameters<'_>,
    context: &JsonLdContext,
) -> Result<Option<GeoQuery>, InvalidInput> {
    let Some(georel) = parameters.get("georel") else {
        let stray = ["geometry", "coordinates", "geoproperty"].into_iter().find(|name| parameters.get(name).is_some());
        return stray.map_or(Ok(None), |name| Err(InvalidInput::new(name, "needs georel")));
    };
    let required = |name| parameters.get(name).ok_or_else(|| InvalidInput::new(name, "is required with georel"));
    let coordinates = Value::String(required("coordinates")?.to_owned());
    let property = expand_name(context, parameters.get("geoproperty").unwrap_or("location"), "geoproperty")?;
    GeoQuery::parse(georel, required("geometry")?, &coordinates, &property)?.check_strict().map(Some)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use hyper::Uri;

    use super::*;

    #[test]
    fn invalid_and_too_wide_selections_are_refused() {
        let allowed = [EntitySelection::PARAMETERS, &["attrs"]].concat();
        let near = |georel: &str| format!("georel=near;{georel}&geometry=Point&coordinates=%5B1,1%5D");
        for (query, kind, cause) in [
            ("q=modifiedAt%3E2020-01-01T00:00:00Z", "BadRequestData", "system attributes"),
            ("attrs=createdAt", "BadRequestData", "must name an attribute"),
            ("idPattern=.*", "BadRequestData", "needs one of"),
            ("q=createdAt", "BadRequestData", "system attributes"),
            ("local=false", "BadRequestData", "needs one of"),
            ("type=Room&local=yes", "BadRequestData", "local: must be true or false"),
            ("type=*&local=false", "BadRequestData", "local=false"),
            ("type=Room&attrs=id,type", "BadRequestData", "attrs: must name an attribute"),
            ("type=Room&idPattern=a**", "BadRequestData", "idPattern"),
            ("type=Room&csf=))", "BadRequestData", "csf"),
            (&near("maxDistance==inf"), "BadRequestData", "finite"),
            (&near("maxDistance==5;minDistance==1"), "BadRequestData", "not both"),
            ("type=Room&q=a&q=b", "InvalidRequest", "q: is given twice"),
        ] {
            let uri: Uri = format!("/?{query}").parse().unwrap();
            let error = QueryParameters::parse(&uri, &allowed)
                .and_then(|parameters| EntitySelection::from_parameters(&parameters, &JsonLdContext::default()))
                .unwrap_err();
            assert_eq!(error.to_json()["type"], format!("https://uri.etsi.org/ngsi-ld/errors/{kind}"), "{query}");
            assert!(error.detail().contains(cause), "{query}: {}", error.detail());
        }
    }
}
