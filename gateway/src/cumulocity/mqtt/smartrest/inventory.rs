//! Templates 1xx: inventory data of a device, its children and its services.

use std::collections::HashSet;

use serde_json::Value;

use super::csv::write_row;
use super::excerpt::quoted_excerpt;
use super::object::Object;
use super::parameters::Parameters;
use super::task::{Call, Task};
use super::telemetry::later_than;
use super::{Device, object_path};
use crate::base::timestamps;
use crate::cumulocity::inventory::external_id::ExternalId;
use crate::cumulocity::mqtt::identity::{SERIAL, default_name};
use crate::cumulocity::mqtt::requests::PAGE;

const SOFTWARE: &str = "c8y_SoftwareList";

pub(super) fn child(row: &mut Parameters<'_>) -> Result<Task, String> {
    let serial = row.required("childId")?;
    let name = row.text().map_or_else(|| default_name(serial), str::to_owned);
    let child = Object::default().text("name", &name).text("type", row.text().unwrap_or("c8y_MQTTChildDevice"));
    let is_device = row.text() != Some("false");
    let child = if is_device { child.value("c8y_IsDevice", "{}") } else { child };
    Ok(link(row.device, "childDevices", serial, child, false))
}

pub(super) fn service(row: &mut Parameters<'_>) -> Result<Task, String> {
    let (serial, kind) = (row.required("externalId")?, row.required("serviceType")?);
    let service = Object::default().text("name", row.required("name")?).text("type", "c8y_Service");
    let service = service.text("serviceType", kind).text("status", row.required("status")?);
    Ok(link(row.device, "childAdditions", serial, service, true))
}

/// Creates a child. If its external id is already bound, links that object instead, and updates it if `update_existing`
/// is set. Devices send these rows at every start.
fn link(device: &Device, collection: &str, serial: &str, child: Object, is_changed: bool) -> Task {
    let (parent, path) = (device.id.clone(), format!("{}/{collection}", device.path()));
    let external_id = Object::default().text("type", SERIAL).text("externalId", serial);
    let mut known = Vec::new();
    ExternalId { kind: SERIAL.into(), value: serial.into() }.push_path(&mut known);
    let look_up = Call::get(&String::from_utf8_lossy(&known), &[]);
    let make = Call::post(path.clone(), &child.clone().list("externalIds", [external_id]));
    let link_known = move |known: &Value| {
        let id = known["managedObject"]["id"].as_str()?;
        let mut calls = if is_changed { vec![Call::put(object_path(id), &child)] } else { Vec::new() };
        // Some devices send the row to the topic of the service itself.
        if id != parent {
            let reference = Object::default().value("managedObject", Object::default().text("id", id));
            calls.push(Call::post(&*path, &reference));
        }
        Some(Task::Send(calls))
    };
    Task::ask_one(look_up.clone(), move |known| {
        if let Some(link) = link_known(&known) {
            return Ok(link);
        }
        // The child may be registering itself concurrently.
        let again = make.clone();
        let if_taken =
            Task::ask_one(look_up, move |known| Ok(link_known(&known).unwrap_or_else(|| Task::Send(vec![again]))));
        Ok(Task::Make(make, Box::new(if_taken)))
    })
}

/// Replies with the serials of the device's children. `found` holds those from the pages before `page`.
pub(super) fn children(device: String, page: usize, mut found: Vec<String>) -> Task {
    let (size, number) = (PAGE.to_string(), page.to_string());
    let parameters = [("pageSize", &*size), ("currentPage", &*number)];
    let list = Call::get(&format!("{}/childDevices", object_path(&device)), &parameters);
    Task::ask_one(list, move |answer| {
        let listed = answer["references"].as_array().map_or(&[][..], |children| children);
        let ids = listed.iter().filter_map(|child| child["managedObject"]["id"].as_str());
        let ids = ids.map(|id| Call::get(&format!("/identity/globalIds/{id}/externalIds"), &[])).collect();
        let is_last = listed.len() < PAGE;
        Ok(Task::ask(ids, move |answers| {
            found.extend(answers.iter().filter_map(serial));
            Ok(if is_last { Task::Reply(vec![write_row("106", found)]) } else { children(device, page + 1, found) })
        }))
    })
}

/// Returns the serial in a response that lists external ids.
pub(super) fn serial(answer: &Value) -> Option<String> {
    let ids = answer["externalIds"].as_array()?;
    ids.iter().find(|id| id["type"] == SERIAL)?["externalId"].as_str().map(str::to_owned)
}

/// Replaces a fragment with the fields in the row.
pub(super) fn fragment(row: &mut Parameters<'_>, name: &str, members: &[&str]) -> Result<Task, String> {
    let fragment = row.texts(members);
    Ok(row.update(&Object::default().value(name, fragment)))
}

/// Replaces a list of strings.
pub(super) fn list(row: &mut Parameters<'_>, name: &str) -> Result<Task, String> {
    let list = Object::default().texts(name, row.rest());
    Ok(row.update(&list))
}

/// Like [`set_list`], but removes the fragment if the list is empty.
pub(super) fn list_or_nothing(
    row: &mut Parameters<'_>,
    name: &str,
    form: impl Fn(&str) -> String,
) -> Result<Task, String> {
    let values: Vec<String> = row.rest().map(form).collect();
    let change = Object::default();
    let change = match &*values {
        [] => change.value(name, "null"),
        _ => change.texts(name, values.iter().map(|value| &**value)),
    };
    Ok(row.update(&change))
}

/// Replaces the list of software.
pub(super) fn software<const N: usize>(row: &mut Parameters<'_>, members: [&str; N]) -> Result<Task, String> {
    let software = packages(row, members);
    Ok(row.update(&Object::default().list(SOFTWARE, software)))
}

fn packages<const N: usize>(row: &mut Parameters<'_>, members: [&str; N]) -> Vec<Object> {
    let package = |fields: [&str; N]| {
        members.iter().zip(fields).fold(Object::default(), |package, (name, field)| package.text(name, field))
    };
    row.groups().into_iter().map(package).collect()
}

pub(super) fn add_software(row: &mut Parameters<'_>) -> Result<Task, String> {
    let added = packages(row, ["name", "version", "softwareType", "url"]);
    let added: Vec<Value> = added.iter().filter_map(|package| package.to_string().parse().ok()).collect();
    Ok(change_software(row.device, added.iter().map(key).collect(), added))
}

pub(super) fn remove_software(row: &mut Parameters<'_>) -> Result<Task, String> {
    let removed = row.groups().into_iter().map(|key: [&str; 2]| key.map(str::to_owned)).collect();
    Ok(change_software(row.device, removed, Vec::new()))
}

/// Removes packages from the software list and adds others. Packages are identified by name and version.
fn change_software(device: &Device, removed: HashSet<[String; 2]>, added: Vec<Value>) -> Task {
    let path = device.path();
    Task::ask_one(Call::get(&path, &[]), move |device| {
        let before = device[SOFTWARE].as_array().map_or(&[][..], |software| software);
        let software = before.iter().filter(|package| !removed.contains(&key(package))).chain(&added);
        Ok(Task::Send(vec![Call::put(path, &Object::default().list(SOFTWARE, software))]))
    })
}

fn key(package: &Value) -> [String; 2] {
    ["name", "version"].map(|member| package[member].as_str().unwrap_or_default().to_owned())
}

/// Sets the device's required interval, unless it is already set, because a user may have changed it.
pub(super) fn required_interval(row: &mut Parameters<'_>) -> Result<Task, String> {
    const FRAGMENT: &str = "c8y_RequiredAvailability";
    let minutes = row.required("interval")?;
    row.refuse_decimal_comma("interval")?;
    let minutes: i64 =
        minutes.parse().map_err(|_| format!("interval: {} is not an integer", quoted_excerpt(minutes)))?;
    let path = row.device.path();
    Ok(Task::ask_one(Call::get(&path, &[]), move |device| {
        if !device[FRAGMENT].is_null() {
            return Ok(Task::Done);
        }
        let interval = Object::default().value("responseInterval", minutes);
        Ok(Task::Send(vec![Call::put(path, &Object::default().value(FRAGMENT, interval))]))
    }))
}

pub(super) fn configuration(row: &mut Parameters<'_>) -> Result<Task, String> {
    let (kind, url) = (row.required("type")?, row.required("url")?);
    let configuration = Object::default().text("name", row.text().unwrap_or(kind)).text("type", kind);
    let (name, time) = (format!("c8y_Configuration_{kind}"), row.time());
    let update = row.update(&Object::default().value(&name, configuration.text("url", url).text("time", time)));
    let Some(later) = later_than(row, time) else { return Ok(update) };
    Ok(Task::ask_one(Call::get(&row.device.path(), &[]).optional(), move |device| {
        let stored = device[&name]["time"].as_str().and_then(|time| timestamps::parse_partial(time).ok());
        Ok(if stored.is_some_and(|(ms, _)| later.contains(&ms)) { Task::Done } else { update })
    }))
}

pub(super) fn agent(row: &mut Parameters<'_>) -> Result<Task, String> {
    let agent = Object::default().text("name", row.required("name")?).text("version", row.required("version")?);
    let agent = match row.text() {
        Some(url) => agent.text("url", url),
        None => agent,
    };
    let agent = agent.text("maintainer", row.required("maintainer")?);
    Ok(row.update(&Object::default().value("c8y_Agent", agent)))
}
