//! `tidegate api-client`: manage the clients that may request Messaging API tokens, and their topic permissions.

use std::collections::BTreeSet;

use anyhow::bail;
use clap::{Args, Subcommand};
use serde_json::json;
use tidegate_dsh::access::api_client_handlers::{
    API_CLIENTS_PATH, ApiClientBody, ApiClientList, ApiClientSettings, ApiKey,
};
use tidegate_dsh::access::{AclAction, AclEntry};
use tidegate_dsh::streams::handlers::STREAMS_PATH;
use tidegate_server::http::request::encode_path_segment;

use super::client::{ClientArgs, GatewayClient, decode, if_found};
use super::terminal::{eprint, labelled_lines, list_cell, print, print_response, print_table, table};

const COLUMNS: [&str; 4] = ["ID", "KEY", "PUBLISH", "SUBSCRIBE"];

/// `tidegate api-client`
#[derive(Args, Debug)]
pub(crate) struct ApiClientArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    #[command(subcommand)]
    command: ApiClientCommand,
}

#[derive(Subcommand, Debug)]
enum ApiClientCommand {
    /// List API clients and their permissions
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show an API client's permissions
    Show {
        /// ID of the API client
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        id: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Create an API client and print its API key, which is shown only once
    Create {
        /// ID of the API client, which it sends as the tenant in token requests
        id: String,
        #[command(flatten)]
        topics: PermissionArgs,
    },
    /// Replace an API client's permissions; existing tokens keep theirs
    Update {
        /// ID of the API client
        id: String,
        #[command(flatten)]
        topics: PermissionArgs,
    },
    /// Delete an API client and revoke all its tokens
    Delete {
        /// ID of the API client
        id: String,
    },
    /// Generate and print a new API key; the previous key stops working
    Key {
        /// ID of the API client
        id: String,
    },
}

/// The permissions of an API client.
#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
struct PermissionArgs {
    /// Allow publishing to these topics, such as weather/z/+/# (+ is a level that clients must specify, # matches the
    /// rest)
    #[arg(long, value_name = "STREAM/TOPIC", value_parser = parse_topic)]
    publish: Vec<TopicPattern>,
    /// Allow subscribing to these topics and reading their latest values
    #[arg(long, value_name = "STREAM/TOPIC", value_parser = parse_topic)]
    subscribe: Vec<TopicPattern>,
    /// Allow no topics
    #[arg(long, conflicts_with_all = ["publish", "subscribe"])]
    nothing: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct TopicPattern {
    stream: String,
    pattern: String,
}

/// Parses `weather/a/#` or its long form, `/tt/weather/a/#`.
fn parse_topic(text: &str) -> Result<TopicPattern, &'static str> {
    match text.strip_prefix("/tt/").unwrap_or(text).split_once('/') {
        Some((stream, pattern)) if !stream.is_empty() && !pattern.is_empty() => {
            Ok(TopicPattern { stream: stream.to_owned(), pattern: pattern.to_owned() })
        }
        _ => Err("expected a stream name and a topic, such as weather/z/+/#, or weather/# for the whole stream"),
    }
}

impl PermissionArgs {
    fn to_settings(&self) -> ApiClientSettings {
        let publish = self.publish.iter().map(|topic| (AclAction::Publish, topic));
        let subscribe = self.subscribe.iter().map(|topic| (AclAction::Subscribe, topic));
        let to_entry = |(action, topic): (AclAction, &TopicPattern)| AclEntry {
            action: action.into(),
            stream: topic.stream.clone(),
            topic: topic.pattern.clone(),
        };
        ApiClientSettings::with_acl(publish.chain(subscribe).map(to_entry).collect())
    }
}

/// Runs `tidegate api-client`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(args: ApiClientArgs) -> anyhow::Result<()> {
    let client = args.gateway.client()?;
    match args.command {
        ApiClientCommand::Create { id, topics } => {
            if exists(&client, &client_path(&id)).await? {
                bail!(
                    "{id} already exists: use `api-client update` to change its permissions, or `api-client key` for a \
                     new key"
                );
            }
            set_permissions(&client, &id, &topics).await?;
            rotate_key(&client, &id).await
        }
        ApiClientCommand::Update { id, topics } => {
            if !exists(&client, &client_path(&id)).await? {
                bail!("there is no API client {id}; create it with `api-client create`");
            }
            set_permissions(&client, &id, &topics).await?;
            print(&[format!("{id} has new permissions; existing tokens keep the old ones until they expire")])
        }
        ApiClientCommand::Key { id } => rotate_key(&client, &id).await,
        ApiClientCommand::Delete { id } => {
            client.delete(&client_path(&id)).await?;
            print(&[format!("removed {id}")])
        }
        ApiClientCommand::Show { id, json } => {
            let response = client.get_unlimited(&client_path(&id)).await?;
            print_response(json, &response, |client| labelled_lines(COLUMNS.into_iter().zip(cells(client))))
        }
        ApiClientCommand::List { json } => list(&client, json).await,
    }
}

/// Replaces the client's permissions. Warns about unknown streams: they can be created later, but a typo is more
/// likely.
async fn set_permissions(client: &GatewayClient, id: &str, topics: &PermissionArgs) -> anyhow::Result<()> {
    client.put(&client_path(id), &topics.to_settings()).await?;
    let streams: BTreeSet<_> = topics.publish.iter().chain(&topics.subscribe).map(|topic| &topic.stream).collect();
    for stream in streams {
        let path = stream_path(stream);
        if let Ok(false) = exists(client, &path).await {
            eprint(&format!("warning: there is no stream {stream} yet; create it with PUT {path}"));
        }
    }
    Ok(())
}

async fn exists(client: &GatewayClient, path: &str) -> anyhow::Result<bool> {
    Ok(if_found(client.get(path).await)?.is_some())
}

/// Generates a new API key. Only the key goes to standard output, so that scripts can capture it.
async fn rotate_key(client: &GatewayClient, id: &str) -> anyhow::Result<()> {
    let response = client.post(&format!("{}/key", client_path(id)), &json!({})).await?;
    let ApiKey { apikey } = decode(&response)?;
    eprint(&format!("{id} has a new API key (it is not shown again)"));
    print(&[apikey])
}

async fn list(client: &GatewayClient, json: bool) -> anyhow::Result<()> {
    // With many permissions, the list can exceed the size limit of `GatewayClient::get`.
    let response = client.get_unlimited(API_CLIENTS_PATH).await?;
    print_table(json, response, client_table, "there are no API clients; create one with `api-client create`")
}

fn client_table(list: &ApiClientList) -> Vec<String> {
    table(&COLUMNS, COLUMNS.len(), list.api_clients.iter().map(cells))
}

fn cells(client: &ApiClientBody) -> Vec<String> {
    let topics = |action: AclAction| {
        let entries = client.acl.iter().filter(|entry| entry.action == action);
        list_cell(entries.map(|entry| format!("{}/{}", entry.stream, entry.topic)), " ")
    };
    let key = if client.has_key { "yes" } else { "no" };
    vec![client.id.clone(), key.to_owned(), topics(AclAction::Publish), topics(AclAction::Subscribe)]
}

pub(super) fn stream_path(name: &str) -> String {
    format!("{STREAMS_PATH}/{}", encode_path_segment(name))
}

pub(super) fn client_path(id: &str) -> String {
    format!("{API_CLIENTS_PATH}/{}", encode_path_segment(id))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn topic_may_have_the_tt_prefix() {
        for text in ["weather/z/+/#", "/tt/weather/z/+/#"] {
            assert_eq!(parse_topic(text).unwrap(), TopicPattern { stream: "weather".into(), pattern: "z/+/#".into() });
        }
        for text in ["", "weather", "weather/", "/weather/#", "/tt/weather"] {
            assert!(parse_topic(text).is_err(), "{text}");
        }
    }
}
