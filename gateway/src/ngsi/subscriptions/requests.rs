//! HTTP handlers for `/ngsi-ld/v1/subscriptions`, and loading of stored subscriptions.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::Context as _;
use axum::extract::{Request, State};
use axum::response::Response;
use hyper::header::LOCATION;
use hyper::{HeaderMap, StatusCode, Uri};
use serde_json::{Map, Value, json};
use sqlx::Row as _;

use super::notifier::SubscriptionNotifier;
use super::secrets;
use super::status::Status;
use super::subscription::{Meaning, cleaned, translated};
use super::{CONSUMER, Subscription, Terms, timing, unsupported};
use crate::access::AuthError;
use crate::base::json::InvalidInput;
use crate::base::message::Tenant;
use crate::base::random::random;
use crate::base::supervisor::supervised;
use crate::base::timestamps;
use crate::engine::plugin_loading::{LoadMode, PluginLoadError, SubscriptionPluginLoader};
use crate::engine::routing_table::SubscriptionRoute;
use crate::engine::subscription_extension::SubscriptionExtension;
use crate::http::problem::{Problem, ProblemKind as Common};
use crate::http::request::PathParams;
use crate::ngsi::context::Context;
use crate::ngsi::context::library::{self, implicit_id};
use crate::ngsi::entities::listing::Page;
use crate::ngsi::entities::parameters::Parameters;
use crate::ngsi::entities::requests::location;
use crate::ngsi::entity::NULL;
use crate::ngsi::error::{Error, Kind};
use crate::ngsi::names::is_uri;
use crate::ngsi::query::values::ValueQuery;
use crate::ngsi::request::{Asker, Document, ReadAccess, WriteAccess, accepted, context, found};
use crate::ngsi::subscriptions::endpoint::{Accept, Address};
use crate::ngsi::visibility::{Visibility, has_mirrored_entities};
use crate::ngsi::{App, AppState};
use crate::plugin::World;
use crate::store::{Statement, Value as Column};

const PATH: &str = "/ngsi-ld/v1/subscriptions";

/// POST: creates a subscription.
pub(crate) async fn create(
    State(app): AppState,
    WriteAccess(asker): WriteAccess,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    Parameters::of(&parts.uri, &["local"])?;
    let document = Document::read(&app, &asker, &parts.headers, body).await?;
    let mut members = cleaned(object(&document)?);
    let id = match members.remove("id") {
        None => format!("urn:ngsi-ld:Subscription:{:032x}", u128::from_be_bytes(random())),
        Some(Value::String(id)) if is_uri(&id) => id,
        Some(_) => return Err(Error::bad("id: must be a URI, such as urn:ngsi-ld:Subscription:1")),
    };
    let extension = SubscriptionExtension::from_request(&document.text)?;
    members.remove("tidegate");
    let implicit = implicit_id(&document.context, &document.written)?;
    let context = match &implicit {
        Some(id) => Arc::new(document.context.at(&format!("{}{}{id}", asker.base_url, library::PATH))),
        None => document.context.clone(),
    };
    let subscriber = asker.principal.as_ref().map(|principal| principal.user.clone());
    let terms = read(&app, &asker.tenant, members, context, subscriber).await?;
    unsupported::check(&terms.members)?;
    check(&app, &terms)?;
    app.tenants.create(&asker.tenant).await?;
    let row = app.ids.allocate(1, &app.writer).await?;
    let now_ms = app.clock.now_ms();
    let subscription = Arc::new(Subscription::new(&id, row, &asker.tenant, now_ms, terms, Status::default()));
    let loading = SubscriptionPluginLoader { registry: &app.registry, tenant: &asker.tenant, mode: LoadMode::Strict };
    let route = route(loading, &subscription, extension).await?;
    let _subscribing = app.subscription_lock.lock().await;
    // The tenant may have been removed since the caller logged in.
    if asker.principal.is_some() && !app.auth.has_tenant(&asker.tenant) {
        return Err(AuthError::BadCredentials.into());
    }
    loading.ensure_not_deleted(route.extension.plugins()).await?;
    let limit = app.config.limits.subscriptions_per_tenant;
    if app.subscriptions.count(&asker.tenant) >= limit {
        let reason =
            format!("there are {limit} subscriptions, and no more are allowed (limits.subscriptions_per_tenant)");
        return Err(Error::new(Kind::OperationNotSupported, reason));
    }
    if app.subscriptions.get(&asker.tenant, &id).is_some() {
        return Err(Error::new(Kind::AlreadyExists, format!("the subscription {id} already exists")));
    }
    // Host the context only after all checks, so that a rejected subscription leaves none behind.
    if let Some(id) = implicit.filter(|id| app.contexts.get(&asker.tenant, id).is_none()) {
        app.contexts.host(&asker.tenant, &id, library::Kind::ImplicitlyCreated, document.written).await?;
    }
    begin(&app, &subscription).await?;
    let terms = subscription.terms();
    let (context, mut statements) = contexts(&terms);
    statements.push(insert(&subscription, &terms, context, &route.extension));
    let stored = app.writer.commit_rows(statements).await;
    if let Err(refused) = stored {
        // Without the subscription's row, the consumer would be orphaned.
        let _ = app.writer.unsubscribe(subscription.topic.clone(), CONSUMER).await;
        return Err(refused.into());
    }
    app.routes.insert(route);
    app.subscriptions.insert(subscription);
    app.timing.notify_one();
    Ok(asker.answer((StatusCode::CREATED, [(LOCATION, location(PATH, &id))])))
}

/// GET: lists one page of subscriptions.
pub(crate) async fn list(
    State(app): AppState,
    ReadAccess(asker): ReadAccess,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let accept = accepted(&headers, false)?;
    let context = context(&app, &asker, &headers).await?;
    let parameters = Parameters::of(&uri, &[&Parameters::PAGING[..], &["options", "local", "sysAttrs"]].concat())?;
    // filip sends `options=count`, which comes from NGSI-v2.
    let system = wants_system_attributes(&parameters, &["sysAttrs", "count"])?;
    let page @ Page { offset, limit, .. } = parameters.page()?;
    let all = app.subscriptions.list(asker.existing(&app)?);
    let shown = all.iter().skip(offset).take(limit);
    let shown: Vec<_> = shown.map(|one| render(&app, &asker, one, &context, accept, system).to_string()).collect();
    let mut answer = found(accept, &context, format!("[{}]", shown.join(",")));
    let page = Page { counts: page.counts || parameters.has_option("count"), ..page };
    parameters.add_paging_headers(PATH, page, all.len(), answer.headers_mut());
    apply_preference(&headers, answer.headers_mut());
    Ok(asker.answer(answer))
}

/// GET: returns one subscription.
pub(crate) async fn get(
    State(app): AppState,
    ReadAccess(asker): ReadAccess,
    PathParams(id): PathParams<String>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let accept = accepted(&headers, false)?;
    let context = context(&app, &asker, &headers).await?;
    let system = wants_system_attributes(&Parameters::of(&uri, &["options", "local", "sysAttrs"])?, &["sysAttrs"])?;
    let subscription = existing(&app, &asker, &id)?;
    let body = render(&app, &asker, &subscription, &context, accept, system).to_string();
    let mut answer = found(accept, &context, body);
    apply_preference(&headers, answer.headers_mut());
    Ok(asker.answer(answer))
}

/// Checks the parameters of a GET; returns whether they ask for `createdAt`.
fn wants_system_attributes(parameters: &Parameters<'_>, options: &[&str]) -> Result<bool, Error> {
    parameters.check_options(options)?;
    Ok(parameters.flag("sysAttrs")? || parameters.has_option("sysAttrs"))
}

/// Confirms a client's preference for an NGSI-LD version (`Prefer`, RFC 7240). Subscriptions look the same in all
/// versions, so no conversion is needed.
fn apply_preference(asked: &HeaderMap, answer: &mut HeaderMap) {
    let values = asked.get_all("prefer").iter().filter_map(|value| value.to_str().ok());
    let version = values.flat_map(|value| value.split(',')).find_map(|preference| {
        let (name, version) = preference.split(';').next()?.split_once('=')?;
        name.trim().eq_ignore_ascii_case("ngsi-ld").then(|| version.trim().trim_matches('"'))
    });
    if let Some(applied) = version.and_then(|version| format!("ngsi-ld={version}").parse().ok()) {
        answer.insert("preference-applied", applied);
    }
}

/// PATCH: replaces each given field as a whole.
pub(crate) async fn update(
    State(app): AppState,
    WriteAccess(asker): WriteAccess,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    Parameters::of(&parts.uri, &["local"])?;
    let document = Document::read(&app, &asker, &parts.headers, body).await?;
    let mut new = cleaned(object(&document)?);
    let _subscribing = app.subscription_lock.lock().await;
    let subscription = existing(&app, &asker, &id)?;
    if new.remove("id").is_some_and(|new| new != *id) {
        return Err(Error::bad("id: cannot be changed"));
    }
    let extension = new.remove("tidegate").map(|_| SubscriptionExtension::from_request(&document.text)).transpose()?;
    let old = subscription.terms();
    let subscriber = subscriber_after_change(&app, &asker, &old).await?;
    restore_uri(&mut new, &old);
    check_query(&mut new, &document.context, &old)?;
    let is_due = new.contains_key("expiresAt");
    let mut members = old.members.clone();
    for (name, value) in translated(&new, &document.context, &old.context) {
        if value.is_null() || value == NULL {
            members.remove(&name);
        } else {
            members.insert(name, value);
        }
    }
    let terms = read(&app, &asker.tenant, members, old.context.clone(), subscriber).await?;
    unsupported::check_changes(&old.members, &terms.members)?;
    if is_due {
        check(&app, &terms)?;
    } else {
        check_endpoint(&app, &terms)?;
    }
    let route = match extension {
        None => None,
        Some(extension) => {
            let loading =
                SubscriptionPluginLoader { registry: &app.registry, tenant: &asker.tenant, mode: LoadMode::Strict };
            Some(route(loading, &subscription, extension).await?)
        }
    };
    let (context, mut statements) = contexts(&terms);
    statements.push(Statement {
        sql: "UPDATE ngsi_subscription SET body = ?, context = ?, subscriber = ? WHERE id = ?",
        values: vec![
            Column::Text(json!(terms.members).to_string()),
            context,
            subscriber_column(&terms),
            Column::Int(subscription.row.cast_signed()),
        ],
    });
    statements.extend(route.as_ref().map(|route| Statement {
        sql: "UPDATE ngsi_subscription SET plugins = ? WHERE id = ?",
        values: vec![Column::Text(plugins(&route.extension)), Column::Int(subscription.row.cast_signed())],
    }));
    app.writer.commit_rows(statements).await?;
    if let Some(route) = route {
        app.routes.replace(Arc::new(route));
    }
    app.subscriptions.change(&subscription, terms);
    app.timing.notify_one();
    Ok(asker.answer(StatusCode::NO_CONTENT))
}

/// Returns the user whose permissions apply to a subscription after `caller` has changed it.
///
/// A user who may not read all devices must not gain the permissions of another subscriber by redirecting that user's
/// notifications, including those that are already queued.
async fn subscriber_after_change(app: &App, asker: &Asker, old: &Terms) -> Result<Option<Arc<str>>, Error> {
    let Some(principal) = &asker.principal else { return Ok(old.subscriber.clone()) };
    if asker.visibility() == Visibility::All || old.subscriber.as_ref() == Some(&principal.user) {
        return Ok(old.subscriber.clone());
    }
    if app.config.ngsi.mirror || has_mirrored_entities(&app.store, &asker.tenant).await? {
        let message = "Access is denied. This subscription belongs to another user and may deliver data of devices. \
                       Changing it needs ROLE_INVENTORY_READ, ROLE_MEASUREMENT_READ, ROLE_EVENT_READ and \
                       ROLE_ALARM_READ.";
        return Err(Problem::new(Common::Forbidden, message).into());
    }
    Ok(Some(principal.user.clone()))
}

/// DELETE: deletes a subscription and its undelivered notifications.
pub(crate) async fn delete(
    State(app): AppState,
    WriteAccess(asker): WriteAccess,
    PathParams(id): PathParams<String>,
    uri: Uri,
) -> Result<Response, Error> {
    Parameters::of(&uri, &["local"])?;
    let _subscribing = app.subscription_lock.lock().await;
    let subscription = existing(&app, &asker, &id)?;
    let values = vec![Column::Int(subscription.row.cast_signed())];
    app.writer.delete_rows(vec![Statement { sql: "DELETE FROM ngsi_subscription WHERE id = ?", values }]).await?;
    app.subscriptions.remove(&subscription);
    app.routes.remove(&asker.tenant, subscription.row);
    app.writer.unsubscribe(subscription.topic.clone(), CONSUMER).await?;
    Ok(asker.answer(StatusCode::NO_CONTENT))
}

/// Loads and activates the stored subscriptions at startup.
pub(crate) async fn resume(app: &Arc<App>) -> anyhow::Result<()> {
    let sql = "SELECT id, tenant, name, context, body, plugins, status, created, subscriber FROM ngsi_subscription ORDER BY id";
    let mut waiting = Vec::new();
    let mut known = Known::load(app).await?;
    for row in sqlx::query(sql).fetch_all(&app.store).await? {
        let (id, name): (i64, &str) = (row.try_get(0)?, row.try_get(2)?);
        let tenant = Tenant::from(row.try_get::<&str, _>(1)?);
        let [context, told_in] = known.contexts(row.try_get(3)?)?;
        let members: Map<String, Value> = serde_json::from_str(row.try_get(4)?)?;
        let meaning = Meaning::read(&members, &context);
        let meaning = meaning.with_context(|| format!("subscription {name} of {tenant} cannot be read"))?;
        if let Err(error) = unsupported::check(&members) {
            tracing::warn!(subscription = name, %tenant, reason = error.detail(), "a stored field has no effect");
        }
        let subscriber = row.try_get::<Option<&str>, _>(8)?.map(Arc::from);
        let terms = Terms { members, context, told_in, meaning, subscriber };
        let status = serde_json::from_str(row.try_get(6)?).unwrap_or_default();
        let subscription = Subscription::new(name, id.cast_unsigned(), &tenant, row.try_get(7)?, terms, status);
        let subscription = Arc::new(subscription);
        timing::resume(app, &subscription);
        let extension: SubscriptionExtension = serde_json::from_str(row.try_get(5)?)?;
        if extension.plugins().next().is_some() {
            waiting.push(subscription.clone());
        }
        let loading =
            SubscriptionPluginLoader { registry: &app.registry, tenant: &tenant, mode: LoadMode::Placeholder };
        app.routes.insert(route(loading, &subscription, extension).await?);
        if let Err(error) = begin(app, &subscription).await {
            tracing::error!(subscription = name, %tenant, ?error, "notifications cannot be sent");
        }
        app.subscriptions.insert(subscription);
    }
    if !waiting.is_empty() {
        app.consumers.spawn(supervised("plugin loading", load_plugins(app.clone(), waiting)));
    }
    Ok(())
}

/// Compiles each stored context only once at startup, since most subscriptions share the same one.
struct Known {
    terms: HashMap<String, String>,
    made: HashMap<(String, String), Arc<Context>>,
}

impl Known {
    async fn load(app: &App) -> anyhow::Result<Self> {
        // Delete the terms that only deleted subscriptions used.
        let sql = "DELETE FROM ngsi_terms WHERE id NOT IN
                     (SELECT part.value ->> 0 FROM ngsi_subscription, json_each(ngsi_subscription.context) AS part)";
        app.writer.delete_rows(vec![Statement { sql, values: Vec::new() }]).await?;
        let terms = sqlx::query_as("SELECT id, body FROM ngsi_terms").fetch_all(&app.store).await?;
        Ok(Self { terms: terms.into_iter().collect(), made: HashMap::new() })
    }

    fn contexts(&mut self, stored: &str) -> anyhow::Result<[Arc<Context>; 2]> {
        let [own, told_in]: [(String, String); 2] = serde_json::from_str(stored)?;
        let mut context = |place: (String, String)| {
            if let Some(known) = self.made.get(&place) {
                return Ok(known.clone());
            }
            let body = self.terms.get(&place.0).context("the stored context of a subscription is missing")?;
            let context = Arc::new(Context::restored(&place.1, body)?);
            self.made.insert(place, context.clone());
            anyhow::Ok(context)
        };
        Ok([context(own)?, context(told_in)?])
    }
}

/// Returns the value of a subscription's `context` column, and the statements that store the terms it refers to.
fn contexts(terms: &Terms) -> (Column, Vec<Statement>) {
    let (mut places, mut statements) = (Vec::new(), Vec::new());
    for context in [&terms.context, &terms.told_in] {
        let (id, body) = context.stored();
        places.push(json!([id, context.url]));
        let sql = "INSERT OR IGNORE INTO ngsi_terms(id, body) VALUES (?, ?)";
        statements.push(Statement { sql, values: vec![Column::Text(id), Column::Text(body)] });
    }
    (Column::Text(Value::from(places).to_string()), statements)
}

/// Loads plugins in the background, since they may have to be compiled. Then releases the messages held in the
/// meantime.
async fn load_plugins(app: Arc<App>, waiting: Vec<Arc<Subscription>>) {
    for subscription in waiting {
        let tenant = &subscription.topic.tenant;
        let Some(before) = app.routes.get(tenant, subscription.row) else { continue };
        let loading = SubscriptionPluginLoader { registry: &app.registry, tenant, mode: LoadMode::Lenient };
        let loaded = app.stopping.run_until_cancelled(route(loading, &subscription, before.extension.clone())).await;
        match loaded {
            None => return,
            Some(Ok(route)) => {
                let subscribing = app.subscription_lock.lock().await;
                // A PATCH may have replaced the plugins in the meantime.
                if app.routes.get(tenant, subscription.row).is_some_and(|now| Arc::ptr_eq(&now, &before)) {
                    app.routes.replace(Arc::new(route));
                }
                drop(subscribing);
                app.pipeline.release(tenant, [subscription.row]).await;
            }
            Some(Err(error)) => {
                tracing::error!(%tenant, subscription = %subscription.id, %error, "the subscription's plugins cannot be loaded");
            }
        }
    }
}

/// Starts the push consumer that notifies the subscription's endpoint.
async fn begin(app: &App, subscription: &Arc<Subscription>) -> Result<(), Error> {
    let notifier = SubscriptionNotifier::new(app, subscription.clone());
    app.pushes.spawn_with_notifier(&subscription.topic, CONSUMER, Arc::new(notifier)).await?;
    Ok(())
}

/// Loads the plugins of a subscription and builds its route for the engine.
async fn route(
    loading: SubscriptionPluginLoader<'_>,
    subscription: &Subscription,
    mut extension: SubscriptionExtension,
) -> Result<SubscriptionRoute, PluginLoadError> {
    let row = subscription.row;
    let filters = loading.load_list(World::Filter, &mut extension.filters, row, "tidegate.filters").await?;
    let transforms = loading.load_list(World::Transform, &mut extension.transforms, row, "tidegate.transforms").await?;
    let metadata = match &mut extension.metadata {
        None => None,
        Some(named) => Some(loading.load(World::Metadata, named, row, "tidegate.metadata").await?),
    };
    let topic = subscription.topic.clone();
    Ok(SubscriptionRoute {
        id: row,
        topic,
        extension,
        filters,
        implicit_filters: 0,
        transforms,
        metadata,
        canary: None,
    })
}

/// Parses the fields of a subscription, which are in the terms of `context`.
async fn read(
    app: &App,
    tenant: &Tenant,
    members: Map<String, Value>,
    context: Arc<Context>,
    subscriber: Option<Arc<str>>,
) -> Result<Terms, Error> {
    let told_in = match members.get("jsonldContext") {
        None => context.clone(),
        Some(url @ Value::String(text)) if is_uri(text) => app.contexts.context(tenant, url).await?,
        Some(_) => return Err(Error::bad("jsonldContext: must be a URL")),
    };
    let meaning = Meaning::read(&members, &context)?;
    Ok(Terms { members, context, told_in, meaning, subscriber })
}

/// Rejects a subscription whose notifications could never be sent.
fn check(app: &App, terms: &Terms) -> Result<(), Error> {
    if terms.meaning.is_expired(app.clock.now_ms()) {
        return Err(Error::bad("expiresAt: must be in the future"));
    }
    check_endpoint(app, terms)
}

fn check_endpoint(app: &App, terms: &Terms) -> Result<(), Error> {
    let endpoint = &terms.meaning.endpoint;
    let checked = app.pushes.check(&endpoint.place()).and_then(|()| match &endpoint.address {
        Address::Mqtt(address) => address.check(),
        Address::Http(_) => Ok(()),
    });
    checked.map_err(|invalid| invalid.within("notification.endpoint").into())
}

/// Keeps the stored `q` if the client sends back what a GET returned. Rejects a `q` that cannot be expressed in the
/// subscription's context.
fn check_query(new: &mut Map<String, Value>, context: &Arc<Context>, old: &Terms) -> Result<(), Error> {
    if new.get("q") == translated(&old.members, &old.context, context).get("q") {
        new.remove("q");
    }
    match new.get("q").and_then(Value::as_str) {
        Some(query) if ValueQuery::translated(query, context, &old.context).is_none() => {
            let own = old.context.reference();
            Err(Error::bad(format!("q: has a path for which the context of the subscription has no terms: {own}")))
        }
        _ => Ok(()),
    }
}

fn existing(app: &App, asker: &Asker, id: &str) -> Result<Arc<Subscription>, Error> {
    if !is_uri(id) {
        return Err(Error::bad(format!("id: '{id}' is not a URI")));
    }
    let subscription = app.subscriptions.get(asker.existing(app)?, id);
    subscription.ok_or_else(|| Error::not_found(format!("there is no subscription {id}")))
}

fn object(document: &Document) -> Result<Map<String, Value>, Error> {
    serde_json::from_slice(&document.text).map_err(|error| InvalidInput::unreadable("", error.to_string()).into())
}

fn insert(subscription: &Subscription, terms: &Terms, context: Column, extension: &SubscriptionExtension) -> Statement {
    Statement {
        sql: "INSERT INTO ngsi_subscription(id, tenant, name, context, body, plugins, status, created, subscriber)
              VALUES (?, ?, ?, ?, ?, ?, '{}', ?, ?)",
        values: vec![
            Column::Int(subscription.row.cast_signed()),
            Column::Text(subscription.topic.tenant.to_string()),
            Column::Text(subscription.id.to_string()),
            context,
            Column::Text(json!(terms.members).to_string()),
            Column::Text(plugins(extension)),
            Column::Int(subscription.created_ms),
            subscriber_column(terms),
        ],
    }
}

fn subscriber_column(terms: &Terms) -> Column {
    terms.subscriber.as_ref().map_or(Column::Null, |user| Column::Text(user.to_string()))
}

fn plugins(extension: &SubscriptionExtension) -> String {
    serde_json::to_string(extension).expect("invariant: an extension serializes")
}

/// Restores the password in the endpoint URI if the client sends back the masked URI from a GET.
fn restore_uri(new: &mut Map<String, Value>, old: &Terms) {
    let uri = new.get_mut("notification").and_then(|notification| notification.pointer_mut("/endpoint/uri"));
    if let (Some(uri), Address::Mqtt(address)) = (uri, &old.meaning.endpoint.address)
        && *uri == address.to_string()
    {
        *uri = address.unredacted().into();
    }
}

/// Renders a subscription for a response, in the terms of `context`.
fn render(
    app: &App,
    asker: &Asker,
    subscription: &Subscription,
    context: &Arc<Context>,
    accept: Accept,
    system: bool,
) -> Value {
    let terms = subscription.terms();
    let now_ms = app.clock.now_ms();
    let mut shown = translated(&terms.members, &terms.context, context);
    shown.insert("id".to_owned(), json!(subscription.id));
    let status = match &terms.meaning {
        meaning if meaning.is_expired(now_ms) => "expired",
        meaning if meaning.is_active => "active",
        _ => "paused",
    };
    shown.insert("status".to_owned(), status.into());
    if terms.meaning.interval.is_none() {
        shown.entry("notificationTrigger").or_insert_with(|| json!(["attributeCreated", "attributeUpdated"]));
    }
    shown.insert("jsonldContext".to_owned(), terms.told_in.reference().into());
    if let Some(Value::Object(notification)) = shown.get_mut("notification") {
        subscription.status().tell(notification);
        if let Address::Mqtt(address) = &terms.meaning.endpoint.address {
            notification["endpoint"]["uri"] = address.to_string().into();
        }
    }
    let route = app.routes.get(&subscription.topic.tenant, subscription.row);
    if let Some(extension) = route.as_ref().and_then(|route| route.extension.to_json()) {
        shown.insert("tidegate".to_owned(), serde_json::to_value(extension).unwrap_or_default());
    }
    if !asker.may_write() {
        secrets::hide(&mut shown);
    }
    if system {
        shown.insert("createdAt".to_owned(), timestamps::format_ms(subscription.created_ms).into());
    }
    if accept == Accept::JsonLd {
        shown.insert("@context".to_owned(), context.reference().into());
    }
    Value::Object(shown)
}
