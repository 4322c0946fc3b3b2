//! `tidegate subscription`: manage the subscriptions of a running gateway, and their held messages.

mod definition;

use anyhow::ensure;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tidegate_api::plugins::canary_json::Canary;

use self::definition::{CreateArgs, SUBSCRIPTIONS, UpdateArgs};
use super::client::{ClientArgs, GatewayClient, decode, if_found};
use super::output_commands::held::HeldCommand;
use super::plugin::arguments::{subscription_path, versioned_name};
use super::plugin::rollout;
use super::terminal::{cell, labelled_lines, list_cell, plugin_name, print, print_result, table, text};

const COLUMNS: [&str; 9] = ["ID", "QUEUE", "PERSISTENCE", "CONTEXT", "SOURCE", "APIS", "TYPES", "PLUGINS", "CANARY"];

/// `tidegate subscription`
#[derive(Args, Debug)]
pub(crate) struct SubscriptionArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print the gateway's responses as JSON, including each subscription's canary
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: SubscriptionCommand,
}

#[derive(Subcommand, Debug)]
enum SubscriptionCommand {
    /// List the subscriptions with their filters and plugins
    List,
    /// Show a subscription, with the settings of its plugins
    Show(SubscriptionId),
    /// Create a subscription, by default for all measurements
    Create(Box<CreateArgs>),
    /// Change the given options of a subscription; its consumers and pending messages remain
    Update(Box<UpdateArgs>),
    /// Delete a subscription, or all that feed a queue; the queue's consumers remain, with their pending messages
    Delete(SubscriptionSelection),
    #[command(flatten)]
    Held(HeldCommand<SubscriptionId>),
}

#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
struct SubscriptionSelection {
    /// The subscription's name or id
    #[arg(value_name = "SUBSCRIPTION", value_parser = NonEmptyStringValueParser::new())]
    id: Option<String>,
    /// Queue name, which is also the name of its subscriptions
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
}

#[derive(Args, Debug)]
struct SubscriptionId {
    /// The subscription's name or id
    #[arg(value_name = "SUBSCRIPTION", value_parser = NonEmptyStringValueParser::new())]
    id: String,
}

/// Runs `tidegate subscription`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(SubscriptionArgs { gateway, json, command }: SubscriptionArgs) -> anyhow::Result<()> {
    let client = gateway.client()?;
    match command {
        SubscriptionCommand::List => list(&client, json).await,
        SubscriptionCommand::Show(SubscriptionId { id }) => show(&client, &id, json).await,
        SubscriptionCommand::Create(args) => definition::create(&client, &args, json).await,
        SubscriptionCommand::Update(args) => definition::update(&client, &args, json).await,
        SubscriptionCommand::Delete(selection) => delete(&client, selection, json).await,
        SubscriptionCommand::Held(command) => command.run(&client, &command.owner().id, json).await,
    }
}

async fn list(client: &GatewayClient, json: bool) -> anyhow::Result<()> {
    let mut subscriptions = client.get_all_pages(SUBSCRIPTIONS.path, "subscriptions").await?;
    for subscription in &mut subscriptions {
        add_canary(client, subscription).await?;
    }
    let table = if json { Vec::new() } else { subscription_table(&subscriptions)? };
    print_result(json, json!({"subscriptions": subscriptions}), &table, "there are no subscriptions")
}

async fn show(client: &GatewayClient, id: &str, json: bool) -> anyhow::Result<()> {
    let mut subscription = client.get_unlimited(&subscription_path(id)).await?;
    add_canary(client, &mut subscription).await?;
    if json {
        return print(&[subscription]);
    }
    let mut fields: Vec<_> = COLUMNS.into_iter().zip(cells(&subscription)?).collect();
    if let Some(fragments) = subscription.get("fragmentsToCopy") {
        fields.push(("fragments", cell(fragments)));
    }
    for plugin in explicit_plugins(&subscription) {
        fields.push(("settings", format!("{} {}", plugin_name(plugin), cell(&plugin["settings"]))));
    }
    print(&labelled_lines(fields))
}

async fn delete(client: &GatewayClient, selection: SubscriptionSelection, json: bool) -> anyhow::Result<()> {
    let report = |line: String| if json { Ok(()) } else { print(&[line]) };
    if let Some(id_or_name) = selection.id {
        let subscription = client.get_unlimited(&subscription_path(&id_or_name)).await?;
        client.delete(&SUBSCRIPTIONS.item_path(text(&subscription["id"]))).await?;
        return report(format!("deleted subscription {id_or_name}"));
    }
    let queue = selection.queue.unwrap_or_default();
    let mut subscriptions = client.get_all_pages(SUBSCRIPTIONS.path, "subscriptions").await?;
    subscriptions.retain(|entry| entry["subscription"] == *queue);
    ensure!(!subscriptions.is_empty(), "there is no subscription '{queue}'; `tidegate subscription list` lists them");
    for id in subscriptions.iter().map(|entry| text(&entry["id"])) {
        client.delete(&SUBSCRIPTIONS.item_path(id)).await?;
        report(format!("deleted subscription {id} of queue {queue}"))?;
    }
    Ok(())
}

async fn add_canary(client: &GatewayClient, subscription: &mut Value) -> anyhow::Result<()> {
    if explicit_plugins(subscription).next().is_none() {
        return Ok(());
    }
    if let Some(canary) = if_found(client.get(&rollout::canary_path(text(&subscription["id"]))).await)? {
        subscription["canary"] = canary;
    }
    Ok(())
}

fn subscription_table(subscriptions: &[Value]) -> anyhow::Result<Vec<String>> {
    let rows = subscriptions.iter().map(cells).collect::<anyhow::Result<Vec<_>>>()?;
    Ok(table(&COLUMNS, COLUMNS.len(), rows.into_iter()))
}

fn cells(entry: &Value) -> anyhow::Result<Vec<String>> {
    let persistence = if entry["nonPersistent"] == true { "non-persistent" } else { "persistent" };
    let filter = &entry["subscriptionFilter"];
    let mut apis: Vec<_> = filter["apis"].as_array().into_iter().flatten().map(text).collect();
    if apis.is_empty() {
        apis.push("*");
    }
    if entry["tidegate"]["includeStates"] == true {
        apis.push("states");
    }
    // The source of a tenant subscription is the tenant itself.
    let source = if entry["context"] == "mo" { &entry["source"]["id"] } else { &entry["tidegate"]["onlyDevice"] };
    let canary: Option<Canary> = decode(&entry["canary"])?;
    Ok(vec![
        cell(&entry["id"]),
        cell(&entry["subscription"]),
        persistence.to_owned(),
        cell(&entry["context"]),
        cell(source),
        apis.join(","),
        cell(&filter["typeFilter"]),
        list_cell(all_plugin_names(entry), ", "),
        canary_cell(&canary.unwrap_or_default()),
    ])
}

/// All plugins that a subscription's messages pass through, in order, including the implicit built-in ones.
fn all_plugin_names(subscription: &Value) -> Vec<String> {
    let type_filter = subscription["subscriptionFilter"].get("typeFilter").map(|_| "type-filter".to_owned());
    let mut steps: Vec<_> = type_filter.into_iter().chain(explicit_plugins(subscription).map(plugin_name)).collect();
    let copy_step = "fragments-to-copy".to_owned();
    if subscription.get("fragmentsToCopy").is_some() && !steps.contains(&copy_step) {
        steps.push(copy_step);
    }
    steps
}

/// The plugins that a subscription lists, in evaluation order.
fn explicit_plugins(subscription: &Value) -> impl Iterator<Item = &Value> {
    ["filters", "transforms"]
        .into_iter()
        .flat_map(|list| subscription["tidegate"][list].as_array().into_iter().flatten())
}

fn canary_cell(canary: &Canary) -> String {
    match (&canary.plugin, &canary.rolled_back) {
        // As in JSON, a share of 1 is written `1.0`.
        (Some(plugin), _) => format!("{} on {}", versioned_name(plugin, canary.version), json!(canary.share)),
        (None, Some(last)) => format!("{} was rolled back", versioned_name(&last.plugin, last.version)),
        (None, None) => "-".to_owned(),
    }
}
