//! `tidegate mqtt`: inspect and manage the broker's clients, sessions, retained messages and topic permissions.

use anyhow::{Context as _, anyhow, bail};
use clap::{ArgGroup, Args, Subcommand};
use hyper::StatusCode;
use serde_json::Value;
use tidegate_api::mqtt::MQTT_PATH;
use tidegate_api::mqtt::broker::{MqttClient, MqttRetainedMessage, MqttSession};
use tidegate_api::mqtt::permissions::{MqttPermissionList, MqttPermissions};
use tidegate_api::mqtt::publish::{NewMqttMessage, PublishReceipt};
use tidegate_broker::TopicPermissions;
use tidegate_server::http::request::encode_path_segment;

use super::client::{ClientArgs, GatewayClient};
use super::terminal::{eprint, list_cell, optional_cell, print, print_pages, print_response, print_table, table};

/// Longer topics, payloads and lists of filters are shortened in tables.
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
    /// Publish a message, with your own topic permissions
    Publish(PublishArgs),
    /// Close a client's connection; its will is published, and it can connect again
    Disconnect(ClientSelection),
    /// Delete a persistent session with its queue, and close its connection
    DeleteSession(ClientSelection),
    /// List the topics that users may publish and subscribe to
    Permissions,
    /// Let a user publish or subscribe to more topics; this also applies to open connections
    #[command(group(ArgGroup::new("filters").args(["publish", "subscribe", "deny", "acl"]).required(true).multiple(true)))]
    Allow(PermissionArgs),
    /// Remove these filters from a user's permissions, or all of them if none is given
    Revoke(PermissionArgs),
}

#[derive(Args, Debug)]
struct PublishArgs {
    /// Topic, such as cmnd/fan/POWER
    topic: String,
    /// Text of the message; with --retain, '' deletes the topic's retained message
    #[arg(allow_negative_numbers = true)]
    payload: String,
    /// Quality of service: 0, 1 or 2
    #[arg(long, default_value_t = 1)]
    qos: u8,
    /// Keep the message for later subscribers
    #[arg(long)]
    retain: bool,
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
struct PermissionArgs {
    /// User name, without the tenant
    #[arg(value_name = "USER")]
    name: String,
    /// Topics to publish to, such as 'sensors/{user}/#'; {user} and {client} stand for the user name and the client id;
    /// can be repeated
    #[arg(long, value_name = "FILTER")]
    publish: Vec<String>,
    /// Topics to receive messages from; can be repeated
    #[arg(long, value_name = "FILTER")]
    subscribe: Vec<String>,
    /// Topics that the user may neither publish to nor receive, whatever else is allowed; can be repeated
    #[arg(long, value_name = "FILTER")]
    deny: Vec<String>,
    /// Line of a Mosquitto ACL file, such as 'pattern read cmnd/%u/#'; can be repeated
    #[arg(long, value_name = "LINE")]
    acl: Vec<String>,
}

impl PermissionArgs {
    fn lists(&self) -> [&[String]; 4] {
        [&self.publish, &self.subscribe, &self.deny, &self.acl]
    }
}

/// Runs `tidegate mqtt`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(MqttArgs { gateway, json, command }: MqttArgs) -> anyhow::Result<()> {
    let client = gateway.client()?;
    match command {
        MqttCommand::Clients => {
            let clients = client.get_all_pages(&format!("{MQTT_PATH}/clients"), "clients").await?;
            print_pages(json, "clients", clients, client_table, "no clients are connected")
        }
        MqttCommand::Sessions => {
            let sessions = client.get_all_pages(&format!("{MQTT_PATH}/sessions"), "sessions").await?;
            print_pages(json, "sessions", sessions, session_table, "there are no persistent sessions")
        }
        MqttCommand::Retained { filter } => {
            let messages = fetch_retained(&client, &filter).await?;
            print_pages(json, "messages", messages, retained_table, "no retained messages match")
        }
        MqttCommand::Publish(PublishArgs { topic, payload, qos, retain }) => {
            let message = NewMqttMessage {
                topic,
                payload: Some(payload.into()),
                payload_base64: None,
                qos: Some(qos.into()),
                retain: Some(retain),
            };
            let response = client.post(&format!("{MQTT_PATH}/messages"), &message).await?;
            print_response(json, &response, |PublishReceipt { receivers }| {
                vec![format!("published; receivers: {receivers}")]
            })
        }
        MqttCommand::Disconnect(selection) => {
            selection.delete(&client, "clients").await?;
            print(&[format!("disconnected {}", selection.client)])
        }
        MqttCommand::DeleteSession(selection) => {
            selection.delete(&client, "sessions").await?;
            print(&[format!("removed the session of {}", selection.client)])
        }
        MqttCommand::Permissions => {
            let response = client.get_unlimited(&format!("{MQTT_PATH}/permissions")).await?;
            let notice = "no user has topic permissions; grant some with `tidegate mqtt allow`";
            print_table(json, response, |list: &MqttPermissionList| permission_table(&list.permissions), notice)
        }
        MqttCommand::Revoke(args) if args.lists().iter().all(|list| list.is_empty()) => {
            client
                .delete(&permissions_path(&args.name))
                .await
                .map_err(|error| explain_name(error.into(), &args.name))?;
            print(&[format!("removed the topic permissions of {}", args.name)])
        }
        MqttCommand::Revoke(args) => update_permissions(&client, &args, json, remove_filters).await,
        MqttCommand::Allow(args) => update_permissions(&client, &args, json, add_filters).await,
    }
}

/// A name can contain a slash, but more often the slash follows a tenant.
fn explain_name(error: anyhow::Error, name: &str) -> anyhow::Error {
    if name.contains('/') {
        anyhow!("{error:#} If you named one, omit the tenant; the command applies to your own.")
    } else {
        error
    }
}

/// Changes each list of a user's permissions with `edit`, and prints the result.
async fn update_permissions(
    client: &GatewayClient,
    args: &PermissionArgs,
    json: bool,
    edit: fn(&mut Vec<String>, &[String]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let path = permissions_path(&args.name);
    let mut current = client.get_unlimited(&path).await.map_err(|error| explain_name(error, &args.name))?;
    if let Some(fields) = current.as_object_mut() {
        fields.remove("user");
    }
    // This fails on a list that only a newer gateway knows, which the update would otherwise delete.
    let mut permissions: TopicPermissions = serde_json::from_value(current)?;
    let TopicPermissions { publish, subscribe, deny, acl } = &mut permissions;
    for (list, given) in [publish, subscribe, deny, acl].into_iter().zip(args.lists()) {
        edit(list, given)?;
    }
    let stored = client.put(&path, &permissions).await?;
    for line in permissions.overridden_denials() {
        eprint(&format!(
            "warning: the user's publish or subscribe filters override the ACL line '{line}'; to keep those topics \
             denied, run: tidegate mqtt allow {} --deny FILTER",
            args.name
        ));
    }
    print_response(json, &stored, |user| permission_table(std::slice::from_ref(user)))
}

fn add_filters(filters: &mut Vec<String>, added: &[String]) -> anyhow::Result<()> {
    for filter in added {
        if !filters.contains(filter) {
            filters.push(filter.clone());
        }
    }
    Ok(())
}

fn remove_filters(filters: &mut Vec<String>, removed: &[String]) -> anyhow::Result<()> {
    if let Some(missing) = removed.iter().find(|filter| !filters.contains(filter)) {
        bail!("the user does not have the filter {missing:?}; `tidegate mqtt permissions` lists the filters");
    }
    filters.retain(|filter| !removed.contains(filter));
    Ok(())
}

impl ClientSelection {
    async fn delete(&self, client: &GatewayClient, collection: &str) -> anyhow::Result<()> {
        let mut path = format!("{MQTT_PATH}/{collection}/{}", encode_path_segment(&self.client));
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
    format!("{MQTT_PATH}/permissions/{}", encode_path_segment(user))
}

/// Returns the messages of all pages as plain JSON, which `--json` prints.
async fn fetch_retained(client: &GatewayClient, filter: &str) -> anyhow::Result<Vec<Value>> {
    let first_page = format!("{MQTT_PATH}/retained?limit=1000&filter={}", encode_path_segment(filter));
    let (mut messages, mut path) = (Vec::new(), first_page.clone());
    loop {
        let mut page = client.get_unlimited(&path).await?;
        let listed = page.get_mut("messages").and_then(Value::as_array_mut);
        messages.append(listed.context("the response has no list of messages: check TIDEGATE_URL")?);
        let Some(after) = page["next"].as_str() else { return Ok(messages) };
        let next_path = format!("{first_page}&after={}", encode_path_segment(after));
        anyhow::ensure!(next_path != path, "the server repeats a page of messages: check TIDEGATE_URL");
        path = next_path;
    }
}

fn client_table(clients: &[MqttClient]) -> Vec<String> {
    let row = |client: &MqttClient| {
        let session = if client.persistent { "persistent" } else { "clean" };
        vec![
            client.client_id.clone(),
            client.user.clone(),
            client.address.clone(),
            client.protocol.clone(),
            client.connected_since.clone(),
            session.to_owned(),
            client.subscriptions.to_string(),
            client.queued.to_string(),
            client.in_flight.to_string(),
        ]
    };
    let headers = ["CLIENT", "USER", "ADDRESS", "MQTT", "SINCE", "SESSION", "SUBSCRIPTIONS", "QUEUED", "IN FLIGHT"];
    table(&headers, 6, clients.iter().map(row))
}

fn session_table(sessions: &[MqttSession]) -> Vec<String> {
    let row = |session: &MqttSession| {
        let connected = if session.connected { "yes" } else { "no" };
        vec![
            session.client_id.clone(),
            session.user.clone(),
            connected.to_owned(),
            optional_cell(session.expires_at.as_ref()),
            shorten(&list_cell(&session.filters, " ")),
            session.subscriptions.to_string(),
            session.queued.to_string(),
            session.queued_bytes.to_string(),
            session.dropped.to_string(),
        ]
    };
    let headers = ["CLIENT", "USER", "CONNECTED", "EXPIRES", "FILTERS", "SUBSCRIPTIONS", "QUEUED", "BYTES", "DROPPED"];
    table(&headers, 5, sessions.iter().map(row))
}

fn retained_table(messages: &[MqttRetainedMessage]) -> Vec<String> {
    let row = |message: &MqttRetainedMessage| {
        let payload = message.payload.as_deref().map_or_else(|| "(binary)".to_owned(), shorten);
        vec![
            shorten(&message.topic),
            message.time.clone(),
            message.qos.to_string(),
            message.bytes.to_string(),
            payload.replace(['\n', '\r', '\t'], " "),
        ]
    };
    table(&["TOPIC", "TIME", "QOS", "BYTES", "PAYLOAD"], 5, messages.iter().map(row))
}

fn permission_table(users: &[MqttPermissions]) -> Vec<String> {
    let mut headers = vec!["USER", "PUBLISH", "SUBSCRIBE"];
    if users.iter().any(|user| !user.deny.is_empty() || !user.acl.is_empty()) {
        headers.extend(["DENY", "ACL"]);
    }
    let rows = users.iter().map(|MqttPermissions { user, publish, subscribe, deny, acl }| {
        let mut row = vec![user.clone()];
        row.extend([publish, subscribe, deny].map(|filters| list_cell(filters, " ")));
        row.push(list_cell(acl, "; "));
        row.truncate(headers.len());
        row
    });
    table(&headers, headers.len(), rows)
}

fn shorten(text: &str) -> String {
    tidegate_base::text::shorten(text, MAX_CELL_CHARS).into_owned()
}
