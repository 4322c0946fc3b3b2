//! `tidegate mqtt`: inspect and manage the broker's clients, sessions, retained messages and topic permissions.

use anyhow::{Context as _, anyhow, bail};
use clap::{ArgGroup, Args, Subcommand};
use hyper::StatusCode;
use serde::Serialize;
use serde_json::{Value, json};
use tidegate_broker::TopicPermissions;
use tidegate_server::http::request::encode_path_segment;

use super::client::{ClientArgs, GatewayClient};
use super::terminal::{cell, eprint, print, print_result, table, text};

const PATH: &str = "/tidegate/v1/mqtt";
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
    RemoveSession(ClientSelection),
    /// List the topics that users may publish and subscribe to
    Permissions,
    /// Let a user publish or subscribe to more topics; this also applies to open connections
    #[command(group(ArgGroup::new("filters").args(["publish", "subscribe", "deny", "acl"]).required(true).multiple(true)))]
    Allow(PermissionArgs),
    /// Remove these filters from a user's permissions, or all of them if none is given
    Revoke(PermissionArgs),
}

#[derive(Args, Debug, Serialize)]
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
            let clients = client.get_all_pages(&format!("{PATH}/clients"), "clients").await?;
            print_result(json, json!({"clients": clients}), &client_table(&clients), "no clients are connected")
        }
        MqttCommand::Sessions => {
            let sessions = client.get_all_pages(&format!("{PATH}/sessions"), "sessions").await?;
            let table = session_table(&sessions);
            print_result(json, json!({"sessions": sessions}), &table, "there are no persistent sessions")
        }
        MqttCommand::Retained { filter } => {
            let messages = fetch_retained(&client, &filter).await?;
            let table = retained_table(&messages);
            print_result(json, json!({"messages": messages}), &table, "no retained messages match")
        }
        MqttCommand::Publish(message) => {
            let result = client.post(&format!("{PATH}/messages"), &message).await?;
            if json { print(&[result]) } else { print(&[format!("published; receivers: {}", result["receivers"])]) }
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
    if json { print(&[stored]) } else { print(&permission_table(&[stored])) }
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
        let filters = shorten(&join_filters(&session["filters"], " "));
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
        let mut row = Vec::from(["topic", "time", "qos", "bytes"].map(|name| shorten(&cell(&message[name]))));
        row.push(payload.replace(['\n', '\r', '\t'], " "));
        row
    });
    table(&["TOPIC", "TIME", "QOS", "BYTES", "PAYLOAD"], 5, rows)
}

fn permission_table(users: &[Value]) -> Vec<String> {
    let mut headers = vec!["USER", "PUBLISH", "SUBSCRIBE"];
    if users.iter().any(|user| user["deny"].is_array() || user["acl"].is_array()) {
        headers.extend(["DENY", "ACL"]);
    }
    let rows = users.iter().map(|user| {
        let mut row = vec![cell(&user["user"])];
        row.extend(["publish", "subscribe", "deny"].map(|list| join_filters(&user[list], " ")));
        row.push(join_filters(&user["acl"], "; "));
        row.truncate(headers.len());
        row
    });
    table(&headers, headers.len(), rows)
}

fn join_filters(filters: &Value, separator: &str) -> String {
    let filters: Vec<_> = filters.as_array().into_iter().flatten().map(text).collect();
    if filters.is_empty() { "-".to_owned() } else { filters.join(separator) }
}

fn shorten(text: &str) -> String {
    match text.char_indices().nth(MAX_CELL_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
