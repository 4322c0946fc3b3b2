//! The names that programs give to the columns that say whose reading a row is. Their cells are a series' *labels*.

use super::rows::is_one_of;

/// InfluxDB 1 calls this column `name`.
pub(super) const MEASUREMENT: &str = "_measurement";
pub(super) const MEASUREMENT_COLUMNS: &[&str] = &[MEASUREMENT, "measurement", "iox::measurement"];
/// These name the quantity in a column such as `value`.
pub(super) const FIELD_COLUMNS: &[&str] =
    &["_field", "field", "metric", "parameter", "variable", "quantity", "series", "name", "key"];
pub(super) const ENTITY_COLUMNS: &[&str] = &["entity_id", "entityid", "statistic_id", "entity"];
/// In the order in which they are proposed as the device.
pub(super) const DEVICE_COLUMNS: &[&str] = &[
    "device",
    "device_id",
    "deviceid",
    "device_name",
    "devicename",
    "gerät",
    "sensor",
    "sensor_id",
    "sensorid",
    "sensor_name",
    "topic",
];
/// InfluxDB 1 writes all tags into this column, as in `host=pi,room=hall`.
const TAGS: &str = "tags";
const OTHER_LABEL_COLUMNS: &[&str] = &[TAGS, "_field", "host", "location", "room", "source", "channel"];
/// These hold the readings of whichever quantity the labels name.
const GENERIC_VALUE_COLUMNS: &[&str] = &["value", "_value", "state", "wert", "mean", "last"];

/// The [`canonical`] name of a column or tag, and its text.
pub(super) type Label = (String, String);

/// Makes `Entity Id` equal to `entity_id`.
pub(super) fn canonical(column: &str) -> String {
    column.to_lowercase().replace([' ', '-'], "_")
}

pub(super) fn is_generic_value(column: &str) -> bool {
    is_one_of(column, GENERIC_VALUE_COLUMNS)
}

pub(super) fn is_label_column(column: &str, has_generic_value: bool) -> bool {
    let column = &canonical(column);
    let lists = [MEASUREMENT_COLUMNS, ENTITY_COLUMNS, DEVICE_COLUMNS, OTHER_LABEL_COLUMNS];
    lists.iter().any(|names| is_one_of(column, names)) || (has_generic_value && is_one_of(column, FIELD_COLUMNS))
}

/// Adds the labels of one cell.
pub(super) fn push(column: &str, cell: &str, labels: &mut Vec<Label>) {
    if column != TAGS {
        labels.push((column.to_owned(), cell.to_owned()));
        return;
    }
    let mut label = Label::default();
    let mut chars = cell.chars();
    while let Some(char) = chars.next() {
        match char {
            '\\' => label.1.extend(chars.next()),
            '=' if label.0.is_empty() => label.0 = std::mem::take(&mut label.1).to_lowercase(),
            ',' => labels.push(std::mem::take(&mut label)),
            _ => label.1.push(char),
        }
    }
    labels.push(label);
    labels.retain(|(_, text)| !text.is_empty());
}

/// Splits Grafana's `temperature {device="inside"}` or `climate.mean {device: inside}` into a name and labels.
pub(super) fn split_header(header: &str) -> (&str, Vec<Label>) {
    let Some((name, list)) = header.strip_suffix('}').and_then(|rest| rest.split_once('{')) else {
        return (header, Vec::new());
    };
    let pairs = list.split(',').filter_map(|pair| pair.split_once(['=', ':']));
    let labels = pairs.map(|(key, text)| (key.trim().to_lowercase(), text.trim().trim_matches('"').to_owned()));
    (name.trim_end(), labels.collect())
}
