//! `tidegate mqtt`: inspect and manage the broker's clients, sessions, retained messages and topic permissions.

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};
use hyper::StatusCode;
use serde_json::{Value, json};

use super::client::{ClientArgs, GatewayClient};
use crate::cli::output::{cell, print, print_result, table, text};
use crate::cumulocity::paging::MAX_PAGE_SIZE;
use crate::http::request::encode_path_segment;

const PATH: &str = "/tidegate/v1/mqtt";
/// Longer payloads and lists of filters are shortened in tables.
const MAX_CELL_CHARS: usize = 80;

/// `tidegate mqtt`
#[derive(Args, Debug)]
pub(crate) struct MqttArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print lists and permissions as JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: MqttCommand,
}

#[derive(Subcommand, Debug)]
enum MqttCommand {
    /// List the connected clients
    Clients,
    /// List the persistent sessions, with their subscriptions and queues
    Sessions,
    /// List the retained messages
    Retained {
        /// Topic filter, such as 'hall/#'
        #[arg(default_value = "#")]
        filter: String,
    },
    /// Close a client's connection; its will is published, and it can connect again
    Disconnect(ClientSelection),
    /// Delete a persistent session with its queue, and close its connection
    RemoveSession(ClientSelection),
    /// List the topics that users may publish and subscribe to
    Permissions,
    /// Replace the topics that a user may publish and subscribe to; this also applies to open connections
    Allow {
        /// User name, without the tenant
        #[arg(value_name = "USER")]
        name: String,
        #[command(flatten)]
        filters: FilterArgs,
    },
    /// Remove all topic permissions of a user
    Revoke {
        /// User name, without the tenant
        #[arg(value_name = "USER")]
        name: String,
    },
}

#[derive(Args, Debug)]
struct ClientSelection {
    /// Client id
    client: String,
    /// The client's user, if several users have a client with this id
    #[arg(long, value_name = "USER")]
    client_user: Option<String>,
}

#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
struct FilterArgs {
    /// Allow publishing to these topics, such as 'tele/{client}/#'; {user} and {client} stand for the user name and the
    /// client id; can be repeated
    #[arg(long, value_name = "FILTER")]
    publish: Vec<String>,
    /// Allow receiving messages from these topics; can be repeated
    #[arg(long, value_name = "FILTER")]
    subscribe: Vec<String>,
}

/// Runs `tidegate mqtt`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(MqttArgs { gateway, json, command }: MqttArgs) -> anyhow::Result<()> {
    let client = gateway.client()?;
    match command {
        MqttCommand::Clients => {
            let clients = fetch_pages(&client, "clients").await?;
            print_result(json, json!({"clients": clients}), &client_table(&clients), "no clients are connected")
        }
        MqttCommand::Sessions => {
            let sessions = fetch_pages(&client, "sessions").await?;
            let table = session_table(&sessions);
            print_result(json, json!({"sessions": sessions}), &table, "there are no persistent sessions")
        }
        MqttCommand::Retained { filter } => {
            let messages = fetch_retained(&client, &filter).await?;
            let table = retained_table(&messages);
            print_result(json, json!({"messages": messages}), &table, "no retained messages match")
        }
        MqttCommand::Disconnect(selection) => {
            selection.delete(&client, "clients").await?;
            print(&[format!("disconnected {}", selection.client)])
        }
        MqttCommand::RemoveSession(selection) => {
            selection.delete(&client, "sessions").await?;
            print(&[format!("removed the session of {}", selection.client)])
        }
        MqttCommand::Permissions => {
            let users = take_array(&mut client.get_unlimited(&format!("{PATH}/permissions")).await?, "permissions")?;
            let notice = "no user has topic permissions; grant some with `tidegate mqtt allow`";
            print_result(json, json!({"permissions": users}), &permission_table(&users), notice)
        }
        MqttCommand::Allow { name, filters: FilterArgs { publish, subscribe } } => {
            let body = json!({"publish": publish, "subscribe": subscribe});
            let stored = client.put(&permissions_path(&name), &body).await?;
            if json { print(&[stored]) } else { print(&permission_table(&[stored])) }
        }
        MqttCommand::Revoke { name } => {
            client.delete(&permissions_path(&name)).await?;
            print(&[format!("removed the topic permissions of {name}")])
        }
    }
}

impl ClientSelection {
    async fn delete(&self, client: &GatewayClient, collection: &str) -> anyhow::Result<()> {
        let mut path = format!("{PATH}/{collection}/{}", encode_path_segment(&self.client));
        if let Some(user) = &self.client_user {
            path += &format!("?user={}", encode_path_segment(user));
        }
        match client.delete(&path).await {
            Err(error) if error.status() == Some(StatusCode::CONFLICT) => bail!(
                "several users have the client id {}: select one with --client-user; `tidegate mqtt {collection}` \
                 lists them",
                self.client
            ),
            result => Ok(result?),
        }
    }
}

fn permissions_path(user: &str) -> String {
    format!("{PATH}/permissions/{}", encode_path_segment(user))
}

/// Fetches all clients or sessions. Long ids and filters can exceed the size limit of `GatewayClient::get_all_pages`.
async fn fetch_pages(client: &GatewayClient, name: &str) -> anyhow::Result<Vec<Value>> {
    let mut elements = Vec::new();
    for number in 1.. {
        let path = format!("{PATH}/{name}?pageSize={MAX_PAGE_SIZE}&currentPage={number}");
        let mut page = client.get_unlimited(&path).await?;
        elements.extend(take_array(&mut page, name)?);
        if page["next"].is_null() {
            break;
        }
    }
    Ok(elements)
}

async fn fetch_retained(client: &GatewayClient, filter: &str) -> anyhow::Result<Vec<Value>> {
    let first_page = format!("{PATH}/retained?limit=1000&filter={}", encode_path_segment(filter));
    let (mut messages, mut path) = (Vec::new(), first_page.clone());
    loop {
        let mut page = client.get_unlimited(&path).await?;
        messages.extend(take_array(&mut page, "messages")?);
        let Some(after) = page["next"].as_str() else { return Ok(messages) };
        path = format!("{first_page}&after={}", encode_path_segment(after));
    }
}

fn take_array(response: &mut Value, name: &str) -> anyhow::Result<Vec<Value>> {
    let array = response.get_mut(name).and_then(Value::as_array_mut).map(std::mem::take);
    array.with_context(|| format!("the response has no list of {name}: check TIDEGATE_URL"))
}

fn client_table(clients: &[Value]) -> Vec<String> {
    let rows = clients.iter().map(|client| {
        let field = |name: &str| cell(&client[name]);
        let session = if client["persistent"] == true { "persistent" } else { "clean" };
        let identity = ["clientId", "user", "address", "protocol", "connectedSince"].map(field);
        [&identity[..], &[session.to_owned()], &["subscriptions", "queued", "inFlight"].map(field)].concat()
    });
    let headers = ["CLIENT", "USER", "ADDRESS", "MQTT", "SINCE", "SESSION", "SUBSCRIPTIONS", "QUEUED", "IN FLIGHT"];
    table(&headers, 6, rows)
}

fn session_table(sessions: &[Value]) -> Vec<String> {
    let rows = sessions.iter().map(|session| {
        let field = |name: &str| cell(&session[name]);
        let connected = if session["connected"] == true { "yes" } else { "no" };
        let filters = shorten(&join_filters(&session["filters"]));
        let mut row = vec![field("clientId"), field("user"), connected.to_owned(), field("expiresAt"), filters];
        row.extend(["subscriptions", "queued", "queuedBytes", "dropped"].map(field));
        row
    });
    table(
        &["CLIENT", "USER", "CONNECTED", "EXPIRES", "FILTERS", "SUBSCRIPTIONS", "QUEUED", "BYTES", "DROPPED"],
        5,
        rows,
    )
}

fn retained_table(messages: &[Value]) -> Vec<String> {
    let rows = messages.iter().map(|message| {
        let payload = message["payload"].as_str().map_or_else(|| "(binary)".to_owned(), shorten);
        let mut row = Vec::from(["topic", "time", "qos", "bytes"].map(|name| cell(&message[name])));
        row.push(payload.replace(['\n', '\r', '\t'], " "));
        row
    });
    table(&["TOPIC", "TIME", "QOS", "BYTES", "PAYLOAD"], 5, rows)
}

fn permission_table(users: &[Value]) -> Vec<String> {
    let row =
        |user: &Value| vec![cell(&user["user"]), join_filters(&user["publish"]), join_filters(&user["subscribe"])];
    table(&["USER", "PUBLISH", "SUBSCRIBE"], 3, users.iter().map(row))
}

fn join_filters(filters: &Value) -> String {
    let filters: Vec<_> = filters.as_array().into_iter().flatten().map(text).collect();
    if filters.is_empty() { "-".to_owned() } else { filters.join(" ") }
}

fn shorten(text: &str) -> String {
    match text.char_indices().nth(MAX_CELL_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
