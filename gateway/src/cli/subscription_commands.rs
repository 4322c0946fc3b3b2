//! `tidegate subscriptions`: list and remove subscriptions on a running gateway, and manage their held messages.

use anyhow::bail;
use clap::{Args, Subcommand};
use hyper::StatusCode;
use serde_json::{Value, json};
use tidegate_admin::api::plugins::canary_json::Canary;
use tidegate_server::http::request::encode_path_segment;

use super::client::{ClientArgs, decode};
use super::output_commands::held::HeldCommand;
use super::plugin::arguments::versioned_name;
use super::plugin::rollout;
use super::terminal::{cell, parse_subscription_id, plugin_name, print, print_result, table, text};

/// `tidegate subscriptions`
#[derive(Args, Debug)]
pub(crate) struct SubscriptionsArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print the gateway's responses as JSON, including each subscription's canary
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Option<SubscriptionsCommand>,
}

#[derive(Subcommand, Debug)]
enum SubscriptionsCommand {
    /// Delete all subscriptions that feed a topic; its consumers and pending messages remain
    Remove {
        /// Topic name, which is also the name of its subscriptions
        #[arg(long, value_name = "NAME")]
        topic: String,
    },
    #[command(flatten)]
    Held(HeldCommand<SubscriptionId>),
}

#[derive(Args, Debug)]
struct SubscriptionId {
    /// The subscription's id
    #[arg(value_parser = parse_subscription_id)]
    id: u64,
}

/// Runs `tidegate subscriptions`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run_subscriptions(args: SubscriptionsArgs) -> anyhow::Result<()> {
    let SubscriptionsArgs { gateway, json, command } = args;
    let client = gateway.client()?;
    if let Some(SubscriptionsCommand::Held(command)) = &command {
        return command.run(&client, command.owner().id, json).await;
    }
    let mut subscriptions = client.get_all_pages("/notification2/subscriptions", "subscriptions").await?;
    if let Some(SubscriptionsCommand::Remove { topic }) = command {
        subscriptions.retain(|entry| entry["subscription"] == *topic);
        if subscriptions.is_empty() {
            bail!("there is no subscription '{topic}'; `tidegate subscriptions` lists them");
        }
        for id in subscriptions.iter().map(|entry| text(&entry["id"])) {
            client.delete(&format!("/notification2/subscriptions/{}", encode_path_segment(id))).await?;
            print(&[format!("deleted subscription {id} of topic {topic}")])?;
        }
        return Ok(());
    }
    for subscription in subscriptions.iter_mut().filter(|entry| explicit_plugins(entry).next().is_some()) {
        let id = parse_subscription_id(text(&subscription["id"])).map_err(anyhow::Error::msg)?;
        match client.get(&rollout::canary_path(id)).await {
            Ok(canary) => subscription["canary"] = canary,
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let table = if json { Vec::new() } else { subscription_table(&subscriptions)? };
    print_result(json, json!({"subscriptions": subscriptions}), &table, "there are no subscriptions")
}

fn subscription_table(subscriptions: &[Value]) -> anyhow::Result<Vec<String>> {
    const HEADERS: &[&str] = &["ID", "TOPIC", "PERSISTENCE", "CONTEXT", "SOURCE", "APIS", "TYPES", "PLUGINS", "CANARY"];
    let row = |entry: &Value| {
        let persistence = if entry["nonPersistent"] == true { "non-persistent" } else { "persistent" };
        let plugins = all_plugin_names(entry);
        let plugins = if plugins.is_empty() { "-".to_owned() } else { plugins.join(", ") };
        let filter = &entry["subscriptionFilter"];
        let apis: Vec<_> = filter["apis"].as_array().into_iter().flatten().map(text).collect();
        // The source of a tenant subscription is the tenant itself.
        let source = if entry["context"] == "mo" { &entry["source"]["id"] } else { &Value::Null };
        let canary: Option<Canary> = decode(&entry["canary"])?;
        Ok(vec![
            cell(&entry["id"]),
            cell(&entry["subscription"]),
            persistence.to_owned(),
            cell(&entry["context"]),
            cell(source),
            if apis.is_empty() { "*".to_owned() } else { apis.join(",") },
            cell(&filter["typeFilter"]),
            plugins,
            canary_cell(&canary.unwrap_or_default()),
        ])
    };
    let rows = subscriptions.iter().map(row).collect::<anyhow::Result<Vec<_>>>()?;
    Ok(table(HEADERS, HEADERS.len(), rows.into_iter()))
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
