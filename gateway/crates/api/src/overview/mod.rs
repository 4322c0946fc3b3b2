//! `/tidegate/v1/overview`: the state of a tenant in one response, and its traffic of the last hour.
//!
//! Each part is included only if the user's roles allow the same information on its own route. The console asks every
//! two seconds, so the parts come from memory, except for a few totals that are cached.

mod counters;
mod history;
mod losses;
mod nodes;
mod readings;
mod responses;
mod stored_totals;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::State;
use axum::response::Response;
use futures_util::future::BoxFuture;
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::error::ApiError;
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::problem::Problem;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::MissedTickBehavior;

use self::counters::Series;
use self::history::{Rates, SAMPLE_INTERVAL, TrafficHistory};
use self::readings::Readings;
pub(crate) use self::responses::Overview;
use crate::state::ApiState;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_monitoring::endpoint_health::EndpointHealth;
use tidegate_monitoring::queue_statistics::monitored_statistics;
use tidegate_monitoring::status;
use tidegate_monitoring::store_forecast::StoreUsage;

use self::responses::{
    BrokerListener, BrokerOverview, BySeries, DiskOverview, HistorySeries, IntervalCounts, OpenAlarms, OverviewCounter,
    OverviewHistory,
};
use self::stored_totals::StoredTotalsCache;
use super::storage::retention;
use super::topics::round_to_hundredths;

const TAG: &str = "Operation of the gateway";

/// What the overview keeps between requests. It is only in memory.
#[derive(Default)]
pub(crate) struct OverviewState {
    traffic: Arc<Mutex<TrafficHistory>>,
    stored_totals: StoredTotalsCache,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new("/tidegate/v1/overview").get(Access::AnyUser, get_overview, describe_get_overview),
        HttpRoute::new("/tidegate/v1/overview/history").get(
            status::STATISTICS_READERS,
            get_history,
            describe_get_history,
        ),
    ]
}

/// Samples the counters of all tenants until the gateway stops.
pub(crate) fn record_history(app: Arc<Gateway>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let record = async {
            let mut traffic = app.state::<ApiState>().overview.traffic.lock().await;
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
    })
}

/// Runs `work`, which reads the statistics, on a blocking thread: with thousands of topics it takes milliseconds.
///
/// The lock limits all overviews together to one thread. It also keeps a reading from being older than the last sample,
/// which would look like a counter that has restarted.
async fn with_history<T: Send + 'static>(
    app: &Arc<Gateway>,
    work: impl FnOnce(&Gateway, &mut TrafficHistory) -> T + Send + 'static,
) -> Result<T, Problem> {
    let mut traffic = app.state::<ApiState>().overview.traffic.clone().lock_owned().await;
    let app = app.clone();
    spawn_blocking(move || work(&app, &mut traffic)).await.map_err(|error| {
        tracing::error!(%error, "failed to collect the overview");
        Problem::internal("failed to collect the overview")
    })
}

fn describe_get_overview() -> Operation {
    Operation::new(TAG, "Get the state of the tenant's site")
        .description("Any user may ask. The response has only the parts that the user's roles allow.")
        .response(200, "The overview.", schema::<Overview>())
        .without_errors(&[403])
}

async fn get_overview(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    Ok(ok(&render(&app, &caller.principal).await?))
}

fn describe_get_history() -> Operation {
    Operation::new(TAG, "Get the tenant's traffic of the last hour")
        .description("The history is kept in memory, and begins when the gateway starts.")
        .response(200, "The history.", schema::<OverviewHistory>())
}

async fn get_history(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    let user = &caller.principal;

    let reader = user.clone();
    let (samples, elapsed) = with_history(&app, move |app, traffic| {
        let counters = Readings::visible_to(app, &reader).counters();
        (traffic.samples(&reader.tenant, status::sees_all_tenants(&reader), &counters), traffic.sampled_at().elapsed())
    })
    .await?;
    let column = |series: Series| IntervalCounts(samples.iter().map(|sample| sample[series as usize]).collect());
    let traffic = BySeries::new(status::sees_all_tenants(user), column);
    let covered = elapsed + SAMPLE_INTERVAL * (samples.len() as u32 - 1);
    Ok(ok(&OverviewHistory {
        start: format_ms(app.clock.now_ms() - covered.as_millis() as i64),
        interval_seconds: SAMPLE_INTERVAL.as_secs(),
        series: HistorySeries { traffic, backlog: column(Series::Backlog) },
    }))
}

/// The overview, with the parts that `user` may see.
pub(crate) async fn render(app: &Arc<Gateway>, user: &Principal) -> Result<Overview, Problem> {
    let time = format_ms(app.clock.now_ms());
    let totals = app.state::<ApiState>().overview.stored_totals.get(app, user).await;
    let mut overview = Overview {
        time,
        devices: totals.devices,
        alarms: totals.open_alarms.map(|[critical, major, minor, warning]| OpenAlarms {
            critical,
            major,
            minor,
            warning,
        }),
        disk: totals.usage.map(|usage| render_disk(app, usage)),
        ..Overview::default()
    };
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
    overview: &mut Overview,
    app: &Gateway,
    traffic: &TrafficHistory,
    user: &Principal,
    usage: Option<StoreUsage>,
) {
    let readings = Readings::visible_to(app, user);
    let rates = traffic.rates(&readings.counters(), Instant::now());
    let endpoints = EndpointHealth::collect(app, &readings.topics);
    if status::sees_all_tenants(user) {
        overview.version = Some(env!("CARGO_PKG_VERSION"));
        overview.uptime_seconds = Some(app.clock.monotonic_ms().unsigned_abs() / 1000);
    }
    if status::reads_statistics(user) {
        let health = if status::sees_all_tenants(user) && app.auth.has_several_tenants() {
            let all_topics = monitored_statistics(app, None);
            status::report(app, user, usage, &all_topics, &EndpointHealth::collect(app, &all_topics))
        } else {
            status::report(app, user, usage, &readings.topics, &endpoints)
        };
        overview.health = Some(health);
        overview.traffic = Some(render_traffic(&rates, user));
        overview.backlog = Some(rates.total(Series::Backlog).0);
    }
    if status::reads_statistics(user) || user.allows(Role::TidegateMqttAdmin) {
        overview.mqtt = Some(render_broker(app, user, &readings, &rates));
    }
    if user.allows(Role::TidegateInputAdmin) {
        overview.inputs = Some(nodes::render_inputs(&readings, &rates, app.clock.now_ms()));
    }
    if status::reads_statistics(user) || user.allows(Role::Notification2Admin) {
        overview.topics = Some(nodes::render_topics(app, user, &readings.topics, &endpoints, &rates));
    }
    overview.losses = Some(losses::render(&readings.losses, user, &rates));
}

fn render_traffic(rates: &Rates, user: &Principal) -> BySeries<OverviewCounter> {
    BySeries::new(status::sees_all_tenants(user), |series| {
        let (count, rate) = rates.total(series);
        OverviewCounter { count, rate: round_to_hundredths(rate) }
    })
}

fn render_broker(app: &Gateway, user: &Principal, readings: &Readings, rates: &Rates) -> BrokerOverview {
    let statistics = readings.brokers.first();
    let (published, rate) = rates.total(Series::Published);
    let sees_listener = status::sees_all_tenants(user) || user.allows(Role::TidegateMqttAdmin);
    BrokerOverview {
        clients: statistics.map_or(0, |broker| broker.clients),
        sessions: statistics.map_or(0, |broker| broker.sessions),
        retained_messages: statistics.map_or(0, |broker| broker.retained_messages),
        published,
        rate: round_to_hundredths(rate),
        listener: sees_listener.then(|| listener_for_devices(app)),
    }
}

fn listener_for_devices(app: &Gateway) -> Option<BrokerListener> {
    let listeners = [find_listener(app, "mqtt ", false), find_listener(app, "mqtts ", true)];
    listeners.into_iter().flatten().min_by_key(|listener| listener.loopback)
}

fn find_listener(app: &Gateway, prefix: &str, tls: bool) -> Option<BrokerListener> {
    let address: SocketAddr =
        app.listeners.summary.split(", ").find_map(|listener| listener.strip_prefix(prefix)?.parse().ok())?;
    Some(BrokerListener { port: address.port(), tls, loopback: address.ip().is_loopback() })
}

fn render_disk(app: &Gateway, usage: StoreUsage) -> DiskOverview {
    DiskOverview {
        used_bytes: usage.used,
        capacity_bytes: usage.capacity,
        available_bytes: usage.size.available,
        has_forecast: usage.has_forecast,
        full_in_seconds: usage.full_in.map(|time| time.as_secs()),
        when_full: app.config.retention.when_full,
        retention: retention::render(app, usage.history),
    }
}
