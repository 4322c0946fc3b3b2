//! `/ngsi-ld/v1/types` and `/ngsi-ld/v1/attributes`: which types and attributes the current entities have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::response::Response;
use hyper::Uri;
use hyper::http::request::Parts;
use serde_json::{Value, json};
use tidegate_server::http::request::PathParams;

use super::query_parameters::QueryParameters;
use super::scan::{Candidates, EntityScan, EntitySearch};
use super::type_index;
use crate::NgsiApp;
use crate::context::JsonLdContext;
use crate::entity_model::Entity;
use crate::error::{Error, ErrorKind};
use crate::names::expand_name;
use crate::request::{NgsiCaller, context_from_headers, negotiate_media_type, ok_response};
use crate::subscriptions::endpoint::MediaType;

/// The limit on distinct (type, attribute) pairs in one summary.
const MAX_PAIRS: usize = 100_000;

/// GET `types`
pub(crate) async fn list_types(request: DiscoveryRequest) -> Result<Response, Error> {
    let details = QueryParameters::parse(&request.uri, &["details", "local"])?.flag("details")?;
    let search = request.search(None);
    let types = if !details && search.visibility.includes_all(&request.app.store, &search.tenant).await? {
        let names = type_index::types(&mut *request.app.long_reads.begin_step().await?, &search.tenant).await?;
        names.into_iter().map(|name| (name.into(), TypeSummary::default())).collect()
    } else {
        EntitySummary::scan(&request.app, &search).await?.types
    };
    let describe = |name: &str, summary: &TypeSummary| {
        json!({
            "id": name, "type": "EntityType", "typeName": request.context.compact(name),
            "attributeNames": request.compact_all(summary.attributes.keys()),
        })
    };
    Ok(request.respond(if details {
        types.iter().map(|(name, summary)| describe(name, summary)).collect()
    } else {
        let names = request.compact_all(types.keys());
        json!({"id": "urn:ngsi-ld:EntityTypeList:local", "type": "EntityTypeList", "typeList": names})
    }))
}

/// GET `types/{type}`
pub(crate) async fn get_type(
    request: DiscoveryRequest,
    PathParams(raw_name): PathParams<String>,
) -> Result<Response, Error> {
    QueryParameters::parse(&request.uri, &["local"])?;
    let name = expand_name(&request.context, &raw_name, "type")?;
    let summary = EntitySummary::scan(&request.app, &request.search(Some(&[&name]))).await?;
    let summary = summary.types.get(&*name);
    let summary = summary.ok_or_else(|| Error::not_found(format!("no entity has the type {raw_name}")))?;
    let details = summary.attributes.iter().map(|(name, kinds)| {
        json!({
            "id": name, "type": "Attribute", "attributeName": request.context.compact(name),
            "attributeTypes": kinds
        })
    });
    Ok(request.respond(json!({
        "id": name, "type": "EntityTypeInfo", "typeName": request.context.compact(&name),
        "entityCount": summary.entity_count, "attributeDetails": details.collect::<Value>(),
    })))
}

/// GET `attributes`
pub(crate) async fn list_attributes(request: DiscoveryRequest) -> Result<Response, Error> {
    let details = QueryParameters::parse(&request.uri, &["details", "local"])?.flag("details")?;
    let attributes = EntitySummary::scan(&request.app, &request.search(None)).await?.attributes;
    Ok(request.respond(if details {
        attributes.iter().map(|(name, summary)| request.describe_attribute(name, summary)).collect()
    } else {
        let names = request.compact_all(attributes.keys());
        json!({"id": "urn:ngsi-ld:AttributeList:local", "type": "AttributeList", "attributeList": names})
    }))
}

/// GET `attributes/{name}`
pub(crate) async fn get_attribute(
    request: DiscoveryRequest,
    PathParams(raw_name): PathParams<String>,
) -> Result<Response, Error> {
    QueryParameters::parse(&request.uri, &["local"])?;
    let name = expand_name(&request.context, &raw_name, "attribute")?;
    let summary = EntitySummary::scan(&request.app, &request.search(None)).await?;
    let summary = summary.attributes.get(&*name);
    let summary = summary.ok_or_else(|| Error::not_found(format!("no entity has the attribute {raw_name}")))?;
    let mut body = request.describe_attribute(&name, summary);
    body["attributeCount"] = summary.instance_count.into();
    body["attributeTypes"] = json!(summary.kinds);
    Ok(request.respond(body))
}

/// Extracts what all four handlers need, and checks that the tenant exists.
pub(crate) struct DiscoveryRequest {
    app: Arc<NgsiApp>,
    uri: Uri,
    caller: NgsiCaller,
    accept: MediaType,
    context: Arc<JsonLdContext>,
}

impl FromRequestParts<Arc<NgsiApp>> for DiscoveryRequest {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<NgsiApp>) -> Result<Self, Error> {
        let caller = NgsiCaller::from_request_parts(parts, app).await?;
        let accept = negotiate_media_type(&parts.headers, false)?;
        caller.existing_tenant(app)?;
        let context = context_from_headers(app, &caller, &parts.headers).await?;
        Ok(Self { app: app.clone(), uri: parts.uri.clone(), caller, accept, context })
    }
}

impl DiscoveryRequest {
    fn search(&self, types: Option<&[&str]>) -> EntitySearch {
        let (tenant, visibility) = (self.caller.tenant.clone(), self.caller.visibility());
        EntitySearch { tenant, visibility, candidates: Candidates::from_types(types), filter: None }
    }

    fn compact_all<'n>(&self, names: impl IntoIterator<Item = &'n Box<str>>) -> Value {
        names.into_iter().map(|name| self.context.compact(name)).collect()
    }

    fn describe_attribute(&self, name: &str, summary: &AttributeSummary) -> Value {
        json!({
            "id": name, "type": "Attribute", "attributeName": self.context.compact(name),
            "typeNames": self.compact_all(&summary.types),
        })
    }

    fn respond(&self, mut body: Value) -> Response {
        if self.accept == MediaType::JsonLd {
            let objects = match &mut body {
                Value::Array(objects) => &mut objects[..],
                object => std::slice::from_mut(object),
            };
            objects.iter_mut().for_each(|object| object["@context"] = self.context.reference().into());
        }
        self.caller.response(ok_response(self.accept, &self.context, body.to_string()))
    }
}

/// Types and attributes by their expanded names.
#[derive(Default)]
struct EntitySummary {
    types: BTreeMap<Box<str>, TypeSummary>,
    attributes: BTreeMap<Box<str>, AttributeSummary>,
    pair_count: usize,
}

#[derive(Default)]
struct TypeSummary {
    entity_count: usize,
    /// Maps each attribute name to the kinds of its instances.
    attributes: BTreeMap<Box<str>, BTreeSet<&'static str>>,
}

#[derive(Default)]
struct AttributeSummary {
    instance_count: usize,
    kinds: BTreeSet<&'static str>,
    types: BTreeSet<Box<str>>,
}

impl EntitySummary {
    async fn scan(app: &NgsiApp, search: &EntitySearch) -> Result<Self, Error> {
        let (mut scan, mut summary) = (EntityScan::new(app, search), Self::default());
        while let Some(matches) = scan.next().await? {
            matches.iter().try_for_each(|scan_match| summary.add(&scan_match.stored.entity))?;
        }
        Ok(summary)
    }

    fn add(&mut self, entity: &Entity) -> Result<(), Error> {
        for attribute in &entity.attributes {
            let summary = entry(&mut self.attributes, &attribute.name);
            summary.instance_count += attribute.instances.len();
            summary.kinds.extend(attribute.instances.iter().map(|instance| instance.kind.name()));
        }
        for name in &entity.types {
            let summary = entry(&mut self.types, name);
            summary.entity_count += 1;
            for attribute in &entity.attributes {
                let kinds = entry(&mut summary.attributes, &attribute.name);
                if kinds.is_empty() {
                    entry(&mut self.attributes, &attribute.name).types.insert(name.clone());
                    self.pair_count += 1;
                }
                kinds.extend(attribute.instances.iter().map(|instance| instance.kind.name()));
            }
            if self.pair_count > MAX_PAIRS {
                let reason = format!(
                    "the entities have more than {MAX_PAIRS} combinations of a type and an attribute; ask for \
                     types/{{type}}"
                );
                return Err(Error::new(ErrorKind::TooManyResults, reason));
            }
        }
        Ok(())
    }
}

fn entry<'m, T: Default>(map: &'m mut BTreeMap<Box<str>, T>, name: &str) -> &'m mut T {
    map.entry(name.into()).or_default()
}
