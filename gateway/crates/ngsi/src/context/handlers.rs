//! HTTP handlers for `/ngsi-ld/v1/jsonldContexts`.

use axum::extract::{FromRequestParts as _, Request, State};
use axum::response::Response;
use hyper::header::{AUTHORIZATION, LOCATION};
use hyper::http::request::Parts;
use hyper::{StatusCode, Uri};
use serde_json::{Value, json};
use tidegate_base::json::JsonFields;
use tidegate_base::message::Tenant;
use tidegate_base::random::random;
use tidegate_base::time::timestamps;
use tidegate_server::access::Role;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::{PathParams, json_limits};

use super::registry::{ContextDocument, ContextKind, ContextSource, PATH, check_terms, check_url};
use crate::entities::query_parameters::QueryParameters;
use crate::error::{Error, ErrorKind};
use crate::request::{NgsiCaller, read_json_body};
use crate::tenants::{TENANT_HEADER, header_tenant_name};
use crate::{NgsiApp, NgsiAppExtractor};

/// Maximum number of `url` parameters per request.
const MAX_URLS: usize = 16;

/// POST: hosts a context under a new URL or, with `url`, stores it as a copy of the document at that URL.
pub(crate) async fn create(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    let urls = original_urls(&parts.uri)?;
    let (text, _) = read_json_body(&app, &parts.headers, body).await?;
    let fields = JsonFields::parse(&text, &json_limits(&app.config))?;
    let context =
        fields.get("@context").ok_or_else(|| Error::new(ErrorKind::InvalidRequest, "@context: is missing"))?;
    let context: Value = serde_json::from_str(context).map_err(|error| Error::bad_request(error.to_string()))?;
    // With the `url` parameter, `@context` may also be a single URL.
    if !(context.is_object() || context.is_array() || context.is_string() && !urls.is_empty()) {
        return Err(Error::bad_request("@context: must be an object of terms, or an array of objects and URLs"));
    }
    let id = if urls.is_empty() {
        // Compile the context now, so that errors show at upload and not at first use.
        app.contexts.resolve(&caller.tenant, &context).await.map_err(|error| {
            // A reference that is not a URL is the client's mistake, not an unavailable document.
            let mut references = context.as_array().into_iter().flatten().filter_map(Value::as_str);
            if references.any(|url| check_url(url).is_err()) {
                Error::bad_request(error.detail().to_owned())
            } else {
                error
            }
        })?;
        app.tenants.create(&caller.tenant).await?;
        let id = format!("{:032x}", u128::from_be_bytes(random()));
        app.contexts.host(&caller.tenant, &id, ContextKind::Hosted, context).await?;
        id
    } else {
        check_terms(&context)?;
        app.tenants.create(&caller.tenant).await?;
        let urls: Vec<_> = urls.iter().map(String::as_str).collect();
        app.contexts.store_copies(&caller.tenant, &urls, context).await?[0].id.to_string()
    };
    Ok(caller.response((StatusCode::CREATED, [(LOCATION, format!("{PATH}{id}"))])))
}

/// The distinct values of the repeatable parameter `url`.
fn original_urls(uri: &Uri) -> Result<Vec<String>, Error> {
    let mut urls: Vec<String> = Vec::new();
    for (name, url) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
        if name != "url" {
            return Err(Error::new(ErrorKind::InvalidRequest, format!("'{name}' is not a parameter of this request")));
        }
        check_url(&url).map_err(|reason| Error::bad_request(format!("url: {reason}")))?;
        if !urls.iter().any(|seen_url| *seen_url == url) {
            urls.push(url.into_owned());
        }
        if urls.len() > MAX_URLS {
            return Err(Error::bad_request(format!(
                "url: a request can have at most {MAX_URLS} URLs; send the rest in another request"
            )));
        }
    }
    Ok(urls)
}

/// GET: lists the contexts that the tenant can use.
pub(crate) async fn list(State(app): NgsiAppExtractor, caller: NgsiCaller, uri: Uri) -> Result<Response, Error> {
    let parameters = QueryParameters::parse(&uri, &["details", "kind"])?;
    let parse_kind = ContextKind::from_name;
    let kind = match parameters.get("kind") {
        None => None,
        Some(name) => Some(
            parse_kind(name).ok_or_else(|| Error::bad_request("kind: must be Hosted, Cached or ImplicitlyCreated"))?,
        ),
    };
    let details = parameters.flag("details")?;
    let documents = app.contexts.list(caller.existing_tenant(&app)?);
    let documents = documents.iter().filter(|document| kind.is_none_or(|kind| kind == document.kind));
    let entries: Vec<_> = documents
        .map(|document| if details { describe(&caller, document) } else { json!(document_url(&caller, document)) })
        .collect();
    Ok(caller.response(ok(&json!(entries))))
}

/// GET: returns one context.
///
/// Notifications link to hosted contexts, and their receivers have no credentials. A GET of a hosted context without
/// query parameters or a tenant header therefore needs no authentication. The context's id has 128 bits and is only
/// listed to authorized users.
pub(crate) async fn get(
    State(app): NgsiAppExtractor,
    PathParams(id): PathParams<String>,
    mut parts: Parts,
) -> Result<Response, Error> {
    let is_plain_link = parts.uri.query().is_none()
        && !parts.headers.contains_key(AUTHORIZATION)
        && !parts.headers.contains_key(TENANT_HEADER);
    let is_active = |tenant: &Tenant| header_tenant_name(tenant).is_some() || app.auth.has_tenant(tenant);
    if is_plain_link && let Some(document) = app.contexts.find_hosted(&id, is_active) {
        return Ok(ok(&json!({"@context": *document.body})));
    }
    let caller = NgsiCaller::from_request_parts(&mut parts, &app).await?;
    if let Some(user) = &caller.principal {
        user.require(Role::InventoryRead)?;
    }
    let document = find_or_404(&app, &caller, &id)?;
    if QueryParameters::parse(&parts.uri, &["details"])?.flag("details")? {
        return Ok(caller.response(ok(&describe(&caller, &document))));
    }
    Ok(caller.response(ok(&json!({"@context": *document.body}))))
}

/// DELETE: deletes a context or, with `reload=true`, fetches it again.
pub(crate) async fn delete(
    State(app): NgsiAppExtractor,
    caller: NgsiCaller,
    PathParams(id): PathParams<String>,
    uri: Uri,
) -> Result<Response, Error> {
    if QueryParameters::parse(&uri, &["reload"])?.flag("reload")? {
        reload(&app, &caller, &id).await?;
        return Ok(caller.response(StatusCode::NO_CONTENT));
    }
    let document = find_or_404(&app, &caller, &id)?;
    match document.source {
        ContextSource::Stored => app.contexts.remove(&caller.tenant, &document).await?,
        ContextSource::Preloaded => {
            return Err(Error::bad_request(
                "this context is preloaded; remove it from index.json in ngsi.contexts and restart the gateway",
            ));
        }
        ContextSource::BuiltIn => return Err(Error::bad_request("the core context is built in and cannot be deleted")),
    }
    Ok(caller.response(StatusCode::NO_CONTENT))
}

async fn reload(app: &NgsiApp, caller: &NgsiCaller, id: &str) -> Result<(), Error> {
    let document = find(app, caller.existing_tenant(app)?, id);
    match document.as_ref().and_then(|document| Some((document.source, document.url.as_deref()?))) {
        // ETSI publishes a new version under a new URL, so the built-in copy is never out of date.
        Some((ContextSource::BuiltIn, _)) => Ok(()),
        Some((_, url)) => app.contexts.fetch(&caller.tenant, url).await.map(drop),
        None => Err(Error::bad_request(format!("reload: there is no cached context '{id}'"))),
    }
}

fn find_or_404(app: &NgsiApp, caller: &NgsiCaller, id: &str) -> Result<std::sync::Arc<ContextDocument>, Error> {
    find(app, caller.existing_tenant(app)?, id).ok_or_else(|| Error::not_found(format!("there is no context '{id}'")))
}

/// Looks up a context by id or URL. Restores the `//` that path normalization collapses in an unencoded URL.
fn find(app: &NgsiApp, tenant: &Tenant, id: &str) -> Option<std::sync::Arc<ContextDocument>> {
    app.contexts.get(tenant, id).or_else(|| app.contexts.get(tenant, &id.replacen(":/", "://", 1)))
}

fn document_url(caller: &NgsiCaller, document: &ContextDocument) -> String {
    document.url.as_deref().map_or_else(|| format!("{}{PATH}{}", caller.base_url, document.id), str::to_owned)
}

fn describe(caller: &NgsiCaller, document: &ContextDocument) -> Value {
    let mut description = json!({
        "URL": document_url(caller, document),
        "localId": document.id,
        "kind": document.kind.name(),
        "createdAt": timestamps::format_ms(document.created_ms),
        // The name of `createdAt` in earlier versions of the standard.
        "timestamp": timestamps::format_ms(document.created_ms),
    });
    if document.source != ContextSource::Stored {
        description["extraInfo"] = json!({"source": document.source.name()});
    }
    if let Some((last_ms, hits)) = document.usage() {
        description["numberOfHits"] = hits.into();
        if let Some(last_ms) = last_ms {
            description["lastUsage"] = timestamps::format_ms(last_ms).into();
        }
    }
    description
}
