//! `/tidegate/v1/losses`: what the gateway has lost. Each loss stays a problem until a person acknowledges it.
//!
//! Lost messages are in the engine's record. What the gateway has given up in order to keep running is here, as lines in
//! a file, because it concerns the database and must be recorded before that is replaced.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::{fs, io};

use axum::extract::State;
use axum::response::Response;
use hyper::{StatusCode, Uri};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidegate_base::process::data_dir::{UNSEEN_LOSSES_FILE, write_private_file};
use tidegate_base::text::text_encoding::read_small_text;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_engine::audit;
use tidegate_engine::losses::{Loss, LossId};
use tidegate_engine::writer::WriteError;
use tidegate_feature::{GatewayExtractor, GatewayRoute};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::query;
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::lost_messages::{LostMessages, describe, may_acknowledge, visible_losses};
use super::status::sees_all_tenants;

/// The path that lists and acknowledges the losses.
pub const LOSSES_PATH: &str = "/tidegate/v1/losses";
/// Older losses are only in the log.
const MAX_LOSSES: usize = 20;
/// Limit on the losses that one entry of the audit log quotes.
const MAX_AUDITED_LOSSES: usize = 20;
const TAG: &str = "Operation of the gateway";

/// The losses of the gateway itself that nobody has acknowledged, oldest first.
pub struct UnacknowledgedLosses {
    file: PathBuf,
    lines: Mutex<Vec<String>>,
}

impl UnacknowledgedLosses {
    /// Reads the losses of earlier runs.
    #[must_use]
    pub fn load(data_dir: &Path) -> Self {
        let file = data_dir.join(UNSEEN_LOSSES_FILE);
        let text = match read_small_text(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            text => text.unwrap_or_else(|error| format!("{UNSEEN_LOSSES_FILE} is unreadable: {error}")),
        };
        Self { file, lines: Mutex::new(text.lines().map(str::to_owned).collect()) }
    }

    /// Logs and records a loss, which is one line. It blocks.
    pub fn add(&self, loss: String) {
        tracing::error!("{loss}");
        let mut lines = self.lines.lock();
        lines.retain(|earlier| *earlier != loss);
        lines.push(loss);
        let excess = lines.len().saturating_sub(MAX_LOSSES);
        lines.drain(..excess);
        if let Err(error) = self.write(&lines) {
            tracing::warn!(%error, "cannot write {UNSEEN_LOSSES_FILE}, so the next start will not show this loss");
        }
    }

    /// Each loss as a sentence, oldest first.
    pub fn list(&self) -> Vec<String> {
        self.lines.lock().clone()
    }

    /// Removes the selected losses, and returns them.
    fn acknowledge(&self, is_selected: impl Fn(&str) -> bool) -> io::Result<Vec<String>> {
        let mut lines = self.lines.lock();
        let (selected, kept): (Vec<_>, Vec<_>) = lines.iter().cloned().partition(|line| is_selected(line));
        if selected.is_empty() {
            return Ok(selected);
        }
        if !kept.is_empty() {
            self.write(&kept)?;
        } else if let Err(error) = fs::remove_file(&self.file)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error);
        }
        *lines = kept;
        Ok(selected)
    }

    fn write(&self, lines: &[String]) -> io::Result<()> {
        write_private_file(&self.file, (lines.join("\n") + "\n").as_bytes())
    }
}

fn line_id(line: &str) -> String {
    let mut hasher = DefaultHasher::new();
    line.hash(&mut hasher);
    format!("{:x}", hasher.finish())
}

/// The losses that nobody has acknowledged.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct UnacknowledgedLossList {
    /// Those of the gateway itself, and then the lost messages, the most recent first.
    pub losses: Vec<ListedLoss>,
}

/// A recovered database, a replaced key, or lost messages.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct ListedLoss {
    /// Identifies the loss as it is now. It changes when the loss grows, and when the gateway restarts.
    pub id: String,
    /// A human-readable description.
    pub about: String,
    /// Whether the caller has the role to acknowledge it.
    pub may_acknowledge: bool,
    /// Absent for a loss of the gateway itself.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    messages: Option<LostMessages>,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    let readers = Access::AnyRole(&[
        Role::TenantStatisticsRead,
        Role::TidegateMetricsRead,
        Role::Notification2Admin,
        Role::TidegateMqttAdmin,
        Role::TidegateOperator,
    ]);
    let managers = Access::AnyRole(&[Role::Notification2Admin, Role::TidegateMqttAdmin, Role::TidegateOperator]);
    vec![HttpRoute::new(LOSSES_PATH).get(readers, list, describe_list).delete(
        managers,
        acknowledge,
        describe_acknowledge,
    )]
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List the losses that nobody has acknowledged")
        .description("Users who can read the metrics see the whole gateway. Other users see only their own tenant.")
        .response(200, "The losses.", schema::<UnacknowledgedLossList>())
}

async fn list(State(app): GatewayExtractor, Caller { principal, .. }: Caller) -> Response {
    let own_losses = if sees_all_tenants(&principal) { app.state::<UnacknowledgedLosses>().list() } else { Vec::new() };
    let own_losses = own_losses.into_iter().map(|about| ListedLoss {
        id: line_id(&about),
        about,
        may_acknowledge: principal.allows(Role::TidegateOperator),
        messages: None,
    });
    let lost_messages = visible_losses(&app, &principal).into_iter().map(|(id, loss)| ListedLoss {
        id: id.to_string(),
        about: describe(&loss, &principal),
        may_acknowledge: may_acknowledge(&app, &principal, &loss),
        messages: Some(LostMessages::new(&loss, &principal)),
    });
    ok(&UnacknowledgedLossList { losses: own_losses.chain(lost_messages).collect() })
}

fn describe_acknowledge() -> Operation {
    let ids = "The ids of listed losses, separated by commas. What was lost since that list stays a problem. Without this \
               parameter, all present losses are acknowledged.";
    Operation::new(TAG, "Acknowledge losses")
        .description(
            "Ends the `lost` problems that the caller may acknowledge. ROLE_NOTIFICATION_2_ADMIN covers the tenant's \
             queues, consumers and outputs, ROLE_TIDEGATE_MQTT_ADMIN its bridges and MQTT sessions, and \
             ROLE_TIDEGATE_OPERATOR the whole gateway.",
        )
        .parameter(Parameter::query("id", ids))
        .empty_response(204, "The losses are no longer problems.")
        .errors(&[422])
}

async fn acknowledge(
    State(app): GatewayExtractor,
    Caller { principal, .. }: Caller,
    uri: Uri,
) -> Result<StatusCode, ApiError> {
    let query = query(&uri);
    reject_unknown_parameters(&query, &["id"])?;
    let ids: Vec<&str> = query.iter().flat_map(|(_, ids)| ids.split(',')).collect();
    let mut acknowledged = Vec::new();
    if principal.allows(Role::TidegateOperator) {
        let is_selected = |line: &str| ids.is_empty() || ids.contains(&&*line_id(line));
        acknowledged =
            app.state::<UnacknowledgedLosses>().acknowledge(is_selected).map_err(|_| WriteError::Unwritable)?;
    }
    let seen_ids: Vec<_> = ids.iter().filter_map(|id| LossId::parse(id)).collect();
    for (id, loss) in
        visible_losses(&app, &principal).into_iter().filter(|(_, loss)| may_acknowledge(&app, &principal, loss))
    {
        let seen =
            if ids.is_empty() { Some(id) } else { seen_ids.iter().copied().find(|seen| seen.has_same_entry(id)) };
        let count = seen.map_or(0, |seen| app.topics.losses().acknowledge(&loss, seen));
        if count > 0 {
            acknowledged.push(describe(&Loss { count, ..loss }, &principal));
        }
    }
    let name = if ids.is_empty() { "all" } else { "selected" };
    audit::action("acknowledge", "losses", name, || audit_details(&acknowledged));
    app.writer.wait_until_written().await;
    Ok(StatusCode::NO_CONTENT)
}

fn audit_details(acknowledged: &[String]) -> Value {
    let (quoted, omitted) = acknowledged.split_at(acknowledged.len().min(MAX_AUDITED_LOSSES));
    let mut details = json!({"losses": quoted});
    if !omitted.is_empty() {
        details["omittedLosses"] = omitted.len().into();
    }
    details
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn audit_entry_counts_the_losses_that_it_omits() {
        let details = audit_details(&vec![String::new(); MAX_AUDITED_LOSSES + 3]);
        assert_eq!(details["losses"].as_array().unwrap().len(), MAX_AUDITED_LOSSES);
        assert_eq!(details["omittedLosses"], 3);
    }

    #[test]
    fn the_newest_losses_last_until_they_are_acknowledged() {
        let dir = tempfile::tempdir().unwrap();
        for number in (0..=MAX_LOSSES).chain([MAX_LOSSES]) {
            UnacknowledgedLosses::load(dir.path()).add(number.to_string());
        }
        let expected: Vec<_> = (1..=MAX_LOSSES).map(|number| number.to_string()).collect();
        assert_eq!(UnacknowledgedLosses::load(dir.path()).acknowledge(|line| line == "1").unwrap(), ["1"]);
        assert_eq!(UnacknowledgedLosses::load(dir.path()).acknowledge(|_| true).unwrap(), expected[1..]);
        assert_eq!(UnacknowledgedLosses::load(dir.path()).list(), [""; 0]);
    }
}
