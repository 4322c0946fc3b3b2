//! `tidegate api-client`: who may ask for tokens of the Messaging API, and for which topics.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use clap::{Args, Subcommand};
use hyper::{Method, StatusCode};
use serde_json::{Value, json};

use super::client::{Client, ClientArgs};
use crate::cli::output::{cell, eprint, print, table, text};
use crate::http::request::path_segment;

const PATH: &str = "/tidegate/v1/api-clients";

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
    /// Adds an API client and prints its API key, which is not shown again
    Add {
        /// What it is called: the tenant in requests for tokens
        id: String,
        #[command(flatten)]
        topics: Topics,
    },
    /// Replaces all that an API client may do; tokens that it has already stay as they are
    Allow {
        /// The API client
        id: String,
        #[command(flatten)]
        topics: Topics,
    },
    /// Gives an API client a new API key and prints it; the one before no longer works
    Key {
        /// The API client
        id: String,
    },
    /// Removes an API client, and with it all of its tokens
    Remove {
        /// The API client
        id: String,
    },
    /// Lists API clients and what they may do
    List {
        /// Prints them as JSON
        #[arg(long)]
        json: bool,
    },
}

/// What an API client may do.
#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
struct Topics {
    /// Topics to which it may publish, such as weather/z/+/#: + is a level that clients have to name, # all that follows
    #[arg(long, value_name = "STREAM/TOPIC", value_parser = topic)]
    publish: Vec<Topic>,
    /// Topics to which it may subscribe, and whose latest values it may read
    #[arg(long, value_name = "STREAM/TOPIC", value_parser = topic)]
    subscribe: Vec<Topic>,
    /// No topics
    #[arg(long, conflicts_with_all = ["publish", "subscribe"])]
    nothing: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Topic {
    stream: String,
    pattern: String,
}

/// Reads `weather/a/#`, which may be written as `/tt/weather/a/#`.
fn topic(text: &str) -> Result<Topic, &'static str> {
    match text.strip_prefix("/tt/").unwrap_or(text).split_once('/') {
        Some((stream, pattern)) if !stream.is_empty() && !pattern.is_empty() => {
            Ok(Topic { stream: stream.to_owned(), pattern: pattern.to_owned() })
        }
        _ => Err("it is the name of a stream and a topic below it, as weather/z/+/#, or weather/# for all of them"),
    }
}

impl Topics {
    fn body(&self) -> Value {
        let publish = self.publish.iter().map(|topic| ("publish", topic));
        let subscribe = self.subscribe.iter().map(|topic| ("subscribe", topic));
        let entry =
            |(action, topic): (&str, &Topic)| json!({"action": action, "stream": topic.stream, "topic": topic.pattern});
        json!({"acl": publish.chain(subscribe).map(entry).collect::<Value>()})
    }
}

/// Runs `tidegate api-client`.
///
/// # Errors
/// Refusals, with the reason; and when the gateway cannot be reached.
pub(crate) async fn run(args: ApiClientArgs) -> anyhow::Result<()> {
    let client = args.gateway.client()?;
    match args.command {
        ApiClientCommand::Add { id, topics } => {
            if exists(&client, &path(&id)).await? {
                bail!(
                    "{id} exists already: `api-client allow` changes what it may do, `api-client key` gives it a new key"
                );
            }
            allow(&client, &id, &topics).await?;
            new_key(&client, &id).await
        }
        ApiClientCommand::Allow { id, topics } => {
            if !exists(&client, &path(&id)).await? {
                bail!("there is no API client {id}; `api-client add` makes one");
            }
            allow(&client, &id, &topics).await?;
            print(&[format!("{id} has new permissions; the tokens that it has already keep theirs until they expire")])
        }
        ApiClientCommand::Key { id } => new_key(&client, &id).await,
        ApiClientCommand::Remove { id } => {
            client.delete(&path(&id)).await?;
            print(&[format!("{id} is removed")])
        }
        ApiClientCommand::List { json } => list(&client, json).await,
    }
}

/// A stream may be made later, but more likely its name is mistyped.
async fn allow(client: &Client, id: &str, topics: &Topics) -> anyhow::Result<()> {
    client.put(&path(id), &topics.body()).await?;
    let streams: BTreeSet<_> = topics.publish.iter().chain(&topics.subscribe).map(|topic| &topic.stream).collect();
    for stream in streams {
        let path = format!("/tidegate/v1/streams/{}", path_segment(stream));
        if let Ok(false) = exists(client, &path).await {
            eprint(&format!("warning: there is no stream {stream} yet; PUT {path} makes it"));
        }
    }
    Ok(())
}

async fn exists(client: &Client, path: &str) -> anyhow::Result<bool> {
    match client.get(path).await {
        Ok(_) => Ok(true),
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// The key alone goes to standard output, for scripts.
async fn new_key(client: &Client, id: &str) -> anyhow::Result<()> {
    let answer = client.post(&format!("{}/key", path(id)), &json!({})).await?;
    eprint(&format!("{id} has a new API key (it is not shown again)"));
    print(&[text(&answer["apikey"])])
}

async fn list(client: &Client, json: bool) -> anyhow::Result<()> {
    // Longer than other answers, if they have many permissions.
    let mut answer = Vec::new();
    client.download(Method::GET, PATH, Bytes::new(), &mut answer).await?;
    let answer: Value = serde_json::from_slice(&answer).context("the gateway's answer is no JSON")?;
    if json {
        return print(&[answer]);
    }
    let clients = answer["apiClients"].as_array().map_or(&[][..], Vec::as_slice);
    if clients.is_empty() {
        eprint("there are no API clients; `api-client add` makes one");
        return Ok(());
    }
    let rows = clients.iter().map(|client| {
        let topics = |action: &str| {
            let entries = client["acl"].as_array().into_iter().flatten().filter(|entry| entry["action"] == action);
            let topics: Vec<_> =
                entries.map(|entry| format!("{}/{}", text(&entry["stream"]), text(&entry["topic"]))).collect();
            if topics.is_empty() { "-".to_owned() } else { topics.join(" ") }
        };
        let key = if client["hasKey"] == true { "yes" } else { "no" };
        vec![cell(&client["id"]), key.to_owned(), topics("publish"), topics("subscribe")]
    });
    print(&table(&["ID", "KEY", "PUBLISH", "SUBSCRIBE"], 4, rows))
}

fn path(id: &str) -> String {
    format!("{PATH}/{}", path_segment(id))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_topic_may_be_written_as_clients_write_it() {
        for text in ["weather/z/+/#", "/tt/weather/z/+/#"] {
            assert_eq!(topic(text).unwrap(), Topic { stream: "weather".into(), pattern: "z/+/#".into() });
        }
        for text in ["", "weather", "weather/", "/weather/#", "/tt/weather"] {
            assert!(topic(text).is_err(), "{text}");
        }
    }
}
