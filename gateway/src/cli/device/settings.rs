//! `tidegate device settings` and `update`

use anyhow::ensure;
use clap::Args;
use serde_json::{Map, Value, json};
use tidegate_api::devices::{DEVICE_SETTINGS_PATH, StoredDeviceSettings};
use tidegate_server::http::request::encode_path_segment;

use super::manage::TargetArgs;
use crate::cli::client::{GatewayClient, decode, if_found};
use crate::cli::terminal::{cell, eprint, list_cell, print, print_pages, print_response, table};

const DEVICE_FIELDS: [&str; 3] = ["name", "area", "hidden"];
const VALUE_FIELDS: [&str; 10] =
    ["label", "class", "unit", "min", "max", "maxAge", "hidden", "fromInflux", "assumedUnit", "ignoredUnit"];

/// `tidegate device settings`
#[derive(Args, Debug)]
pub(super) struct SettingsArgs {
    /// The device's serial or other external id, or its number as in id:42 [default: all devices]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    device: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// `tidegate device update`
#[derive(Args, Debug)]
pub(super) struct UpdateArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The name of the value that the options are about, such as temperature
    value: Option<String>,
    /// The device's name, which then wins over an announced one
    #[arg(long, conflicts_with = "value")]
    name: Option<String>,
    /// Where the device is, such as Cellar
    #[arg(long, conflicts_with = "value")]
    area: Option<String>,
    /// A title to show in place of the value's name
    #[arg(long, requires = "value")]
    label: Option<String>,
    /// What kind of quantity the value is
    #[arg(long, requires = "value", value_parser = ["gauge", "counter", "state"])]
    class: Option<String>,
    /// The unit to show; convertible readings are converted
    #[arg(long, requires = "value")]
    unit: Option<String>,
    /// The unit of readings that have none; corrects a wrong --unit, also in the history
    #[arg(long, requires = "value", value_name = "UNIT")]
    assumed_unit: Option<String>,
    /// A unit that readings have by mistake; they count as readings without one
    #[arg(long, requires = "value", value_name = "UNIT")]
    ignored_unit: Option<String>,
    /// Leave out readings below this
    #[arg(long, requires = "value", value_name = "NUMBER", allow_negative_numbers = true, value_parser = parse_bound)]
    min: Option<f64>,
    /// Leave out readings above this
    #[arg(long, requires = "value", value_name = "NUMBER", allow_negative_numbers = true, value_parser = parse_bound)]
    max: Option<f64>,
    /// The value is stale once its last reading is older than this, such as 2h
    #[arg(long, requires = "value", value_name = "DURATION")]
    max_age: Option<String>,
    /// Leave the value, or without one the device, out of the console's first page
    #[arg(long)]
    hidden: bool,
    /// Also store the new points of this value, which InfluxDB's clients write, as readings of the configured one
    #[arg(long, requires = "value", value_name = "DEVICE/VALUE")]
    from_influx: Option<String>,
    /// Remove these settings, such as min,maxAge; "all" removes all of the value, or without one all of the device
    #[arg(long, value_name = "FIELDS", value_delimiter = ',')]
    unset: Vec<String>,
}

fn parse_bound(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|number: &f64| number.is_finite()).ok_or("expected a number, such as -40 or 0.5")
}

fn settings_path(address: &str) -> String {
    format!("{DEVICE_SETTINGS_PATH}/{}", encode_path_segment(address))
}

pub(super) async fn show(client: &GatewayClient, args: &SettingsArgs) -> anyhow::Result<()> {
    let Some(device) = &args.device else {
        let all = client.get_all_pages(DEVICE_SETTINGS_PATH, "settings").await?;
        return print_pages(args.json, "settings", all, settings_table, "no device has settings");
    };
    print_response(args.json, &client.get_unlimited(&settings_path(device)).await?, describe)
}

pub(super) async fn update(client: &GatewayClient, args: &UpdateArgs) -> anyhow::Result<()> {
    let TargetArgs { device, json } = &args.target;
    let changes = args.changes()?;
    let path = settings_path(device);
    // They stay plain JSON, so that they keep the fields that only a newer gateway knows.
    let mut settings = match if_found(client.get_unlimited(&path).await)? {
        Some(response) => Value::Object(decode::<StoredDeviceSettings>(&response)?.fields),
        None => json!({}),
    };
    let edited = match &args.value {
        Some(name) => &mut settings["values"][name],
        None => &mut settings,
    };
    let mut fields = edited.as_object().filter(|_| !args.unsets_all()).cloned().unwrap_or_default();
    let unsets_assumed_unit = changes.get("assumedUnit").is_some_and(Value::is_null) || args.unsets_all();
    fields.extend(changes);
    // The gateway keeps an `assumedUnit` that is left out, so its default is written instead.
    if unsets_assumed_unit && edited.get("assumedUnit").is_some() && args.assumed_unit.is_none() {
        fields.insert("assumedUnit".to_owned(), fields.get("unit").cloned().unwrap_or_default());
    }
    fields.retain(|_, value| !value.is_null());
    *edited = fields.into();
    if is_empty(&settings) {
        client.delete(&path).await?;
        return print(&[if *json {
            json!({"deleted": device}).to_string()
        } else {
            format!("{device} has no settings")
        }]);
    }
    let response = client.put(&format!("{path}?convertRange=true"), &settings).await?;
    for warning in decode::<StoredDeviceSettings>(&response)?.warnings {
        eprint(&format!("warning: {warning}"));
    }
    print_response(*json, &response, describe)
}

impl UpdateArgs {
    fn unsets_all(&self) -> bool {
        self.unset.iter().any(|field| field == "all")
    }

    /// The fields to set, and null for those to remove.
    fn changes(&self) -> anyhow::Result<Map<String, Value>> {
        // Options of other commands take `true` or `false`. Here, that word would be read as the name of a value.
        ensure!(
            !(self.hidden && matches!(self.value.as_deref(), Some("true" | "false"))),
            "--hidden takes no true or false: write --hidden to hide, or --unset hidden to show"
        );
        let known: &[&str] = if self.value.is_some() { &VALUE_FIELDS } else { &DEVICE_FIELDS };
        let mut changes = Map::new();
        for field in self.unset.iter().filter(|field| *field != "all") {
            let field =
                field.replace("max-age", "maxAge").replace("from-influx", "fromInflux").replace("-unit", "Unit");
            ensure!(
                known.contains(&field.as_str()),
                "--unset takes all, {}; or after the name of a value: all, {}",
                DEVICE_FIELDS.join(", "),
                VALUE_FIELDS.join(", ")
            );
            changes.insert(field, Value::Null);
        }
        let given = [
            ("name", json!(self.name)),
            ("area", json!(self.area)),
            ("label", json!(self.label)),
            ("class", json!(self.class)),
            ("unit", json!(self.unit)),
            ("assumedUnit", json!(self.assumed_unit)),
            ("ignoredUnit", json!(self.ignored_unit)),
            ("min", json!(self.min)),
            ("max", json!(self.max)),
            ("maxAge", json!(self.max_age)),
            ("fromInflux", json!(self.from_influx)),
            ("hidden", json!(self.hidden.then_some(true))),
        ];
        changes
            .extend(given.into_iter().filter(|(_, value)| !value.is_null()).map(|(name, value)| (name.into(), value)));
        ensure!(!changes.is_empty() || self.unsets_all(), "nothing to change: give an option such as --area or --max");
        Ok(changes)
    }
}

/// Whether there is nothing but empty objects.
fn is_empty(value: &Value) -> bool {
    value.as_object().is_some_and(|fields| fields.values().all(is_empty))
}

fn field_cell(stored: &StoredDeviceSettings, name: &str) -> String {
    cell(stored.fields.get(name).unwrap_or(&Value::Null))
}

fn values_of(stored: &StoredDeviceSettings) -> impl Iterator<Item = (&String, &Value)> {
    stored.fields.get("values").and_then(Value::as_object).into_iter().flatten()
}

fn settings_table(all: &[StoredDeviceSettings]) -> Vec<String> {
    let row = |stored: &StoredDeviceSettings| {
        vec![
            stored.device.clone(),
            if stored.object_id.is_some() { "yes" } else { "not yet" }.to_owned(),
            field_cell(stored, "name"),
            field_cell(stored, "area"),
            list_cell(values_of(stored).map(|(name, _)| name), ", "),
            field_cell(stored, "hidden"),
        ]
    };
    table(&["DEVICE", "APPEARED", "NAME", "AREA", "VALUES", "HIDDEN"], 6, all.iter().map(row))
}

fn describe(stored: &StoredDeviceSettings) -> Vec<String> {
    const HEADERS: &[&str] = &[
        "VALUE",
        "LABEL",
        "CLASS",
        "UNIT",
        "MIN",
        "MAX",
        "MAX AGE",
        "HIDDEN",
        "FROM INFLUX",
        "ASSUMED UNIT",
        "IGNORED UNIT",
    ];
    let note = if stored.object_id.is_some() { "" } else { " (has not appeared yet)" };
    let mut lines = vec![
        format!("device:  {}{note}", stored.device),
        format!("name:    {}", field_cell(stored, "name")),
        format!("area:    {}", field_cell(stored, "area")),
    ];
    if stored.fields.get("hidden") == Some(&Value::Bool(true)) {
        lines.push("hidden:  yes".to_owned());
    }
    if values_of(stored).next().is_some() {
        let row = |(name, value): (&String, &Value)| {
            [name.clone()].into_iter().chain(VALUE_FIELDS.map(|field| cell(&value[field]))).collect()
        };
        lines.push(String::new());
        lines.extend(table(HEADERS, HEADERS.len(), values_of(stored).map(row)));
    }
    lines
}
