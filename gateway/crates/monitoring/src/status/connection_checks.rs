//! The `logins` and `connections` lines of the status: clients that were refused, or closed at a limit.

use std::time::{Duration, Instant};

use schemars::JsonSchema;
use serde::Serialize;
use tidegate_base::message::Tenant;
use tidegate_base::problems::Condition;
use tidegate_base::telemetry::escape_controls;
use tidegate_base::text::pluralize;
use tidegate_base::time::timestamps::format_duration;
use tidegate_feature::status::{REFUSAL_WARNING_PERIOD, StatusProblem, StatusProblems, abbreviate_list, tenant_suffix};
use tidegate_server::access::limits::{ConnectionLimit, Offender};
use tidegate_server::access::refusal_history::{
    LoginFailure, LoginProtocol, REPEATED_REFUSALS, RefusalGroup, RefusalKey,
};
use tidegate_server::access::{DEFAULT_TENANT, Principal, Role};

/// The number of groups in `refusedLogins`.
const MAX_LISTED_REFUSALS: usize = 20;
/// The limit for how long a device that retries rarely stays in the report.
const MAX_WARNING_PERIOD: Duration = Duration::from_secs(24 * 3_600);

/// The recent refusals that one user may see, problems first.
pub(super) struct RecentRefusals<'a> {
    viewer: &'a Principal,
    refusals: Vec<RecentRefusal>,
}

struct RecentRefusal {
    group: RefusalGroup,
    age: Duration,
    is_problem: bool,
}

/// A group of refused logins.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub(super) struct RefusedLogin {
    #[schemars(extend("enum" = ["mqtt", "http", "websocket"]))]
    protocol: &'static str,
    /// Null if the client named no existing tenant.
    tenant: Option<String>,
    #[schemars(extend("enum" = [
        "wrong_password", "unknown_user", "no_credentials", "wrong_key", "invalid_token", "expired_token",
        "certificate", "protocol", "other"
    ]))]
    reason: &'static str,
    /// A human-readable explanation.
    about: String,
    count: u64,
    /// The time since the latest refusal.
    age_seconds: u64,
    /// Whether the group makes `isWell` false.
    is_problem: bool,
    /// Whether a client at this address has logged in since that may be the same one.
    has_logged_in: bool,
    /// Cut short if it may be a password.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-nullable" = true))]
    user: Option<Option<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-nullable" = true))]
    client_id: Option<Option<String>>,
}

/// Whether `viewer` may see that something happened to a client of `tenant`. A client that names no tenant would have
/// logged in to the default one.
fn is_visible(tenant: Option<&Tenant>, viewer: &Principal, sees_all_tenants: bool) -> bool {
    sees_all_tenants || tenant.map_or(DEFAULT_TENANT, Tenant::as_str) == viewer.tenant.as_str()
}

/// Whether `viewer` may see the names and addresses of clients. The metrics and statistics roles may not.
fn sees_clients(tenant: Option<&Tenant>, viewer: &Principal) -> bool {
    let manages_clients = viewer.allows(Role::UserManagementAdmin) || viewer.allows(Role::TidegateMqttAdmin);
    viewer.allows(Role::TidegateOperator) || (manages_clients && tenant == Some(&viewer.tenant))
}

impl<'a> RecentRefusals<'a> {
    /// `has_mqtt_clients` returns whether any client of a tenant is connected to the broker.
    pub(super) fn new(
        history: Vec<RefusalGroup>,
        viewer: &'a Principal,
        sees_all_tenants: bool,
        has_mqtt_clients: impl Fn(&str) -> bool,
        now: Instant,
    ) -> Self {
        let mut refusals = Vec::new();
        for group in history {
            let RefusalKey { protocol, tenant, failure, .. } = &group.key;
            let age = now.saturating_duration_since(group.latest_at);
            let is_repeated = group.unresolved() >= REPEATED_REFUSALS;
            // A device that wakes once an hour is still locked out between its attempts.
            let retry_period = if is_repeated { group.interval * 2 } else { Duration::ZERO };
            let is_recent = age < retry_period.clamp(REFUSAL_WARNING_PERIOD, MAX_WARNING_PERIOD);
            if !is_recent || !is_visible(tenant.as_ref(), viewer, sees_all_tenants) {
                continue;
            }
            // A port scanner also fails at the protocol, so a single such failure means nothing.
            let is_refused_device =
                *protocol == LoginProtocol::Mqtt && *failure != LoginFailure::Protocol && group.unresolved() > 0;
            let tenant = tenant.as_ref().map_or(DEFAULT_TENANT, Tenant::as_str);
            let is_problem = is_repeated || (is_refused_device && !has_mqtt_clients(tenant));
            refusals.push(RecentRefusal { group, age, is_problem });
        }
        refusals.sort_by_key(|refusal| !refusal.is_problem);
        Self { viewer, refusals }
    }

    /// Returns the summary and the problems.
    pub(super) fn check(&self) -> (String, Vec<StatusProblem>) {
        let problems = self.refusals.iter().filter(|refusal| refusal.is_problem);
        let to_problem = |refusal: &RecentRefusal| {
            StatusProblem::saying(self.sentence(&refusal.group.key), Condition::Refused, self.describe(refusal))
        };
        let problems = problems.map(to_problem).collect();
        let summary = self.refusals.first().map(|latest| match self.refusals.len() - 1 {
            0 => self.describe(latest),
            more => format!("{}; `--json` lists {}", self.describe(latest), pluralize(more, "other client")),
        });
        (summary.unwrap_or_default(), problems)
    }

    fn sentence(&self, RefusalKey { tenant, user, failure, .. }: &RefusalKey) -> String {
        let user = user.as_ref().filter(|_| sees_clients(tenant.as_ref(), self.viewer));
        let who = user.map_or_else(|| "A client".to_owned(), |user| format!("The user {user:?}"));
        let of_tenant = tenant.as_ref().map(|tenant| tenant_suffix(tenant, self.viewer)).unwrap_or_default();
        format!("{who}{of_tenant} cannot log in: {}", failure_names(*failure).1)
    }

    fn describe(&self, RecentRefusal { group, age, .. }: &RecentRefusal) -> String {
        let RefusalKey { protocol, address, tenant, user, failure } = &group.key;
        let (_, protocol) = protocol_names(*protocol);
        let mut text = pluralize(group.count as usize, &format!("refused {protocol} login"));
        let sees_client = sees_clients(tenant.as_ref(), self.viewer);
        if let Some(user) = user.as_ref().filter(|_| sees_client) {
            text += &format!(" as {user:?}");
        }
        if let Some(tenant) = tenant {
            text += &tenant_suffix(tenant, self.viewer);
        }
        if sees_client {
            text += &format!(" from {address}");
            if let Some(client_id) = group.client_id() {
                text += &format!(" (client id {client_id:?})");
            }
        }
        let (_, reason) = failure_names(*failure);
        let reason = explanation(group).filter(|_| sees_client).unwrap_or(reason);
        text += &format!(", most recently {} ago: {}", format_duration(age.as_secs()), escape_controls(reason));
        if group.unresolved() == 0 {
            text += "; a client at that address has logged in since";
        }
        text
    }

    /// The field `refusedLogins` of the status.
    pub(super) fn render(&self) -> Vec<RefusedLogin> {
        let render = |RecentRefusal { group, age, is_problem }: &RecentRefusal| {
            let RefusalKey { protocol, address, tenant, user, failure } = &group.key;
            let (reason, description) = failure_names(*failure);
            let sees_client = sees_clients(tenant.as_ref(), self.viewer);
            RefusedLogin {
                protocol: protocol_names(*protocol).0,
                tenant: tenant.as_ref().map(Tenant::to_string),
                reason,
                about: explanation(group).filter(|_| sees_client).unwrap_or(description).to_owned(),
                count: group.count,
                age_seconds: age.as_secs(),
                is_problem: *is_problem,
                has_logged_in: group.unresolved() == 0,
                user: sees_client.then(|| user.clone()),
                address: sees_client.then(|| address.to_string()),
                client_id: sees_client.then(|| group.client_id().map(str::to_owned)),
            }
        };
        self.refusals.iter().take(MAX_LISTED_REFUSALS).map(render).collect()
    }
}

/// The value of `protocol` in the API, and the protocol's name in descriptions.
fn protocol_names(protocol: LoginProtocol) -> (&'static str, &'static str) {
    match protocol {
        LoginProtocol::Http => ("http", "HTTP"),
        LoginProtocol::WebSocket => ("websocket", "WebSocket"),
        LoginProtocol::Mqtt => ("mqtt", "MQTT"),
    }
}

/// The value of `reason` in the API, and a description. The description contains no text from the client, so every
/// viewer may see it.
fn failure_names(failure: LoginFailure) -> (&'static str, &'static str) {
    match failure {
        LoginFailure::WrongPassword => ("wrong_password", "wrong password"),
        LoginFailure::UnknownUser => ("unknown_user", "unknown user"),
        LoginFailure::NoCredentials => ("no_credentials", "no credentials"),
        LoginFailure::WrongKey => ("wrong_key", "wrong API key or secret"),
        LoginFailure::InvalidToken => ("invalid_token", "invalid token"),
        LoginFailure::ExpiredToken => ("expired_token", "expired token"),
        LoginFailure::Certificate => ("certificate", "refused certificate"),
        LoginFailure::Protocol => ("protocol", "TLS or MQTT protocol error"),
        LoginFailure::Other => ("other", "refused for a reason other than the credentials"),
    }
}

/// The detailed reason of the latest refusal, if it adds to the description in [`failure_names`].
fn explanation(group: &RefusalGroup) -> Option<&str> {
    let says_more = !matches!(group.key.failure, LoginFailure::WrongPassword | LoginFailure::UnknownUser);
    Some(group.explanation.as_str()).filter(|explanation| says_more && !explanation.is_empty())
}

/// Reports the owners that lost connections at a limit. Recent losses are problems, and older ones appear only in the
/// summary.
pub(super) fn check_connections(
    offenders: &[Offender],
    viewer: &Principal,
    sees_all_tenants: bool,
    now: Instant,
) -> (String, StatusProblems) {
    let mut counts = Vec::new();
    let mut problems = Vec::new();
    for Offender { owner, limit, count, latest_at } in offenders {
        if !is_visible(owner.tenant(), viewer, sees_all_tenants) {
            continue;
        }
        let owner = if sees_clients(owner.tenant(), viewer) { owner.to_string() } else { "a client".to_owned() };
        let owner = escape_controls(&owner);
        counts.push(format!("{} of {owner} ({})", pluralize(*count as usize, "connection"), limit.as_str()));
        let age = now.saturating_duration_since(*latest_at);
        // A mobile link can break in the middle of a packet, and the client then sends it again.
        if age < REFUSAL_WARNING_PERIOD && *limit != ConnectionLimit::StalledPacket {
            let description = format!(
                "{owner} lost {}, most recently {} ago: {}; correct the client, or raise that setting",
                pluralize(*count as usize, "connection"),
                format_duration(age.as_secs()),
                limit.description()
            );
            problems.push((Condition::Limited, description));
        }
    }
    if counts.is_empty() {
        return (String::new(), problems);
    }
    (format!("closed at a limit since startup: {}", abbreviate_list(&counts)), problems)
}

#[cfg(test)]
mod tests {
    use tidegate_server::access::refusal_history::RefusalHistory;
    use tidegate_server::http::caller::Caller;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Whether a client that was refused at these minutes is a problem at the minute `now`.
    fn is_problem(protocol: LoginProtocol, minutes: &[u32], now: u32, has_mqtt_clients: bool) -> bool {
        let start = Instant::now();
        let mut history = RefusalHistory::default();
        for minute in minutes {
            let address = [192, 0, 2, 1].into();
            let key = RefusalKey { protocol, address, tenant: None, user: None, failure: LoginFailure::InvalidToken };
            history.record_refusal(key, String::new(), String::new(), start + MINUTE * *minute);
        }
        let viewer = Caller::internal(&DEFAULT_TENANT.into(), "").principal;
        let now = start + MINUTE * now;
        let (_, problems) = RecentRefusals::new(history.groups(), &viewer, false, |_| has_mqtt_clients, now).check();
        !problems.is_empty()
    }

    #[test]
    fn single_refusal_is_a_problem_only_while_no_device_is_connected() {
        assert!(is_problem(LoginProtocol::Mqtt, &[0], 14, false));
        assert!(!is_problem(LoginProtocol::Mqtt, &[0], 15, false));
        assert!(!is_problem(LoginProtocol::Mqtt, &[0], 0, true));
        assert!(!is_problem(LoginProtocol::Http, &[0, 0], 0, false));
    }

    #[test]
    fn repeated_refusals_are_a_problem_until_the_attempts_stop() {
        assert!(is_problem(LoginProtocol::Http, &[0, 1, 2], 16, true));
        assert!(!is_problem(LoginProtocol::Http, &[0, 1, 2], 17, true));
        assert!(is_problem(LoginProtocol::Mqtt, &[0, 60, 120], 179, true));
        assert!(!is_problem(LoginProtocol::Mqtt, &[0, 60, 120], 240, true));
    }
}
