//! Templates 1xx: inventory data of a device, its children and its services.

use std::collections::HashSet;

use serde_json::Value;
use tidegate_base::time::timestamps;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;

use super::csv::write_row;
use super::excerpt::quoted_excerpt;
use super::json_builder::JsonBuilder;
use super::parameters::RowParameters;
use super::task::{ApiCall, RowTask};
use super::telemetry_templates::superseding_times;
use super::{TargetDevice, object_path};
use crate::mqtt::device_identity::default_name;
use crate::mqtt::rest_client::MAX_PAGE_SIZE;

const SOFTWARE_LIST: &str = "c8y_SoftwareList";

pub(super) fn create_child(row: &mut RowParameters<'_>) -> Result<RowTask, String> {
    let serial = row.next_required("childId")?;
    let name = row.next_text().map_or_else(|| default_name(serial), str::to_owned);
    let child =
        JsonBuilder::default().text("name", &name).text("type", row.next_text().unwrap_or("c8y_MQTTChildDevice"));
    let is_device = row.next_text() != Some("false");
    let child = if is_device { child.value("c8y_IsDevice", "{}") } else { child };
    Ok(create_or_link(row.device, "childDevices", serial, child, false))
}

pub(super) fn create_service(row: &mut RowParameters<'_>) -> Result<RowTask, String> {
    let (serial, kind) = (row.next_required("externalId")?, row.next_required("serviceType")?);
    let service = JsonBuilder::default().text("name", row.next_required("name")?).text("type", "c8y_Service");
    let service = service.text("serviceType", kind).text("status", row.next_required("status")?);
    Ok(create_or_link(row.device, "childAdditions", serial, service, true))
}

/// Creates a child. If its external id is already bound, links that object instead, and updates it if `update_existing`
/// is set. Devices send these rows at every start.
fn create_or_link(
    device: &TargetDevice,
    collection: &str,
    serial: &str,
    child: JsonBuilder,
    update_existing: bool,
) -> RowTask {
    let (parent, path) = (device.id.clone(), format!("{}/{collection}", device.path()));
    let external_id = JsonBuilder::default().text("type", SERIAL_TYPE).text("externalId", serial);
    let mut path_bytes = Vec::new();
    ExternalId { kind: SERIAL_TYPE.into(), value: serial.into() }.push_path(&mut path_bytes);
    let look_up = ApiCall::get(&String::from_utf8_lossy(&path_bytes), &[]);
    let create = ApiCall::post(path.clone(), &child.clone().list("externalIds", [external_id]));
    let link_existing = move |found: &Value| {
        let id = found["managedObject"]["id"].as_str()?;
        let mut calls = if update_existing { vec![ApiCall::put(object_path(id), &child)] } else { Vec::new() };
        // Some devices send the row to the topic of the service itself.
        if id != parent {
            let reference = JsonBuilder::default().value("managedObject", JsonBuilder::default().text("id", id));
            calls.push(ApiCall::post(&*path, &reference));
        }
        Some(RowTask::Send(calls))
    };
    RowTask::query_one(look_up.clone(), move |found| {
        if let Some(link) = link_existing(&found) {
            return Ok(link);
        }
        // The child may be registering itself concurrently.
        let retry = create.clone();
        let on_conflict = RowTask::query_one(look_up, move |found| {
            Ok(link_existing(&found).unwrap_or_else(|| RowTask::Send(vec![retry])))
        });
        Ok(RowTask::CreateOrElse(create, Box::new(on_conflict)))
    })
}

/// Replies with the serials of the device's children. `serials` holds those from the pages before `page`.
pub(super) fn list_children(device: String, page: usize, mut serials: Vec<String>) -> RowTask {
    let (size, page_number) = (MAX_PAGE_SIZE.to_string(), page.to_string());
    let parameters = [("pageSize", &*size), ("currentPage", &*page_number)];
    let list = ApiCall::get(&format!("{}/childDevices", object_path(&device)), &parameters);
    RowTask::query_one(list, move |response| {
        let children = response["references"].as_array().map_or(&[][..], |children| children);
        let ids = children.iter().filter_map(|child| child["managedObject"]["id"].as_str());
        let ids = ids.map(|id| ApiCall::get(&format!("/identity/globalIds/{id}/externalIds"), &[])).collect();
        let is_last = children.len() < MAX_PAGE_SIZE;
        Ok(RowTask::query(ids, move |responses| {
            serials.extend(responses.iter().filter_map(find_serial));
            Ok(if is_last {
                RowTask::Reply(vec![write_row("106", serials)])
            } else {
                list_children(device, page + 1, serials)
            })
        }))
    })
}

/// Returns the serial in a response that lists external ids.
pub(super) fn find_serial(response: &Value) -> Option<String> {
    let ids = response["externalIds"].as_array()?;
    ids.iter().find(|id| id["type"] == SERIAL_TYPE)?["externalId"].as_str().map(str::to_owned)
}

/// Replaces a fragment with the fields in the row.
pub(super) fn set_fragment(row: &mut RowParameters<'_>, name: &str, field_names: &[&str]) -> Result<RowTask, String> {
    let fragment = row.next_texts(field_names);
    Ok(row.update_device(&JsonBuilder::default().value(name, fragment)))
}

/// Replaces a list of strings.
pub(super) fn set_list(row: &mut RowParameters<'_>, name: &str) -> Result<RowTask, String> {
    let list = JsonBuilder::default().texts(name, row.take_rest());
    Ok(row.update_device(&list))
}

/// Like [`set_list`], but removes the fragment if the list is empty.
pub(super) fn set_or_remove_list(
    row: &mut RowParameters<'_>,
    name: &str,
    normalize: impl Fn(&str) -> String,
) -> Result<RowTask, String> {
    let values: Vec<String> = row.take_rest().map(normalize).collect();
    let change = JsonBuilder::default();
    let change = match &*values {
        [] => change.value(name, "null"),
        _ => change.texts(name, values.iter().map(|value| &**value)),
    };
    Ok(row.update_device(&change))
}

/// Replaces the list of software.
pub(super) fn set_software<const N: usize>(
    row: &mut RowParameters<'_>,
    field_names: [&str; N],
) -> Result<RowTask, String> {
    let software = read_packages(row, field_names);
    Ok(row.update_device(&JsonBuilder::default().list(SOFTWARE_LIST, software)))
}

fn read_packages<const N: usize>(row: &mut RowParameters<'_>, field_names: [&str; N]) -> Vec<JsonBuilder> {
    let package = |fields: [&str; N]| {
        field_names.iter().zip(fields).fold(JsonBuilder::default(), |package, (name, field)| package.text(name, field))
    };
    row.take_groups().into_iter().map(package).collect()
}

pub(super) fn add_software(row: &mut RowParameters<'_>) -> Result<RowTask, String> {
    let added = read_packages(row, ["name", "version", "softwareType", "url"]);
    let added: Vec<Value> = added.iter().filter_map(|package| package.to_string().parse().ok()).collect();
    Ok(change_software(row.device, added.iter().map(package_key).collect(), added))
}

pub(super) fn remove_software(row: &mut RowParameters<'_>) -> Result<RowTask, String> {
    let removed = row.take_groups().into_iter().map(|key: [&str; 2]| key.map(str::to_owned)).collect();
    Ok(change_software(row.device, removed, Vec::new()))
}

/// Removes packages from the software list and adds others. Packages are identified by name and version.
fn change_software(device: &TargetDevice, removed: HashSet<[String; 2]>, added: Vec<Value>) -> RowTask {
    let path = device.path();
    RowTask::query_one(ApiCall::get(&path, &[]), move |device| {
        let before = device[SOFTWARE_LIST].as_array().map_or(&[][..], |software| software);
        let software = before.iter().filter(|package| !removed.contains(&package_key(package))).chain(&added);
        Ok(RowTask::Send(vec![ApiCall::put(path, &JsonBuilder::default().list(SOFTWARE_LIST, software))]))
    })
}

fn package_key(package: &Value) -> [String; 2] {
    ["name", "version"].map(|field| package[field].as_str().unwrap_or_default().to_owned())
}

/// Sets the device's required interval, unless it is already set, because a user may have changed it.
pub(super) fn set_required_interval(row: &mut RowParameters<'_>) -> Result<RowTask, String> {
    const FRAGMENT: &str = "c8y_RequiredAvailability";
    let minutes = row.next_required("interval")?;
    row.refuse_decimal_comma("interval")?;
    let minutes: i64 =
        minutes.parse().map_err(|_| format!("interval: {} is not an integer", quoted_excerpt(minutes)))?;
    let path = row.device.path();
    Ok(RowTask::query_one(ApiCall::get(&path, &[]), move |device| {
        if !device[FRAGMENT].is_null() {
            return Ok(RowTask::Done);
        }
        let interval = JsonBuilder::default().value("responseInterval", minutes);
        Ok(RowTask::Send(vec![ApiCall::put(path, &JsonBuilder::default().value(FRAGMENT, interval))]))
    }))
}

pub(super) fn set_configuration(row: &mut RowParameters<'_>) -> Result<RowTask, String> {
    let (kind, url) = (row.next_required("type")?, row.next_required("url")?);
    let configuration = JsonBuilder::default().text("name", row.next_text().unwrap_or(kind)).text("type", kind);
    let (name, time) = (format!("c8y_Configuration_{kind}"), row.next_time());
    let update =
        row.update_device(&JsonBuilder::default().value(&name, configuration.text("url", url).text("time", time)));
    let Some(superseding_range) = superseding_times(row, time) else { return Ok(update) };
    Ok(RowTask::query_one(ApiCall::get(&row.device.path(), &[]).optional(), move |device| {
        let stored = device[&name]["time"].as_str().and_then(|time| timestamps::parse_partial(time).ok());
        Ok(if stored.is_some_and(|(ms, _)| superseding_range.contains(&ms)) { RowTask::Done } else { update })
    }))
}

pub(super) fn set_agent(row: &mut RowParameters<'_>) -> Result<RowTask, String> {
    let agent =
        JsonBuilder::default().text("name", row.next_required("name")?).text("version", row.next_required("version")?);
    let agent = match row.next_text() {
        Some(url) => agent.text("url", url),
        None => agent,
    };
    let agent = agent.text("maintainer", row.next_required("maintainer")?);
    Ok(row.update_device(&JsonBuilder::default().value("c8y_Agent", agent)))
}
