//! `tidegate alarm`: list, raise, acknowledge and clear alarms.

use std::collections::HashMap;

use anyhow::{Context as _, ensure};
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand, value_parser};
use serde::Deserialize;
use serde_json::{Value, json};
use tidegate_api::devices::Device;
use tidegate_core::fields::parse_id;
use tidegate_core::paging::MAX_PAGE_SIZE;

use super::client::{ClientArgs, GatewayClient, decode, decode_all, if_found};
use super::device::lookup::{expand_number, fetch_by_ids, fetch_object_id};
use super::problem_alarms;
use super::problem_alarms::ProblemAlarmsSetting;
use super::terminal::{eprint, labelled_lines, optional_cell, print, print_response, print_result, table};

const ALARMS_PATH: &str = "/alarm/alarms";
const SEVERITIES: [&str; 4] = ["critical", "major", "minor", "warning"];
const ACKNOWLEDGED: &str = "ACKNOWLEDGED";
const CLEARED: &str = "CLEARED";

/// `tidegate alarm`
#[derive(Args, Debug)]
pub(crate) struct AlarmArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: AlarmCommand,
}

#[derive(Subcommand, Debug)]
enum AlarmCommand {
    /// List the open alarms, newest first
    List(AlarmFilter),
    /// Show an alarm
    Show(AlarmId),
    /// Raise an alarm, for example to test an output; an open alarm of the same device and type is updated
    #[command(alias = "raise")]
    Create(NewAlarm),
    /// Change the text or severity of an alarm
    Update(AlarmChange),
    /// Mark alarms as seen; they stay open
    #[command(alias = "ack")]
    Acknowledge(AlarmIds),
    /// Close alarms; they stay in the history
    Clear(AlarmIds),
    /// Show or set whether problems and offline devices raise alarms
    Problems(ProblemAlarmsSetting),
}

#[derive(Args, Debug)]
struct AlarmFilter {
    /// Only the alarms of the device with this serial, other external id or number
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    device: Option<String>,
    /// Only alarms with this status
    #[arg(long, ignore_case = true, value_parser = ["active", "acknowledged", "cleared"])]
    status: Option<String>,
    /// Only alarms with this severity
    #[arg(long, ignore_case = true, value_parser = SEVERITIES)]
    severity: Option<String>,
    /// Only alarms of this type
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
    /// Include cleared alarms
    #[arg(long, conflicts_with = "status")]
    all: bool,
    /// Maximum number of alarms to list
    #[arg(long, value_name = "N", default_value_t = 50)]
    #[arg(value_parser = value_parser!(u16).range(1..i64::from(MAX_PAGE_SIZE)))]
    limit: u16,
}

#[derive(Args, Debug)]
struct AlarmId {
    /// The alarm's id, as the list shows it
    #[arg(value_parser = parse_alarm_id)]
    id: u64,
}

#[derive(Args, Debug)]
struct AlarmIds {
    /// The ids of the alarms, as the list shows them
    #[arg(required = true, value_name = "ID", value_parser = parse_alarm_id)]
    ids: Vec<u64>,
}

#[derive(Args, Debug)]
struct NewAlarm {
    /// The device's serial or other external id, or its number as in id:42
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    device: String,
    /// What is wrong
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    text: String,
    /// How serious the alarm is
    #[arg(long, default_value = "major", ignore_case = true, value_parser = SEVERITIES)]
    severity: String,
    /// The alarm's type; a device has at most one open alarm of each type
    #[arg(long = "type", value_name = "TYPE", default_value = "manual")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    kind: String,
}

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
struct AlarmChange {
    #[command(flatten)]
    alarm: AlarmId,
    /// The new text
    #[arg(long, group = "change", value_parser = NonEmptyStringValueParser::new())]
    text: Option<String>,
    /// The new severity
    #[arg(long, group = "change", ignore_case = true, value_parser = SEVERITIES)]
    severity: Option<String>,
}

/// The fields of the API's alarms that the command shows.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AlarmResponse {
    id: String,
    source: AlarmSource,
    #[serde(rename = "type")]
    kind: String,
    text: String,
    severity: String,
    status: String,
    count: u64,
    time: String,
    first_occurrence_time: Option<String>,
}

#[derive(Deserialize)]
struct AlarmSource {
    id: String,
    name: Option<String>,
}

impl AlarmSource {
    /// The address that other commands accept for the device.
    fn address(&self, devices: &HashMap<String, Device>) -> String {
        devices.get(&self.id).map_or_else(|| format!("id:{}", self.id), |device| device.id.clone())
    }
}

fn parse_alarm_id(text: &str) -> Result<u64, &'static str> {
    parse_id(text).ok_or("the id of an alarm is a number; `tidegate alarm list` lists them")
}

fn alarm_path(id: u64) -> String {
    format!("{ALARMS_PATH}/{id}")
}

/// Runs `tidegate alarm`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(AlarmArgs { gateway, json, command }: AlarmArgs) -> anyhow::Result<()> {
    let client = gateway.client()?;
    match command {
        AlarmCommand::List(filter) => list(&client, &filter, json).await,
        AlarmCommand::Show(AlarmId { id }) => show(&client, id, json).await,
        AlarmCommand::Create(alarm) => create(&client, &alarm, json).await,
        AlarmCommand::Update(change) => update(&client, &change, json).await,
        AlarmCommand::Acknowledge(AlarmIds { ids }) => set_status(&client, &ids, ACKNOWLEDGED, json).await,
        AlarmCommand::Clear(AlarmIds { ids }) => set_status(&client, &ids, CLEARED, json).await,
        AlarmCommand::Problems(setting) => problem_alarms::show_or_set(&client, &setting, json).await,
    }
}

async fn list(client: &GatewayClient, filter: &AlarmFilter, json: bool) -> anyhow::Result<()> {
    let limit = usize::from(filter.limit);
    let only_open = !filter.all && filter.status.is_none();
    let mut query = form_urlencoded::Serializer::new(String::new());
    // Request one more than the limit, to detect whether more alarms match.
    query.append_pair("pageSize", &(limit + 1).to_string());
    if only_open {
        query.append_pair("resolved", "false");
    }
    if let Some(device) = &filter.device {
        let address = expand_number(client, device).await;
        query.append_pair("source", &fetch_object_id(client, &address).await?);
    }
    for (name, value) in [("status", &filter.status), ("severity", &filter.severity), ("exactType", &filter.kind)] {
        if let Some(value) = value {
            query.append_pair(name, value);
        }
    }
    let page = client.get_unlimited(&format!("{ALARMS_PATH}?{}", query.finish())).await?;
    let mut alarms: Vec<Value> = decode(&page["alarms"])?;
    let has_more = alarms.len() > limit;
    alarms.truncate(limit);

    let table = if json { Vec::new() } else { alarm_table(client, &decode_all(&alarms)?).await? };
    let notice = if only_open { "no open alarms found; --all includes cleared ones" } else { "no alarms found" };
    print_result(json, json!({"alarms": alarms}), &table, notice)?;
    if has_more {
        eprint("older alarms match too: raise --limit, or filter with --device or --severity");
    }
    Ok(())
}

async fn alarm_table(client: &GatewayClient, alarms: &[AlarmResponse]) -> anyhow::Result<Vec<String>> {
    const HEADERS: &[&str] = &["ID", "DEVICE", "NAME", "SEVERITY", "STATUS", "LAST RAISED", "TEXT"];
    let mut sources: Vec<_> = alarms.iter().map(|alarm| alarm.source.id.as_str()).collect();
    sources.sort_unstable();
    sources.dedup();
    let devices = fetch_by_ids(client, &sources).await?;
    let row = |alarm: &AlarmResponse| {
        vec![
            alarm.id.clone(),
            alarm.source.address(&devices),
            optional_cell(alarm.source.name.as_ref()),
            alarm.severity.to_lowercase(),
            alarm.status.to_lowercase(),
            alarm.time.clone(),
            alarm.text.clone(),
        ]
    };
    Ok(table(HEADERS, HEADERS.len(), alarms.iter().map(row)))
}

async fn fetch(client: &GatewayClient, id: u64) -> anyhow::Result<Value> {
    let alarm = if_found(client.get_unlimited(&alarm_path(id)).await)?;
    alarm.with_context(|| format!("there is no alarm {id}; `tidegate alarm list --all` lists them"))
}

async fn show(client: &GatewayClient, id: u64, json: bool) -> anyhow::Result<()> {
    let response = fetch(client, id).await?;
    if json {
        return print(&[response]);
    }
    let alarm: AlarmResponse = decode(&response)?;
    let devices = fetch_by_ids(client, &[&alarm.source.id]).await?;
    print(&labelled_lines([
        ("id", alarm.id),
        ("device", alarm.source.address(&devices)),
        ("device name", optional_cell(alarm.source.name)),
        ("text", alarm.text),
        ("type", alarm.kind),
        ("severity", alarm.severity.to_lowercase()),
        ("status", alarm.status.to_lowercase()),
        ("count", alarm.count.to_string()),
        ("first raised", alarm.first_occurrence_time.unwrap_or_else(|| alarm.time.clone())),
        ("last raised", alarm.time),
    ]))
}

async fn create(client: &GatewayClient, alarm: &NewAlarm, json: bool) -> anyhow::Result<()> {
    let source = fetch_object_id(client, &alarm.device).await?;
    let body = json!({
        "source": {"id": source},
        "type": alarm.kind,
        "text": alarm.text,
        "severity": alarm.severity.to_uppercase(),
        "status": "ACTIVE",
    });
    // A plain POST would need a time from this machine's clock, and would keep the text of an open alarm.
    let response = client.post(&format!("{ALARMS_PATH}/upsert?incrementCount=true"), &body).await?;
    print_response(json, &response["alarm"], |alarm| vec![change_line("raised", alarm)])
}

async fn update(client: &GatewayClient, change: &AlarmChange, json: bool) -> anyhow::Result<()> {
    fetch(client, change.alarm.id).await?;
    let mut body = json!({});
    if let Some(text) = &change.text {
        body["text"] = text.as_str().into();
    }
    if let Some(severity) = &change.severity {
        body["severity"] = severity.to_uppercase().into();
    }
    let response = client.put(&alarm_path(change.alarm.id), &body).await?;
    print_response(json, &response, |alarm| vec![change_line("updated", alarm)])
}

/// Checks all alarms first, so that a mistyped id changes nothing.
async fn set_status(client: &GatewayClient, ids: &[u64], status: &str, json: bool) -> anyhow::Result<()> {
    for &id in ids {
        let current = fetch(client, id).await?;
        // The API would reopen a cleared alarm.
        ensure!(status == CLEARED || current["status"] != CLEARED, "the alarm {id} is already cleared");
    }
    for &id in ids {
        let response = client.put(&alarm_path(id), &json!({"status": status})).await?;
        print_response(json, &response, |alarm| vec![change_line(&status.to_lowercase(), alarm)])?;
    }
    Ok(())
}

fn change_line(verb: &str, alarm: &AlarmResponse) -> String {
    let device = alarm.source.name.clone().unwrap_or_else(|| format!("id:{}", alarm.source.id));
    format!("{verb} the alarm {} of {device}: {}", alarm.id, alarm.text)
}
