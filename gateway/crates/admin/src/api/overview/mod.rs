//! `/tidegate/v1/overview`: the state of a tenant in one response, and its traffic of the last hour.
//!
//! Each part is included only if the user's roles allow the same information on its own route. The console asks every
//! two seconds, so the parts come from memory, except for a few totals that are cached.

mod counters;
mod history;
mod losses;
mod nodes;
mod readings;
mod stored_totals;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use serde_json::{Map, Value, json};
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::error::ApiError;
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::problem::Problem;
use tidegate_server::http::routes::route;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::MissedTickBehavior;

use self::counters::Series;
use self::history::{Rates, SAMPLE_INTERVAL, TrafficHistory};
use self::readings::Readings;
use self::stored_totals::StoredTotalsCache;
use super::storage::retention;
use super::topics::{monitored_statistics, round_to_hundredths};
use crate::monitoring::endpoint_health::EndpointHealth;
use crate::monitoring::status;
use crate::monitoring::store_forecast::StoreUsage;
use crate::routes::AdminRoute;
use crate::{AdminState, AdminStateExtractor};

/// What the overview keeps between requests. It is only in memory.
#[derive(Default)]
pub struct OverviewState {
    traffic: Arc<Mutex<TrafficHistory>>,
    stored_totals: StoredTotalsCache,
}

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        route("/tidegate/v1/overview", "GET", get(get_overview)),
        route("/tidegate/v1/overview/history", "GET", get(get_history)),
    ]
}

/// Samples the counters of all tenants until the gateway stops.
pub async fn record_history(app: Arc<AdminState>) {
    let record = async {
        let mut traffic = app.overview.traffic.lock().await;
        traffic.start(Readings::collect(&app, None).persistent_counters());
        drop(traffic);
        let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + SAMPLE_INTERVAL, SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            // A failure is logged, and the next sample covers both intervals.
            let _ = with_history(&app, |app, traffic| {
                traffic.record(&Readings::collect(app, None).counters(), Instant::now());
                traffic.retain_tenants(|tenant| app.auth.has_tenant(tenant));
            })
            .await;
        }
    };
    app.stopping.run_until_cancelled(record).await;
}

/// Runs `work`, which reads the statistics, on a blocking thread: with thousands of topics it takes milliseconds.
///
/// The lock limits all overviews together to one thread. It also keeps a reading from being older than the last sample,
/// which would look like a counter that has restarted.
async fn with_history<T: Send + 'static>(
    app: &Arc<AdminState>,
    work: impl FnOnce(&AdminState, &mut TrafficHistory) -> T + Send + 'static,
) -> Result<T, Problem> {
    let mut traffic = app.overview.traffic.clone().lock_owned().await;
    let app = app.clone();
    spawn_blocking(move || work(&app, &mut traffic)).await.map_err(|error| {
        tracing::error!(%error, "failed to collect the overview");
        Problem::internal("failed to collect the overview")
    })
}

/// GET: any user may ask, and gets the parts that their roles allow.
async fn get_overview(State(app): AdminStateExtractor, caller: Caller) -> Result<Response, ApiError> {
    Ok(ok(&render(&app, &caller.principal).await?))
}

/// GET: returns one value per interval for each series, oldest first. The last interval is still running.
async fn get_history(State(app): AdminStateExtractor, caller: Caller) -> Result<Response, ApiError> {
    let user = &caller.principal;
    if !status::sees_all_tenants(user) {
        user.require(Role::TenantStatisticsRead)?;
    }
    let reader = user.clone();
    let (samples, elapsed) = with_history(&app, move |app, traffic| {
        let counters = Readings::visible_to(app, &reader).counters();
        (traffic.samples(&reader.tenant, status::sees_all_tenants(&reader), &counters), traffic.sampled_at().elapsed())
    })
    .await?;
    let column = |series: Series| samples.iter().map(|sample| sample[series as usize]).collect();
    let series: Map<_, _> = visible_series(user).map(|series| (series.as_str().to_owned(), column(series))).collect();
    let covered = elapsed + SAMPLE_INTERVAL * (samples.len() as u32 - 1);
    Ok(ok(&json!({
        "start": format_ms(app.clock.now_ms() - covered.as_millis() as i64),
        "intervalSeconds": SAMPLE_INTERVAL.as_secs(),
        "series": series,
    })))
}

fn visible_series(user: &Principal) -> impl Iterator<Item = Series> {
    // The gateway does not count stored objects by tenant.
    Series::ALL.into_iter().filter(|series| *series != Series::Stored || status::sees_all_tenants(user))
}

/// The overview, with the parts that `user` may see.
pub(crate) async fn render(app: &Arc<AdminState>, user: &Principal) -> Result<Value, Problem> {
    let mut overview = json!({"time": format_ms(app.clock.now_ms())});
    let totals = app.overview.stored_totals.get(app, user).await;
    if let Some(devices) = totals.devices {
        overview["devices"] = devices.into();
    }
    if let Some([critical, major, minor, warning]) = totals.open_alarms {
        overview["alarms"] = json!({"critical": critical, "major": major, "minor": minor, "warning": warning});
    }
    if let Some(usage) = totals.usage {
        overview["disk"] = render_disk(app, usage);
    }
    let roles = [Role::TidegateInputAdmin, Role::Notification2Admin, Role::TidegateMqttAdmin];
    if !status::reads_statistics(user) && !roles.into_iter().any(|role| user.allows(role)) {
        return Ok(overview);
    }
    let user = user.clone();
    with_history(app, move |app, traffic| {
        add_message_path(&mut overview, app, traffic, &user, totals.usage);
        overview
    })
    .await
}

/// Adds the parts that come from memory.
fn add_message_path(
    overview: &mut Value,
    app: &AdminState,
    traffic: &TrafficHistory,
    user: &Principal,
    usage: Option<StoreUsage>,
) {
    let readings = Readings::visible_to(app, user);
    let rates = traffic.rates(&readings.counters(), Instant::now());
    let endpoints = EndpointHealth::collect(app, &readings.topics);
    if status::sees_all_tenants(user) {
        overview["version"] = env!("CARGO_PKG_VERSION").into();
        overview["uptimeSeconds"] = (app.clock.monotonic_ms() / 1000).into();
    }
    if status::reads_statistics(user) {
        overview["health"] = if status::sees_all_tenants(user) && app.auth.has_several_tenants() {
            let all_topics = monitored_statistics(app, None);
            status::report(app, user, usage, &all_topics, &EndpointHealth::collect(app, &all_topics))
        } else {
            status::report(app, user, usage, &readings.topics, &endpoints)
        };
        overview["traffic"] = render_traffic(&rates, user);
        overview["backlog"] = rates.total(Series::Backlog).0.into();
    }
    if status::reads_statistics(user) || user.allows(Role::TidegateMqttAdmin) {
        overview["mqtt"] = render_broker(app, user, &readings, &rates);
    }
    if user.allows(Role::TidegateInputAdmin) {
        overview["inputs"] = nodes::render_inputs(&readings, &rates, app.clock.now_ms());
    }
    if status::reads_statistics(user) || user.allows(Role::Notification2Admin) {
        overview["topics"] = nodes::render_topics(app, user, &readings.topics, &endpoints, &rates);
    }
    overview["losses"] = losses::render(&readings.losses, user, &rates);
}

fn render_traffic(rates: &Rates, user: &Principal) -> Value {
    let render = |series: Series| {
        let (count, rate) = rates.total(series);
        (series.as_str().to_owned(), json!({"count": count, "rate": round_to_hundredths(rate)}))
    };
    Value::Object(visible_series(user).filter(|series| *series != Series::Backlog).map(render).collect())
}

fn render_broker(app: &AdminState, user: &Principal, readings: &Readings, rates: &Rates) -> Value {
    let statistics = readings.brokers.first();
    let (published, rate) = rates.total(Series::Published);
    let mut broker = json!({
        "clients": statistics.map_or(0, |broker| broker.clients),
        "sessions": statistics.map_or(0, |broker| broker.sessions),
        "retainedMessages": statistics.map_or(0, |broker| broker.retained_messages),
        "published": published,
        "rate": round_to_hundredths(rate),
    });
    let listener = |name: &str| {
        app.listeners.split(", ").find_map(|listener| listener.strip_prefix(name)?.parse::<SocketAddr>().ok())
    };
    let plain_or_tls = listener("mqtt ").map(|addr| (addr, false)).or(listener("mqtts ").map(|addr| (addr, true)));
    if status::sees_all_tenants(user) || user.allows(Role::TidegateMqttAdmin) {
        broker["listener"] = plain_or_tls
            .map(|(addr, tls)| json!({"port": addr.port(), "tls": tls, "loopback": addr.ip().is_loopback()}))
            .into();
    }
    broker
}

fn render_disk(app: &AdminState, usage: StoreUsage) -> Value {
    let StoreUsage { size, used, capacity, full_in, has_forecast, history } = usage;
    json!({
        "usedBytes": used,
        "capacityBytes": capacity,
        "availableBytes": size.available,
        "hasForecast": has_forecast,
        "fullInSeconds": full_in.map(|time| time.as_secs()),
        "whenFull": app.config.retention.when_full,
        "retention": retention::render(app, history),
    })
}
