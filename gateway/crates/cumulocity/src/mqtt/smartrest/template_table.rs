//! The templates that devices publish.

use super::csv::{self, write_row};
use super::json_builder::JsonBuilder;
use super::operation_status_templates::ReportedStatus;
use super::parameters::RowParameters;
use super::task::{IngestCollection, RowTask};
use super::{
    device_parameters, inventory_templates, operation_status_templates, outgoing_operations, telemetry_templates,
};

type TemplateHandler = fn(&mut RowParameters<'_>) -> Result<RowTask, String>;

/// Each template's number and its handler.
const TEMPLATES: &[(u16, TemplateHandler)] = &[
    (100, |row| {
        // The name and type were already used if the device had to be created.
        let _name_and_type = (row.next_text(), row.next_text());
        if row.device.is_new { Ok(RowTask::Done) } else { Err(DEVICE_EXISTS.to_owned()) }
    }),
    (101, inventory_templates::create_child),
    (102, inventory_templates::create_service),
    (104, |row| {
        let status = row.next_required("status")?;
        Ok(row.update_device(&JsonBuilder::default().text("status", status)))
    }),
    (105, |row| Ok(inventory_templates::list_children(row.device.id.clone(), 1, Vec::new()))),
    (107, |row| {
        let removed = row.take_removal_patch()?;
        Ok(row.update_device(&removed))
    }),
    (110, |row| inventory_templates::set_fragment(row, "c8y_Hardware", &["serialNumber", "model", "revision"])),
    (111, |row| {
        inventory_templates::set_fragment(row, "c8y_Mobile", &["imei", "iccid", "imsi", "mcc", "mnc", "lac", "cellId"])
    }),
    (112, |row| {
        let position = telemetry_templates::read_position(row)?;
        Ok(row.update_device(&JsonBuilder::default().value("c8y_Position", position)))
    }),
    (113, |row| inventory_templates::set_fragment(row, "c8y_Configuration", &["config"])),
    (114, |row| inventory_templates::set_list(row, "c8y_SupportedOperations")),
    (115, |row| inventory_templates::set_fragment(row, "c8y_Firmware", &["name", "version", "url"])),
    (116, |row| inventory_templates::set_software(row, ["name", "version", "url"])),
    (117, inventory_templates::set_required_interval),
    (118, |row| inventory_templates::set_list(row, "c8y_SupportedLogs")),
    (119, |row| inventory_templates::set_list(row, "c8y_SupportedConfigurations")),
    (120, inventory_templates::set_configuration),
    (121, operation_status_templates::set_profile),
    (122, inventory_templates::set_agent),
    (123, |row| Ok(RowTask::Reply(vec![format!("124,{}", row.device.id)]))),
    // An empty update is a heartbeat.
    (125, |row| Ok(row.update_device(&JsonBuilder::default()))),
    (140, |row| inventory_templates::set_software(row, ["name", "version", "softwareType", "url"])),
    (141, inventory_templates::add_software),
    (142, inventory_templates::remove_software),
    (143, |row| inventory_templates::set_or_remove_list(row, "c8y_SupportedSoftwareTypes", str::to_owned)),
    (150, |row| {
        inventory_templates::set_or_remove_list(row, "c8y_RemoteAccessSupportedProtocols", str::to_ascii_uppercase)
    }),
    (200, telemetry_templates::create_measurement),
    (201, telemetry_templates::create_multi_series_measurement),
    (210, telemetry_templates::create_signal_strength),
    (211, |row| {
        telemetry_templates::create_sensor_measurement(row, "temperature", "c8y_TemperatureMeasurement", "T", "C")
    }),
    (212, |row| telemetry_templates::create_sensor_measurement(row, "battery", "c8y_Battery", "level", "%")),
    (301, |row| telemetry_templates::raise_alarm(row, "CRITICAL")),
    (302, |row| telemetry_templates::raise_alarm(row, "MAJOR")),
    (303, |row| telemetry_templates::raise_alarm(row, "MINOR")),
    (304, |row| telemetry_templates::raise_alarm(row, "WARNING")),
    (305, |row| {
        let (kind, severity) = (row.next_required("type")?, row.next_required("severity")?);
        Ok(telemetry_templates::change_alarm(row, kind, JsonBuilder::default().text("severity", severity)))
    }),
    (306, |row| {
        let kind = row.next_required("type")?;
        Ok(telemetry_templates::change_alarm(row, kind, JsonBuilder::default().text("status", "CLEARED")))
    }),
    (307, |row| {
        let (kind, removed) = (row.next_required("type")?, row.take_removal_patch()?);
        Ok(telemetry_templates::change_alarm(row, kind, removed))
    }),
    (400, |row| {
        let (kind, text) = (row.next_required("type")?, row.next_required("text")?);
        Ok(RowTask::Create(IngestCollection::Events, telemetry_templates::build_event(row, kind, text)))
    }),
    (401, |row| telemetry_templates::create_location_event(row, false)),
    (402, |row| telemetry_templates::create_location_event(row, true)),
    (407, telemetry_templates::change_event),
    (408, device_parameters::update),
    (500, |row| Ok(operation_status_templates::send_pending(row.device))),
    (501, |row| operation_status_templates::update_oldest(row, "PENDING", ReportedStatus::Executing)),
    (502, |row| operation_status_templates::update_oldest(row, "EXECUTING", ReportedStatus::Failed)),
    (503, |row| operation_status_templates::update_oldest(row, "EXECUTING", ReportedStatus::Successful)),
    (504, |row| operation_status_templates::update_by_id(row, ReportedStatus::Executing)),
    (505, |row| operation_status_templates::update_by_id(row, ReportedStatus::Failed)),
    (506, |row| operation_status_templates::update_by_id(row, ReportedStatus::Successful)),
    (507, operation_status_templates::fail_executing),
    (600, |_| Ok(RowTask::Reply(vec![concat!("601,", env!("CARGO_PKG_VERSION")).to_owned()]))),
    (602, |_| Ok(RowTask::Reply(vec![template_list_row()]))),
];

/// The reply to template 100 for an existing device. Many devices send that row at every start, so it is not counted as
/// refused.
pub(super) const DEVICE_EXISTS: &str = "Device already existing";

/// Whether all rows have a measurement template. Those are the templates from 200 to 299.
pub(in crate::mqtt) fn has_only_measurements(payload: &[u8]) -> bool {
    csv::rows(payload).all(|row| row.fields.first().is_some_and(|template| matches!(template.parse(), Ok(200..300u16))))
}

/// Translates a row into its task.
pub(super) fn build_task(template: &str, row: &mut RowParameters<'_>) -> Result<RowTask, String> {
    let number = template.parse().ok();
    match TEMPLATES.iter().find(|(template_number, _)| Some(*template_number) == number) {
        Some((_, handler)) => handler(row),
        // Spreadsheets in some locales export CSV with these separators.
        None if template.trim_start_matches(|char: char| char.is_ascii_digit()).starts_with([';', '\t']) => {
            Err("the fields need commas between them".to_owned())
        }
        None => Err("there is no such template".to_owned()),
    }
}

/// Builds the row that lists all templates, including those that devices receive.
fn template_list_row() -> String {
    let mut numbers: Vec<u16> = TEMPLATES.iter().map(|(number, _)| *number).collect();
    numbers.extend(outgoing_operations::template_numbers().chain([106, 124, 601, 603]));
    numbers.sort_unstable();
    numbers.dedup();
    write_row("603", numbers.iter().map(u16::to_string))
}
