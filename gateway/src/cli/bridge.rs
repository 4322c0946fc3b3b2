//! `tidegate bridge`: manage bridges to other MQTT brokers.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tidegate_api::mqtt::bridges::{BRIDGES_PATH, Bridge, BridgeList};

use super::client::{ClientArgs, GatewayClient};
use super::field_assignments::FieldAssignments;
use super::item::{ItemKind, SaveMode};
use super::secrets::read_secret;
use super::terminal::{cell, escape_line, print, print_table, table};

const BRIDGES: ItemKind = ItemKind { noun: "bridge", path: BRIDGES_PATH };

/// `tidegate bridge`
#[derive(Args, Debug)]
pub(crate) struct BridgeArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print the gateway's response as JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: BridgeCommand,
}

#[derive(Subcommand, Debug)]
enum BridgeCommand {
    /// List the bridges with their states and queues
    List,
    /// Show a bridge's fields and status
    Show(BridgeName),
    /// Create a bridge
    Create(Box<BridgeDefinitionArgs>),
    /// Change the given options of a bridge
    Update(Box<BridgeDefinitionArgs>),
    /// Delete a bridge and its queued messages
    Delete(BridgeName),
}

#[derive(Args, Debug)]
struct BridgeDefinitionArgs {
    #[command(flatten)]
    bridge: BridgeName,
    #[command(flatten)]
    options: BridgeOptions,
}

#[derive(Args, Debug)]
struct BridgeName {
    /// Bridge name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
}

#[derive(Args, Debug)]
struct BridgeOptions {
    /// The other broker, such as mqtts://broker.example.com
    #[arg(long)]
    uri: Option<String>,
    /// An address to try if the first one fails. Can be repeated; replaces the stored list
    #[arg(long, value_name = "URI")]
    fallback_uri: Option<Vec<String>>,
    /// A topic on both brokers that retains 1 while the bridge is connected, and 0 otherwise
    #[arg(long, value_name = "TOPIC")]
    notification_topic: Option<String>,
    /// Topics to send to the other broker. Can be repeated; replaces the stored list
    #[arg(long, value_name = "FILTER")]
    out: Option<Vec<String>>,
    /// Topics to receive from the other broker. Can be repeated; replaces the stored list
    #[arg(long = "in", value_name = "FILTER")]
    incoming: Option<Vec<String>>,
    /// What the topics begin with on the gateway
    #[arg(long, value_name = "PREFIX")]
    local_prefix: Option<String>,
    /// What the topics begin with on the other broker
    #[arg(long, value_name = "PREFIX")]
    remote_prefix: Option<String>,
    /// User at the other broker; the password is read from TIDEGATE_BROKER_PASSWORD
    #[arg(long, value_name = "USER")]
    broker_user: Option<String>,
    /// Read the password for the other broker from this file
    #[arg(long, value_name = "FILE")]
    broker_password_file: Option<PathBuf>,
    #[command(flatten)]
    other_fields: FieldAssignments,
}

impl BridgeOptions {
    /// Changes the fields for which an option is given.
    fn apply(&self, bridge: &mut Value) -> anyhow::Result<()> {
        let password =
            read_secret(self.broker_password_file.as_deref(), "TIDEGATE_BROKER_PASSWORD", self.broker_user.is_some())?;
        let fields = [
            ("uri", json!(self.uri)),
            ("fallbackUris", json!(self.fallback_uri)),
            ("notificationTopic", json!(self.notification_topic)),
            ("out", json!(self.out)),
            ("in", json!(self.incoming)),
            ("localPrefix", json!(self.local_prefix)),
            ("remotePrefix", json!(self.remote_prefix)),
            ("user", json!(self.broker_user)),
            ("password", json!(password)),
        ];
        for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
            bridge[name] = value;
        }
        self.other_fields.apply(bridge)
    }
}

/// Runs `tidegate bridge`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request, or if a file cannot be read.
pub(crate) async fn run(BridgeArgs { gateway, json, command }: BridgeArgs) -> anyhow::Result<()> {
    let client = gateway.client()?;
    match command {
        BridgeCommand::List => {
            print_table(json, client.get_unlimited(BRIDGES_PATH).await?, bridge_table, &BRIDGES.empty_notice())
        }
        BridgeCommand::Show(BridgeName { name }) => {
            let bridge = client.get(&BRIDGES.item_path(&name)).await?;
            if json { print(&[bridge]) } else { print(&bridge_lines(&bridge)) }
        }
        BridgeCommand::Create(args) => save(&client, &args, SaveMode::Create, json).await,
        BridgeCommand::Update(args) => save(&client, &args, SaveMode::Update, json).await,
        BridgeCommand::Delete(BridgeName { name }) => BRIDGES.delete(&client, &name, json).await,
    }
}

async fn save(client: &GatewayClient, args: &BridgeDefinitionArgs, mode: SaveMode, json: bool) -> anyhow::Result<()> {
    let name = &args.bridge.name;
    let mut fields = BRIDGES.current_fields(client, mode, name).await?;
    args.options.apply(&mut fields)?;
    let stored = BRIDGES.put(client, name, &fields).await?;
    BRIDGES.print_change(mode.past_tense(), name, &stored, json)
}

fn bridge_table(list: &BridgeList) -> Vec<String> {
    let row = |Bridge { name, uri, status, .. }: &Bridge| {
        vec![
            name.clone(),
            status.active_uri.as_ref().unwrap_or(uri).clone(),
            status.state.to_string(),
            status.queued.to_string(),
            status.sent.to_string(),
            status.received.to_string(),
            status.dropped.to_string(),
        ]
    };
    let headers = ["NAME", "URI", "STATE", "QUEUED", "SENT", "RECEIVED", "DROPPED"];
    table(&headers, 3, list.bridges.iter().map(row))
}

/// Shows every field of the response, including those that this version does not know.
fn bridge_lines(bridge: &Value) -> Vec<String> {
    let fields = [bridge, &bridge["status"]].into_iter().filter_map(Value::as_object).flatten();
    let shown = fields.filter(|(name, value)| *name != "status" && !value.is_null());
    shown.map(|(name, value)| escape_line(&format!("{name}: {}", cell(value)))).collect()
}
