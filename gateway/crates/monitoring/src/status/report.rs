//! The route of the status, and its response.

use std::time::Instant;

use axum::extract::State;
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::message::Tenant;
use tidegate_base::problems::{Component, Condition, ItemKind, Subject};
use tidegate_core::error::ApiError;
use tidegate_engine::backlog::TopicStatistics;
use tidegate_feature::status::{StatusProblem, StatusSection};
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::access::{Principal, Role, Roles};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::problem::Problem;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tidegate_store::refresh_damaged_chunks;

use super::checks::{SharedChecks, collect_status, sees_all_tenants};
use super::connection_checks::{RecentRefusals, RefusedLogin};
use super::lines::{OK, StatusLine};
use super::remedies::remedy;
use super::value_checks::{check_clocks, check_missing_values, check_values};
use crate::endpoint_health::EndpointHealth;
use crate::queue_statistics::monitored_statistics;
use crate::store_forecast::StoreUsage;

/// The path of the status.
pub const STATUS_PATH: &str = "/tidegate/v1/status";

/// The gateway's health.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// Whether every component is `ok`.
    #[serde(default)]
    is_well: bool,
    /// One entry for each healthy component, and one for each problem (at most six per component).
    pub parts: Vec<StatusPart>,
    /// Up to 20 groups of recently refused logins, problems first. `user`, `address` and `clientId` need
    /// ROLE_TIDEGATE_OPERATOR, or ROLE_USER_MANAGEMENT_ADMIN or ROLE_TIDEGATE_MQTT_ADMIN in the group's tenant.
    #[serde(skip_deserializing)]
    refused_logins: Vec<RefusedLogin>,
}

/// A healthy component, or one problem.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct StatusPart {
    /// The component, such as `gateway`, `inputs`, `consumers` or `disk`.
    pub part: String,
    /// `ok`, or the problem as `tidegate status` shows it.
    pub state: String,
    /// A human-readable explanation.
    pub about: String,
    /// The problem in one plain sentence. It has no counts or times, so it stays the same while the problem lasts.
    /// Absent if the state is `ok`.
    #[serde(skip_serializing_if = "Option::is_none")]
    summary: Option<String>,
    /// The item that has the problem, if it belongs to the caller's tenant. Absent for a component as a whole.
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<ProblemSubject>,
    /// What to do about the problem, in general terms. `about` may have a command for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    remedy: Option<String>,
    /// Present if the problem is only that announced devices wait for approval.
    #[serde(rename = "awaitsApproval", default, skip_serializing_if = "std::ops::Not::not")]
    awaits_approval: bool,
}

/// An item of the set-up.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
struct ProblemSubject {
    /// Such as `input`, `rule`, `output`, `queue` or `consumer`.
    kind: String,
    /// For a consumer, its name followed by ` of ` and the name of its queue.
    name: String,
}

impl StatusPart {
    fn new(line: StatusLine) -> Self {
        let subject = match line.subject {
            Some(Subject::Item(ItemKind::Replay, name)) => Some(("replay", name)),
            Some(Subject::Item(kind, name)) => Some((kind.as_str(), name)),
            _ => None,
        };
        Self {
            part: line.section.to_owned(),
            state: line.state.to_owned(),
            about: line.description,
            summary: line.sentence.map(|sentence| format!("{sentence}.")),
            subject: subject.map(|(kind, name)| ProblemSubject { kind: kind.to_owned(), name }),
            remedy: line.remedy.map(str::to_owned),
            awaits_approval: line.awaits_approval,
        }
    }

    /// Whether the component needs no attention.
    pub fn is_ok(&self) -> bool {
        self.state == OK
    }
}

/// Who may read the status and the queues. The first role covers only the user's own tenant.
pub const STATISTICS_READERS: Access =
    Access::AnyRole(&[Role::TenantStatisticsRead, Role::TidegateMetricsRead, Role::TidegateOperator]);

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![HttpRoute::new(STATUS_PATH).get(STATISTICS_READERS, get, describe_get).stateless()]
}

fn describe_get() -> Operation {
    Operation::new("Operation of the gateway", "Get the gateway's health and a list of problems")
        .description("Users who can read the metrics see the whole gateway. Other users see only their own tenant.")
        .response(200, "The health status.", schema::<Status>())
}

async fn get(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    let sees_all_tenants = sees_all_tenants(&caller.principal);

    refresh_damaged_chunks(&app.store).await;
    let usage = if sees_all_tenants { StoreUsage::read(&app).await } else { None };
    let values = check_values(&app, &caller.principal).await;
    // With thousands of topics this takes milliseconds, so keep it off the async runtime.
    let collect = move || {
        let topics = monitored_statistics(&app, (!sees_all_tenants).then_some(&caller.principal.tenant));
        let mut status = report(&app, &caller.principal, usage, &topics, &EndpointHealth::collect(&app, &topics));
        status.parts.extend(values.into_iter().chain(check_clocks(&app, &caller.principal)).map(StatusPart::new));
        status
    };
    Ok(ok(&tokio::task::spawn_blocking(collect).await.map_err(|error| {
        tracing::error!(%error, "failed to collect the status");
        Problem::internal("failed to collect the status")
    })?))
}

/// Renders the status. `topics` and `endpoints` are those of the tenants that `principal` may see.
pub fn report(
    app: &Gateway,
    principal: &Principal,
    usage: Option<StoreUsage>,
    topics: &[TopicStatistics],
    endpoints: &EndpointHealth,
) -> Status {
    let shared = sees_all_tenants(principal).then_some(SharedChecks { usage });
    let (mut sections, logins) = run_checks(app, principal, shared, topics, endpoints);
    sections.push(StatusSection::new(Component::Values, check_missing_values(app, principal, false)));
    let parts: Vec<_> = sections.into_iter().flat_map(StatusLine::list).map(StatusPart::new).collect();
    Status { is_well: parts.iter().all(StatusPart::is_ok), parts, refused_logins: logins.render() }
}

/// How much the description of a problem may quote.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ProblemViewer {
    /// As much as a user without roles sees.
    Anybody,
    /// As much as the tenant's administrator sees, but nothing of other tenants or of the audit log.
    Administrator,
}

/// A problem of one tenant.
pub struct TenantProblem {
    /// What has the problem.
    pub subject: Subject,
    /// What is wrong.
    pub condition: Condition,
    /// The details, as far as the viewer may see them.
    pub description: String,
    /// What to do about it, in general terms.
    pub remedy: &'static str,
}

/// Returns all problems of one tenant. It must run on a blocking thread.
pub fn tenant_problems(
    app: &Gateway,
    tenant: &Tenant,
    viewer: ProblemViewer,
    shared: Option<SharedChecks>,
    topics: &[TopicStatistics],
    endpoints: &EndpointHealth,
) -> Vec<TenantProblem> {
    let mut principal = Caller::internal(tenant, "").principal;
    if viewer == ProblemViewer::Administrator {
        let is_local =
            |role: &Role| !matches!(role, Role::TidegateOperator | Role::TidegateMetricsRead | Role::TidegateAuditRead);
        principal.roles = Roles::all_for_tenant(tenant).iter().filter(is_local).collect();
    }
    let (mut sections, _) = run_checks(app, &principal, shared, topics, endpoints);
    sections.push(StatusSection::new(Component::Values, check_missing_values(app, &principal, true)));
    let mut problems = Vec::new();
    for section in sections {
        for StatusProblem { state: condition, subject, description, .. } in section.problems {
            let remedy = remedy(section.name, subject.as_ref(), condition);
            let subject = subject.unwrap_or(Subject::Component(section.name));
            problems.push(TenantProblem { subject, condition, description, remedy });
        }
    }
    problems
}

fn run_checks<'a>(
    app: &Gateway,
    principal: &'a Principal,
    shared: Option<SharedChecks>,
    topics: &[TopicStatistics],
    endpoints: &EndpointHealth,
) -> (Vec<StatusSection>, RecentRefusals<'a>) {
    let broker_stats = app.broker.statistics();
    let has_mqtt_clients = |tenant: &str| {
        broker_stats.iter().any(|statistics| statistics.tenant.as_str() == tenant && statistics.clients > 0)
    };
    let history = app.refused_logins.history();
    let logins = RecentRefusals::new(history, principal, sees_all_tenants(principal), has_mqtt_clients, Instant::now());
    let sections = collect_status(app, principal, shared, topics, endpoints, broker_stats, &logins);
    (sections, logins)
}
