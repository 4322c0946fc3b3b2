//! `tidegate input`: manage inputs, and look at their raw messages.

mod browse;
mod certificates;
mod display;
mod equipment;
mod input_json;
mod input_name;
mod options;
mod plugin_options;

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::Value;
use serde_json::value::RawValue;
use tidegate_api::inputs::INPUTS_PATH;
use tidegate_api::inputs::discovery::{DISCOVERY_PATH, DiscoveryOffer, DiscoveryOverview, EntityState, InputApproval};
use tidegate_api::inputs::handlers::{InputDiscard, InputMessages, InputRelease};
use tidegate_api::inputs::input_json::InputResponse;
use tidegate_api::inputs::status_json::InputStatus;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_input::sources;

use self::browse::{BrowseArgs, browse};
use self::certificates::{TrustArgs, certificate, trust};
use self::display::{entity_table, input_lines, input_table, message_lines};
use self::equipment::TestRead;
use self::input_json::InputJson;
use self::input_name::{INPUTS, InputName};
use self::options::InputOptions;
use self::plugin_options::resolve_plugin;
use super::client::{ClientArgs, GatewayClient, decode, decode_all};
use super::item::SaveMode;
use super::plugin::arguments::parse_raw_json;
use super::rule_targets::{RuleConsent, ask_for_consent};
use super::terminal::{eprint, print, print_pages, print_response, print_table, text};

/// `tidegate input`
#[derive(Args, Debug)]
pub(crate) struct InputArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print the gateway's response as JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: InputCommand,
}

#[derive(Subcommand, Debug)]
enum InputCommand {
    /// List the inputs with their message counts and states
    List,
    /// Show an input's fields, counters and errors, and its last fault with the payload
    Show(InputName),
    /// Create an input; most sources need --decoder or --driver
    Create(Box<DefinitionArgs>),
    /// Change the given options of an input, and decode its held messages again
    Update {
        #[command(flatten)]
        definition: Box<DefinitionArgs>,
        #[command(flatten)]
        consent: RuleConsent,
    },
    /// Delete an input with its waiting and held messages; the devices that it created stay
    Delete {
        #[command(flatten)]
        input: InputName,
        #[command(flatten)]
        consent: RuleConsent,
    },
    /// Stop an input for maintenance; rules first switch off what they have switched on, and then it sends no commands
    Disable {
        #[command(flatten)]
        input: InputName,
        #[command(flatten)]
        consent: RuleConsent,
    },
    /// Start a disabled input again
    Enable(InputName),
    /// Print the last messages that an input received
    Samples(InputName),
    /// Print the oldest held messages with their errors
    Held {
        #[command(flatten)]
        input: InputName,
        /// How many messages to print, up to 1000
        #[arg(long, value_name = "N", default_value_t = 100)]
        limit: u32,
    },
    /// Delete the held messages that cannot be decoded, so that any behind them continue
    DiscardHeld {
        #[command(flatten)]
        input: InputName,
        /// Delete all held messages, including those that only wait behind another
        #[arg(long)]
        all: bool,
    },
    /// Decode the held messages again now
    Release(InputName),
    /// List what devices have announced to an input with discovery, and why an entity is not used
    Entities {
        #[command(flatten)]
        input: InputName,
        /// List only the entities in this state
        #[arg(long, value_parser = EntityState::ALL.map(EntityState::name))]
        state: Option<String>,
    },
    /// Approve all announced entities that wait for an administrator
    Approve(InputName),
    /// Read a Modbus register now, and show it in every type and byte order
    Read {
        #[command(flatten)]
        input: InputName,
        #[command(flatten)]
        request: TestRead,
    },
    /// List the nodes of an OPC UA server, with their values
    Browse {
        #[command(flatten)]
        input: InputName,
        #[command(flatten)]
        request: BrowseArgs,
    },
    /// Show or save the certificate that the gateway presents to an input's server
    Certificate {
        #[command(flatten)]
        input: InputName,
        /// Save the certificate in this file, as DER
        #[arg(long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// Show the certificate of an input's server, or approve it by its fingerprint
    Trust(TrustArgs),
    /// Send a query to an input's driver, and print its answer
    Query {
        #[command(flatten)]
        input: InputName,
        /// JSON object, in the form that the driver defines
        #[arg(value_parser = parse_raw_json)]
        request: Box<RawValue>,
    },
    /// Print what a driver last sent and received, in the form that `tidegate plugin try` replays
    Frames(InputName),
    /// List the serial ports of the gateway's machine, under their stable names
    Ports,
}

#[derive(Args, Debug)]
struct DefinitionArgs {
    #[command(flatten)]
    input: InputName,
    #[command(flatten)]
    options: InputOptions,
}

/// Runs `tidegate input`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request, or if a file cannot be read.
pub(crate) async fn run(InputArgs { gateway, json, command }: InputArgs) -> anyhow::Result<()> {
    let client = gateway.client()?;
    match command {
        InputCommand::List => {
            let inputs = client.get_all_pages(INPUTS_PATH, "inputs").await?;
            print_pages(json, "inputs", inputs, input_table, &INPUTS.empty_notice())?;
            if !json {
                suggest_discovery(&client).await;
            }
            Ok(())
        }
        InputCommand::Entities { input, state } => {
            let query = state.map(|state| format!("?state={state}")).unwrap_or_default();
            let entities = client.get_all_pages(&input.path(&format!("/entities{query}")), "entities").await?;
            print_pages(json, "entities", entities, entity_table, "there are no such entities")
        }
        InputCommand::Approve(input) => {
            let response: Value = client.call(Method::POST, &input.path("/approve")).await?;
            let to_lines = |InputApproval { approved }: &InputApproval| vec![format!("entities: {approved} approved")];
            print_response(json, &response, to_lines)
        }
        InputCommand::Show(input) => {
            let found: InputJson = client.call(Method::GET, &input.path("")).await?;
            if json { print(&[found.to_text()]) } else { print(&input_lines(&found)?) }
        }
        InputCommand::Read { input, request } => equipment::read(&client, &input.path("/query"), &request, json).await,
        InputCommand::Query { input, request } => equipment::query(&client, &input.path("/query"), &request).await,
        InputCommand::Browse { input, request } => browse(&client, &input.path("/query"), &request, json).await,
        InputCommand::Certificate { input, output } => certificate(&client, &input, output.as_deref(), json).await,
        InputCommand::Trust(args) => trust(&client, &args, json).await,
        InputCommand::Frames(input) => equipment::print_frames(&client, &input.path("/frames"), json).await,
        InputCommand::Ports => equipment::print_ports(&client, json).await,
        InputCommand::Create(definition) => create(&client, &definition, json).await,
        InputCommand::Update { definition, consent } => update(&client, &definition, &consent, json).await,
        InputCommand::Disable { input, consent } => set_enabled(&client, &input, false, &consent, json).await,
        InputCommand::Enable(input) => set_enabled(&client, &input, true, &RuleConsent::default(), json).await,
        InputCommand::Delete { input, consent } => {
            consent.send(&client, Method::DELETE, &input.path("")).await?;
            INPUTS.print_deleted(&input.name, json)
        }
        InputCommand::Samples(input) => {
            let response = client.get_unlimited(&input.path("/samples")).await?;
            print_messages(json, response, "the input has not received a message yet")
        }
        InputCommand::Held { input, limit } => {
            let response = client.get_unlimited(&input.path(&format!("/held?limit={limit}"))).await?;
            print_messages(json, response, "no messages are held")
        }
        InputCommand::DiscardHeld { input, all } => {
            let path = input.path(&format!("/held?all={all}"));
            let response: Value = client.call(Method::DELETE, &path).await?;
            let to_lines =
                |InputDiscard { discarded }: &InputDiscard| vec![format!("held messages: {discarded} discarded")];
            print_response(json, &response, to_lines)
        }
        InputCommand::Release(input) => release(&client, &input, json).await,
    }
}

async fn set_enabled(
    client: &GatewayClient,
    input: &InputName,
    enabled: bool,
    consent: &RuleConsent,
    json: bool,
) -> anyhow::Result<()> {
    let mut current: InputJson = client.call(Method::GET, &input.path("")).await?;
    // Saving an unchanged input would still interrupt its connection.
    if current.fields["enabled"] != enabled {
        current.fields["enabled"] = enabled.into();
        current.take_status()?;
        current = put(client, input, &current, consent).await?;
    }
    if !enabled {
        eprint("warning: until you enable the input, the equipment stays as it is, and rules' safe actions wait");
    }
    let state = if enabled { "enabled" } else { "disabled" };
    print(&[if json { current.to_text() } else { format!("the input {} is {state}", input.name) }])
}

async fn release(client: &GatewayClient, input: &InputName, json: bool) -> anyhow::Result<()> {
    let response: Value = client.call(Method::POST, &input.path("/release")).await?;
    if json {
        return print(&[response]);
    }
    let InputRelease { decoded, held } = decode(&response)?;
    if held > 0 {
        let name = &input.name;
        eprint(&format!(
            "to delete messages that are damaged, run `tidegate input discard-held {name}`; to use a newer upload of \
             the decoder, run `tidegate input update {name} --decoder PLUGIN`"
        ));
    }
    print(&[format!("held messages: {decoded} decoded, {held} still held")])
}

async fn suggest_discovery(client: &GatewayClient) {
    // An older gateway does not have this route.
    let Ok(overview) = client.call::<DiscoveryOverview>(Method::GET, DISCOVERY_PATH).await else { return };
    for DiscoveryOffer { format, .. } in overview.offers {
        eprint(&format!(
            "devices announce themselves; read them with `tidegate input create {format} --discovery {format}`"
        ));
    }
}

async fn create(client: &GatewayClient, definition: &DefinitionArgs, json: bool) -> anyhow::Result<()> {
    let DefinitionArgs { input, options } = definition;
    let fields = INPUTS.current_fields(client, SaveMode::Create, &input.name).await?;
    let created = store(client, input, options, fields, None, &RuleConsent::default()).await?;
    warn_of_shared_filters(client).await;
    if json { print(&[created.to_text()]) } else { print(&stored_lines("created", &created)) }
}

/// Several inputs may read one topic filter, but usually the user has overlooked one, and gets every reading twice.
pub(super) async fn warn_of_shared_filters(client: &GatewayClient) {
    // A user who applies a site without inputs may lack the role to list them.
    let inputs = client.get_all_pages(INPUTS_PATH, "inputs").await.unwrap_or_default();
    let inputs: Vec<InputResponse> = decode_all(&inputs).unwrap_or_default();
    let mut names_by_filter = BTreeMap::<_, Vec<_>>::new();
    for InputResponse { name, definition, .. } in &inputs {
        if sources::from_response(definition).is_ok_and(|source| source.reads_own_broker()) {
            let filter = definition.get("discovery").unwrap_or(&definition["topic"]);
            names_by_filter.entry(text(filter)).or_default().push(name.as_str());
        }
    }
    for (filter, names) in names_by_filter.iter().filter(|(_, names)| names.len() > 1) {
        let names = names.join(", ");
        eprint(&format!("warning: the inputs {names} all read {filter:?}, so each of them decodes every message"));
    }
}

async fn update(
    client: &GatewayClient,
    definition: &DefinitionArgs,
    consent: &RuleConsent,
    json: bool,
) -> anyhow::Result<()> {
    let DefinitionArgs { input, options } = definition;
    let mut current: InputJson = client.call(Method::GET, &input.path("")).await?;
    let before = current.take_status()?;
    let mut updated = store(client, input, options, current.fields, Some(current.decoder), consent).await?;
    if !json {
        print(&stored_lines("updated", &updated))?;
    }
    if before.held_messages > 0 {
        // The gateway retries by itself after a change. This waits until it has finished.
        client.call::<Value>(Method::POST, &input.path("/release")).await?;
        updated.fields["status"] = client.get_unlimited(&input.path("")).await?["status"].take();
        if !json {
            print(&[describe_release(&input.name, &before, &updated.status()?)])?;
        }
    }
    if json { print(&[updated.to_text()]) } else { Ok(()) }
}

/// Applies the options to an input's fields and decoder, and stores the result.
async fn store(
    client: &GatewayClient,
    input: &InputName,
    options: &InputOptions,
    mut fields: Value,
    decoder: Option<PluginRef>,
    consent: &RuleConsent,
) -> anyhow::Result<InputJson> {
    let previous_world = sources::plugin_world(&fields);
    let generated_secret = options.apply(&mut fields)?;
    // The plugin of the previous source may not suit the new one.
    let kept = decoder.filter(|_| sources::plugin_world(&fields) == previous_world && !options.host);
    let decoder = resolve_plugin(client, options, &fields, kept).await?;
    let body = InputJson { fields, decoder };
    let mut stored = put(client, input, &body, consent).await?;
    if let Some(secret) = generated_secret {
        stored.fields["webhook"]["secret"] = secret.into();
    }
    Ok(stored)
}

async fn put(
    client: &GatewayClient,
    input: &InputName,
    body: &InputJson,
    consent: &RuleConsent,
) -> anyhow::Result<InputJson> {
    let path = consent.path(&input.path(""));
    client.send_unlimited(Method::PUT, &path, body.to_text().into()).await.map_err(ask_for_consent)
}

fn stored_lines(verb: &str, InputJson { fields, .. }: &InputJson) -> Vec<String> {
    let mut lines = vec![format!("{verb} the input {}", text(&fields["name"]))];
    if let Ok(source) = sources::from_response(fields) {
        lines.extend(source.setup_lines());
    }
    lines
}

/// Compares an input's status before and after a change.
fn describe_release(name: &str, before: &InputStatus, after: &InputStatus) -> String {
    let lost = |status: &InputStatus| status.dropped.fault + status.dropped.quota;
    let held = after.held_messages;
    let released = before.held_messages.saturating_sub(held) as u64;
    let dropped = lost(after).saturating_sub(lost(before)).min(released);
    let hint = if held > 0 { format!("; see `tidegate input held {name}`") } else { String::new() };
    format!("held messages: {} decoded, {dropped} dropped, {held} still held{hint}", released - dropped)
}

fn print_messages(json: bool, response: Value, empty_notice: &str) -> anyhow::Result<()> {
    let to_lines = |list: &InputMessages| list.messages.iter().flat_map(message_lines).collect();
    print_table(json, response, to_lines, empty_notice)
}
