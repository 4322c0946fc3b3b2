//! The templates that devices publish.

use super::csv::write_row;
use super::object::Object;
use super::operations::Outcome;
use super::parameters::Parameters;
use super::task::{Collection, Task};
use super::{device_parameters, inventory, operation_rows, operations, telemetry};

type Make = fn(&mut Parameters<'_>) -> Result<Task, String>;

/// Each template's number and its handler.
const TEMPLATES: &[(u16, Make)] = &[
    (100, |row| {
        // The name and type were already used if the device had to be created.
        let _name_and_type = (row.text(), row.text());
        if row.device.is_new { Ok(Task::Done) } else { Err(DEVICE_EXISTS.to_owned()) }
    }),
    (101, inventory::child),
    (102, inventory::service),
    (104, |row| {
        let status = row.required("status")?;
        Ok(row.update(&Object::default().text("status", status)))
    }),
    (105, |row| Ok(inventory::children(row.device.id.clone(), 1, Vec::new()))),
    (107, |row| {
        let removed = row.removed()?;
        Ok(row.update(&removed))
    }),
    (110, |row| inventory::fragment(row, "c8y_Hardware", &["serialNumber", "model", "revision"])),
    (111, |row| inventory::fragment(row, "c8y_Mobile", &["imei", "iccid", "imsi", "mcc", "mnc", "lac", "cellId"])),
    (112, |row| {
        let position = telemetry::position(row)?;
        Ok(row.update(&Object::default().value("c8y_Position", position)))
    }),
    (113, |row| inventory::fragment(row, "c8y_Configuration", &["config"])),
    (114, |row| inventory::list(row, "c8y_SupportedOperations")),
    (115, |row| inventory::fragment(row, "c8y_Firmware", &["name", "version", "url"])),
    (116, |row| inventory::software(row, ["name", "version", "url"])),
    (117, inventory::required_interval),
    (118, |row| inventory::list(row, "c8y_SupportedLogs")),
    (119, |row| inventory::list(row, "c8y_SupportedConfigurations")),
    (120, inventory::configuration),
    (121, operations::profile),
    (122, inventory::agent),
    (123, |row| Ok(Task::Reply(vec![format!("124,{}", row.device.id)]))),
    // An empty update is a heartbeat.
    (125, |row| Ok(row.update(&Object::default()))),
    (140, |row| inventory::software(row, ["name", "version", "softwareType", "url"])),
    (141, inventory::add_software),
    (142, inventory::remove_software),
    (143, |row| inventory::list_or_nothing(row, "c8y_SupportedSoftwareTypes", str::to_owned)),
    (150, |row| inventory::list_or_nothing(row, "c8y_RemoteAccessSupportedProtocols", str::to_ascii_uppercase)),
    (200, telemetry::measurement),
    (201, telemetry::measurements),
    (210, telemetry::signal_strength),
    (211, |row| telemetry::sensor(row, "temperature", "c8y_TemperatureMeasurement", "T", "C")),
    (212, |row| telemetry::sensor(row, "battery", "c8y_Battery", "level", "%")),
    (301, |row| telemetry::alarm(row, "CRITICAL")),
    (302, |row| telemetry::alarm(row, "MAJOR")),
    (303, |row| telemetry::alarm(row, "MINOR")),
    (304, |row| telemetry::alarm(row, "WARNING")),
    (305, |row| {
        let (kind, severity) = (row.required("type")?, row.required("severity")?);
        Ok(telemetry::change_alarm(row, kind, Object::default().text("severity", severity)))
    }),
    (306, |row| {
        let kind = row.required("type")?;
        Ok(telemetry::change_alarm(row, kind, Object::default().text("status", "CLEARED")))
    }),
    (307, |row| {
        let (kind, removed) = (row.required("type")?, row.removed()?);
        Ok(telemetry::change_alarm(row, kind, removed))
    }),
    (400, |row| {
        let (kind, text) = (row.required("type")?, row.required("text")?);
        Ok(Task::Create(Collection::Events, telemetry::event(row, kind, text)))
    }),
    (401, |row| telemetry::location(row, false)),
    (402, |row| telemetry::location(row, true)),
    (407, telemetry::change_event),
    (408, device_parameters::update),
    (500, |row| Ok(operations::pending(row.device))),
    (501, |row| operations::oldest(row, "PENDING", Outcome::Executing)),
    (502, |row| operations::oldest(row, "EXECUTING", Outcome::Failed)),
    (503, |row| operations::oldest(row, "EXECUTING", Outcome::Successful)),
    (504, |row| operations::with_id(row, Outcome::Executing)),
    (505, |row| operations::with_id(row, Outcome::Failed)),
    (506, |row| operations::with_id(row, Outcome::Successful)),
    (507, operations::fail_executing),
    (600, |_| Ok(Task::Reply(vec![concat!("601,", env!("CARGO_PKG_VERSION")).to_owned()]))),
    (602, |_| Ok(Task::Reply(vec![known()]))),
];

/// The reply to template 100 for an existing device. Many devices send that row at every start, so it is not counted as
/// refused.
pub(super) const DEVICE_EXISTS: &str = "Device already existing";

/// Translates a row into its task.
pub(super) fn task(template: &str, row: &mut Parameters<'_>) -> Result<Task, String> {
    let number = template.parse().ok();
    match TEMPLATES.iter().find(|(known, _)| Some(*known) == number) {
        Some((_, make)) => make(row),
        // Spreadsheets in some locales export CSV with these separators.
        None if template.trim_start_matches(|char: char| char.is_ascii_digit()).starts_with([';', '\t']) => {
            Err("the fields need commas between them".to_owned())
        }
        None => Err("there is no such template".to_owned()),
    }
}

/// Builds the row that lists all templates, including those that devices receive.
fn known() -> String {
    let mut numbers: Vec<u16> = TEMPLATES.iter().map(|(number, _)| *number).collect();
    numbers.extend(operation_rows::numbers().chain([106, 124, 601, 603]));
    numbers.sort_unstable();
    numbers.dedup();
    write_row("603", numbers.iter().map(u16::to_string))
}
