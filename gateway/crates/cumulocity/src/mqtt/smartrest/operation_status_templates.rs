//! Templates 5xx: a device fetches its operations and reports their status.

use serde_json::Value;
use tidegate_core::fields::parse_id;

use super::TargetDevice;
use super::excerpt::quoted_excerpt;
use super::inventory_templates::find_serial;
use super::json_builder::JsonBuilder;
use super::outgoing_operations::operation_row;
use super::parameters::RowParameters;
use super::task::{ApiCall, RowTask};
use crate::mqtt::rest_client::MAX_PAGE_SIZE;

const PATH: &str = "/devicecontrol/operations";

/// The status that a device reports for an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReportedStatus {
    Executing,
    Failed,
    Successful,
}

/// Sends the pending operations of the device and its descendants, oldest first.
pub(super) fn send_pending(device: &TargetDevice) -> RowTask {
    let device_id = device.id.clone();
    let device_serial = device.serial.clone();
    let page_size = MAX_PAGE_SIZE.to_string();
    let list = ApiCall::get(PATH, &[("agentId", &device.id), ("status", "PENDING"), ("pageSize", &page_size)]);
    RowTask::query_one(list, move |response| {
        let rows = operations_in(&response).iter().filter_map(|operation| {
            let is_for_device = operation["deviceId"] == *device_id;
            let serial =
                if is_for_device { Some(device_serial.clone()) } else { find_serial(&operation["deviceExternalIDs"]) };
            operation_row(operation, &serial?)
        });
        Ok(RowTask::Resend(rows.collect()))
    })
}

fn operations_in(response: &Value) -> &[Value] {
    response["operations"].as_array().map_or(&[], |operations| operations)
}

/// Builds the request for the oldest operation with this status and fragment.
fn oldest_operation_request(device: &str, status: &str, fragment: &str) -> ApiCall {
    ApiCall::get(PATH, &[("deviceId", device), ("status", status), ("fragmentType", fragment), ("pageSize", "1")])
}

/// Updates the oldest operation that has this status and the fragment named in the row.
pub(super) fn update_oldest(
    row: &mut RowParameters<'_>,
    status: &'static str,
    reported: ReportedStatus,
) -> Result<RowTask, String> {
    let fragment = row.next_required("fragment")?;
    let not_found = format!("the device has no {status} operation with the fragment {}", quoted_excerpt(fragment));
    let report = StatusReport::new(row, reported);
    Ok(RowTask::query_one(oldest_operation_request(&row.device.id, status, fragment), move |response| {
        operations_in(&response).first().map(|operation| report.apply_to(operation)).ok_or(not_found)
    }))
}

/// Updates the operation whose id is in the row.
pub(super) fn update_by_id(row: &mut RowParameters<'_>, reported: ReportedStatus) -> Result<RowTask, String> {
    let id = row.next_required("operationId")?;
    let not_found = format!("the device has no operation {}", quoted_excerpt(id));
    let Some(id) = parse_id(id) else { return Err(not_found) };
    let (device, report) = (row.device.id.clone(), StatusReport::new(row, reported));
    Ok(RowTask::query_one(ApiCall::get(&format!("{PATH}/{id}"), &[]), move |operation| {
        if operation["deviceId"] == *device { Ok(report.apply_to(&operation)) } else { Err(not_found) }
    }))
}

/// Marks executing operations as failed after a device restart: all of them, or those with a given fragment.
pub(super) fn fail_executing(row: &mut RowParameters<'_>) -> Result<RowTask, String> {
    let (fragment, page_size) = (row.next_text().unwrap_or_default(), MAX_PAGE_SIZE.to_string());
    let parameters =
        [("deviceId", &*row.device.id), ("status", "EXECUTING"), ("fragmentType", fragment), ("pageSize", &page_size)];
    let (list, report) = (ApiCall::get(PATH, &parameters), StatusReport::new(row, ReportedStatus::Failed));
    Ok(RowTask::query_one(list, move |response| {
        let executing = operations_in(&response).iter();
        Ok(RowTask::Send(executing.map(|operation| report.status_call(operation, JsonBuilder::default())).collect()))
    }))
}

/// Records which device profile is applied. Unless the row names one, it is the profile of the executing operation.
pub(super) fn set_profile(row: &mut RowParameters<'_>) -> Result<RowTask, String> {
    let is_executed = match row.next_required("profileExecuted")? {
        "true" => true,
        "false" => false,
        other => return Err(format!("profileExecuted: {} is neither true nor false", quoted_excerpt(other))),
    };
    let (row_profile_id, path) = (row.next_text().map(str::to_owned), row.device.path());
    let operation = oldest_operation_request(&row.device.id, "EXECUTING", "c8y_DeviceProfile");
    Ok(RowTask::query_one(operation, move |response| {
        let operation = &response["operations"][0];
        let operation_profile_id = operation["profileId"].as_str();
        let id = row_profile_id.as_deref().or(operation_profile_id);
        if id.is_none() && operation.is_null() {
            return Err("no device profile is being applied, so the row must specify a profile id".to_owned());
        }
        // Not every operation names the profile that it was created from.
        let name = operation["profileName"].as_str().filter(|_| operation_profile_id == id);
        let present_fields =
            [("profileId", id), ("profileName", name)].into_iter().filter_map(|(field, text)| Some((field, text?)));
        let profile = present_fields.fold(JsonBuilder::default(), |profile, (field, text)| profile.text(field, text));
        let profile = profile.value("profileExecuted", is_executed);
        Ok(RowTask::Send(vec![ApiCall::put(path, &JsonBuilder::default().value("c8y_Profile", profile))]))
    }))
}

/// A device's report on an operation.
struct StatusReport {
    reported: ReportedStatus,
    /// The failure reason, or the results.
    fields: Vec<String>,
    device_path: String,
    now: String,
}

impl StatusReport {
    fn new(row: &mut RowParameters<'_>, reported: ReportedStatus) -> Self {
        let fields = match reported {
            ReportedStatus::Executing => Vec::new(),
            _ => row.take_groups().into_iter().map(|[field]| field.to_owned()).collect(),
        };
        Self { reported, fields, device_path: row.device.path(), now: row.now.to_owned() }
    }

    /// Joins the fields into one text, so that unquoted commas are kept.
    fn text(&self) -> Option<String> {
        Some(self.fields.join(",")).filter(|text| !text.is_empty())
    }

    fn apply_to(&self, operation: &Value) -> RowTask {
        if self.reported != ReportedStatus::Successful {
            return RowTask::Send(vec![self.status_call(operation, JsonBuilder::default())]);
        }
        let mut result = JsonBuilder::default();
        for (fragment, field) in [("c8y_Command", "result"), ("c8y_LogfileRequest", "file")] {
            if let (Some(before), Some(text)) = (operation.get(fragment), self.text()) {
                result = result.value(fragment, with_field(before, field, text));
            }
        }
        let mut calls: Vec<ApiCall> =
            self.device_update(operation).iter().map(|state| ApiCall::put(&*self.device_path, state)).collect();
        calls.push(self.status_call(operation, result));
        RowTask::Send(calls)
    }

    /// Returns the update to the managed object that follows from a successful operation.
    fn device_update(&self, operation: &Value) -> Option<JsonBuilder> {
        let state = JsonBuilder::default();
        if operation.get("c8y_RelayArray").is_some() && !self.fields.is_empty() {
            Some(state.texts("c8y_RelayArray", self.fields.iter().map(|field| &**field)))
        } else if let Some(mode) = operation.get("c8y_CommunicationMode") {
            Some(state.value("c8y_CommunicationMode", mode))
        } else {
            let dump = operation.get("c8y_DownloadConfigFile")?.get("c8y_ConfigurationDump")?;
            let time = self.text().unwrap_or_else(|| self.now.clone());
            Some(state.value("c8y_ConfigurationDump", with_field(dump, "time", time)))
        }
    }

    /// Builds the request that sets the operation's status along with the fields in `change`.
    fn status_call(&self, operation: &Value, change: JsonBuilder) -> ApiCall {
        let status = match self.reported {
            ReportedStatus::Executing => "EXECUTING",
            ReportedStatus::Failed => "FAILED",
            ReportedStatus::Successful => "SUCCESSFUL",
        };
        let change = change.text("status", status);
        let change = match self.text().filter(|_| self.reported == ReportedStatus::Failed) {
            Some(reason) => change.text("failureReason", &reason),
            None => change,
        };
        ApiCall::put(format!("{PATH}/{}", operation["id"].as_str().unwrap_or_default()), &change)
    }
}

/// Returns a copy of the fragment with one field added.
fn with_field(fragment: &Value, field: &str, text: String) -> Value {
    let mut fields = fragment.as_object().cloned().unwrap_or_default();
    fields.insert(field.to_owned(), text.into());
    fields.into()
}
