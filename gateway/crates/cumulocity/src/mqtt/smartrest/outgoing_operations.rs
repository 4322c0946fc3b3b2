//! Formats operations as SmartREST rows for devices.

use serde_json::Value;

use super::csv::write_row;

/// Returns the fields that follow the serial, or `None` if the template does not match the fragment.
type FieldExtractor = fn(&Value) -> Option<Vec<String>>;

/// Each template's number, fragment and fields. The first match wins.
const TEMPLATES: &[(u16, &str, FieldExtractor)] = &[
    (510, "c8y_Restart", |_| Some(Vec::new())),
    (511, "c8y_Command", |command| Some(field_texts(command, &["text"]))),
    (513, "c8y_Configuration", |configuration| Some(field_texts(configuration, &["config"]))),
    (525, "c8y_Firmware", |firmware| {
        let is_patch = firmware["isPatch"] == true || firmware["isPatch"] == "true";
        is_patch.then(|| field_texts(firmware, &["name", "version", "url", "dependency"]))
    }),
    (515, "c8y_Firmware", |firmware| Some(field_texts(firmware, &["name", "version", "url"]))),
    (516, "c8y_SoftwareList", |software| Some(element_field_texts(software, &["name", "version", "url"]))),
    (517, "c8y_MeasurementRequestOperation", |request| Some(field_texts(request, &["requestName"]))),
    (518, "c8y_Relay", |relay| Some(field_texts(relay, &["relayState"]))),
    (519, "c8y_RelayArray", |relays| Some(elements(relays).iter().map(text).collect())),
    (526, "c8y_UploadConfigFile", |file| file.get("type").map(|kind| vec![text(kind)])),
    (520, "c8y_UploadConfigFile", |_| Some(Vec::new())),
    (524, "c8y_DownloadConfigFile", |file| file.get("type").map(|_| field_texts(file, &["url", "type"]))),
    (521, "c8y_DownloadConfigFile", |file| Some(field_texts(file, &["url"]))),
    (522, "c8y_LogfileRequest", |request| {
        Some(field_texts(request, &["logFile", "dateFrom", "dateTo", "searchText", "maximumLines"]))
    }),
    (523, "c8y_CommunicationMode", |mode| Some(field_texts(mode, &["mode"]))),
    (527, "c8y_DeviceProfile", |profile| Some(profile_fields(profile, &["name", "version", "url", "action"]))),
    (529, "c8y_SoftwareUpdate", |software| {
        has_types(software).then(|| element_field_texts(software, &TYPED_SOFTWARE_FIELDS))
    }),
    (528, "c8y_SoftwareUpdate", |software| Some(element_field_texts(software, &["name", "version", "url", "action"]))),
    (530, "c8y_RemoteAccessConnect", |remote| Some(field_texts(remote, &["hostname", "port", "connectionKey"]))),
];
/// The additional template for a device profile whose software has types.
const PROFILE_WITH_TYPES: u16 = 531;
/// The template for parameter updates, and the maximum number of parameters in it.
const PARAMETER_UPDATE: u16 = 532;
const MAX_PARAMETERS: usize = 100;
/// The fields of a software package that has a type.
const TYPED_SOFTWARE_FIELDS: [&str; 5] = ["name", "version", "softwareType", "url", "action"];

pub(super) fn template_numbers() -> impl Iterator<Item = u16> {
    TEMPLATES.iter().map(|(number, ..)| *number).chain([PROFILE_WITH_TYPES, PARAMETER_UPDATE])
}

/// Formats an operation for the device `serial`, or returns `None` if no template matches. The result may be two rows
/// separated by a line feed.
pub(in crate::mqtt) fn operation_row(operation: &Value, serial: &str) -> Option<String> {
    let matching = TEMPLATES.iter().find_map(|(number, fragment, fields)| {
        let fragment = operation.get(fragment)?;
        Some((*number, fragment, fields(fragment)?))
    });
    let (number, fragment, fields) =
        matching.or_else(|| Some((PARAMETER_UPDATE, operation, changed_parameters(operation)?)))?;
    let write = |number: u16, fields| write_row(&number.to_string(), std::iter::once(serial.to_owned()).chain(fields));
    let mut row = write(number, fields);
    if number == 527 && has_types(&fragment["software"]) {
        row.push('\n');
        row.push_str(&write(PROFILE_WITH_TYPES, profile_fields(fragment, &TYPED_SOFTWARE_FIELDS)));
    }
    Some(row)
}

/// Returns the path, type and value of each parameter that `c8y_ParameterUpdate` changes. Sibling fields named
/// `c8y_ParameterUpdate_FRAGMENT` list the affected fragments.
fn changed_parameters(operation: &Value) -> Option<Vec<String>> {
    operation.get("c8y_ParameterUpdate")?;
    let mut fields = Vec::new();
    for name in operation.as_object()?.keys().filter_map(|marker| marker.strip_prefix("c8y_ParameterUpdate_")) {
        push_parameters(name, operation.get(name)?, &mut fields);
    }
    (1..=3 * MAX_PARAMETERS).contains(&fields.len()).then_some(fields)
}

fn push_parameters(path: &str, value: &Value, fields: &mut Vec<String>) {
    let kind = match value {
        Value::Object(object) => {
            return object.iter().for_each(|(name, value)| push_parameters(&format!("{path}.{name}"), value, fields));
        }
        Value::Null => "",
        Value::Bool(_) => "b",
        Value::Number(_) => "n",
        Value::String(_) | Value::Array(_) => "s",
    };
    fields.extend([path.to_owned(), kind.to_owned(), text(value)]);
}

/// Returns the firmware, software and configurations of a device profile, each preceded by its marker.
fn profile_fields(profile: &Value, software_fields: &[&str]) -> Vec<String> {
    let mut fields = Vec::new();
    if let Some(firmware) = profile.get("firmware").filter(|firmware| firmware.is_object()) {
        fields.push("$FW".to_owned());
        fields.extend(field_texts(firmware, &["name", "version", "url"]));
        fields.push(firmware.get("isPatch").map_or_else(|| "false".to_owned(), text));
        fields.push(text(firmware.get("patchDependency").unwrap_or(&firmware["dependency"])));
    }
    for (marker, name, names) in [("$SW", "software", software_fields), ("$CONF", "configuration", &["url", "type"])] {
        let values = element_field_texts(&profile[name], names);
        if !values.is_empty() {
            fields.push(marker.to_owned());
            fields.extend(values);
        }
    }
    fields
}

fn has_types(software: &Value) -> bool {
    elements(software).iter().any(|package| package["softwareType"].as_str().is_some_and(|kind| !kind.is_empty()))
}

fn elements(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], |elements| elements)
}

fn element_field_texts(list: &Value, names: &[&str]) -> Vec<String> {
    elements(list).iter().flat_map(|element| field_texts(element, names)).collect()
}

fn field_texts(object: &Value, names: &[&str]) -> Vec<String> {
    names.iter().map(|name| text(&object[name])).collect()
}

/// Converts a value to a CSV field. Null becomes an empty field.
fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        _ => value.to_string(),
    }
}
