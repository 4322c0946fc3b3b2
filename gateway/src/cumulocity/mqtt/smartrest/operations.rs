//! Templates 5xx: a device fetches its operations and reports their status.

use serde_json::Value;

use super::Device;
use super::excerpt::quoted_excerpt;
use super::inventory::serial;
use super::object::Object;
use super::operation_rows::operation_row;
use super::parameters::Parameters;
use super::task::{Call, Task};
use crate::cumulocity::fields::parse_id;
use crate::cumulocity::mqtt::requests::PAGE;

const PATH: &str = "/devicecontrol/operations";

/// The status that a device reports for an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Executing,
    Failed,
    Successful,
}

/// Sends the pending operations of the device and its descendants, oldest first.
pub(super) fn pending(device: &Device) -> Task {
    let (own_id, own_serial, size) = (device.id.clone(), device.serial.clone(), PAGE.to_string());
    let list = Call::get(PATH, &[("agentId", &device.id), ("status", "PENDING"), ("pageSize", &size)]);
    Task::ask_one(list, move |answer| {
        let rows = listed(&answer).iter().filter_map(|operation| {
            let is_own = operation["deviceId"] == *own_id;
            let serial = if is_own { Some(own_serial.clone()) } else { serial(&operation["deviceExternalIDs"]) };
            operation_row(operation, &serial?)
        });
        Ok(Task::Resend(rows.collect()))
    })
}

fn listed(answer: &Value) -> &[Value] {
    answer["operations"].as_array().map_or(&[], |operations| operations)
}

/// Builds the request for the oldest operation with this status and fragment.
fn oldest_with(device: &str, status: &str, fragment: &str) -> Call {
    Call::get(PATH, &[("deviceId", device), ("status", status), ("fragmentType", fragment), ("pageSize", "1")])
}

/// Updates the oldest operation that has this status and the fragment named in the row.
pub(super) fn oldest(row: &mut Parameters<'_>, status: &'static str, outcome: Outcome) -> Result<Task, String> {
    let fragment = row.required("fragment")?;
    let missing = format!("the device has no {status} operation with the fragment {}", quoted_excerpt(fragment));
    let report = Report::new(row, outcome);
    Ok(Task::ask_one(oldest_with(&row.device.id, status, fragment), move |answer| {
        listed(&answer).first().map(|operation| report.about(operation)).ok_or(missing)
    }))
}

/// Updates the operation whose id is in the row.
pub(super) fn with_id(row: &mut Parameters<'_>, outcome: Outcome) -> Result<Task, String> {
    let id = row.required("operationId")?;
    let missing = format!("the device has no operation {}", quoted_excerpt(id));
    let Some(id) = parse_id(id) else { return Err(missing) };
    let (device, report) = (row.device.id.clone(), Report::new(row, outcome));
    Ok(Task::ask_one(Call::get(&format!("{PATH}/{id}"), &[]), move |operation| {
        if operation["deviceId"] == *device { Ok(report.about(&operation)) } else { Err(missing) }
    }))
}

/// Marks executing operations as failed after a device restart: all of them, or those with a given fragment.
pub(super) fn fail_executing(row: &mut Parameters<'_>) -> Result<Task, String> {
    let (fragment, size) = (row.text().unwrap_or_default(), PAGE.to_string());
    let parameters =
        [("deviceId", &*row.device.id), ("status", "EXECUTING"), ("fragmentType", fragment), ("pageSize", &size)];
    let (list, report) = (Call::get(PATH, &parameters), Report::new(row, Outcome::Failed));
    Ok(Task::ask_one(list, move |answer| {
        let executing = listed(&answer).iter();
        Ok(Task::Send(executing.map(|operation| report.status(operation, Object::default())).collect()))
    }))
}

/// Records which device profile is applied. Unless the row names one, it is the profile of the executing operation.
pub(super) fn profile(row: &mut Parameters<'_>) -> Result<Task, String> {
    let is_executed = match row.required("profileExecuted")? {
        "true" => true,
        "false" => false,
        other => return Err(format!("profileExecuted: {} is neither true nor false", quoted_excerpt(other))),
    };
    let (given, path) = (row.text().map(str::to_owned), row.device.path());
    let operation = oldest_with(&row.device.id, "EXECUTING", "c8y_DeviceProfile");
    Ok(Task::ask_one(operation, move |answer| {
        let operation = &answer["operations"][0];
        let current = operation["profileId"].as_str();
        let id = given.as_deref().or(current);
        if id.is_none() && operation.is_null() {
            return Err("no device profile is being applied, so the row has to name one".to_owned());
        }
        // Not every operation names the profile that it was created from.
        let name = operation["profileName"].as_str().filter(|_| current == id);
        let known =
            [("profileId", id), ("profileName", name)].into_iter().filter_map(|(member, text)| Some((member, text?)));
        let profile = known.fold(Object::default(), |profile, (member, text)| profile.text(member, text));
        let profile = profile.value("profileExecuted", is_executed);
        Ok(Task::Send(vec![Call::put(path, &Object::default().value("c8y_Profile", profile))]))
    }))
}

/// A device's report on an operation.
struct Report {
    outcome: Outcome,
    /// The failure reason, or the results.
    fields: Vec<String>,
    device: String,
    now: String,
}

impl Report {
    fn new(row: &mut Parameters<'_>, outcome: Outcome) -> Self {
        let fields = match outcome {
            Outcome::Executing => Vec::new(),
            _ => row.groups().into_iter().map(|[field]| field.to_owned()).collect(),
        };
        Self { outcome, fields, device: row.device.path(), now: row.now.to_owned() }
    }

    /// Joins the fields into one text, so that unquoted commas are kept.
    fn text(&self) -> Option<String> {
        Some(self.fields.join(",")).filter(|text| !text.is_empty())
    }

    fn about(&self, operation: &Value) -> Task {
        if self.outcome != Outcome::Successful {
            return Task::Send(vec![self.status(operation, Object::default())]);
        }
        let mut result = Object::default();
        for (fragment, member) in [("c8y_Command", "result"), ("c8y_LogfileRequest", "file")] {
            if let (Some(before), Some(text)) = (operation.get(fragment), self.text()) {
                result = result.value(fragment, with(before, member, text));
            }
        }
        let mut calls: Vec<Call> = self.state(operation).iter().map(|state| Call::put(&*self.device, state)).collect();
        calls.push(self.status(operation, result));
        Task::Send(calls)
    }

    /// Returns the update to the managed object that follows from a successful operation.
    fn state(&self, operation: &Value) -> Option<Object> {
        let state = Object::default();
        if operation.get("c8y_RelayArray").is_some() && !self.fields.is_empty() {
            Some(state.texts("c8y_RelayArray", self.fields.iter().map(|field| &**field)))
        } else if let Some(mode) = operation.get("c8y_CommunicationMode") {
            Some(state.value("c8y_CommunicationMode", mode))
        } else {
            let dump = operation.get("c8y_DownloadConfigFile")?.get("c8y_ConfigurationDump")?;
            let time = self.text().unwrap_or_else(|| self.now.clone());
            Some(state.value("c8y_ConfigurationDump", with(dump, "time", time)))
        }
    }

    /// Builds the request that sets the operation's status along with the fields in `change`.
    fn status(&self, operation: &Value, change: Object) -> Call {
        let status = match self.outcome {
            Outcome::Executing => "EXECUTING",
            Outcome::Failed => "FAILED",
            Outcome::Successful => "SUCCESSFUL",
        };
        let change = change.text("status", status);
        let change = match self.text().filter(|_| self.outcome == Outcome::Failed) {
            Some(reason) => change.text("failureReason", &reason),
            None => change,
        };
        Call::put(format!("{PATH}/{}", operation["id"].as_str().unwrap_or_default()), &change)
    }
}

/// Returns a copy of the fragment with one field added.
fn with(fragment: &Value, member: &str, text: String) -> Value {
    let mut members = fragment.as_object().cloned().unwrap_or_default();
    members.insert(member.to_owned(), text.into());
    members.into()
}
