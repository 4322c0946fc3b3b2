//! `tidegate messaging`: copy streams and API clients to another gateway, so that both accept the same clients.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, anyhow, bail};
use clap::{Args, Subcommand};
use hyper::StatusCode;
use serde_json::Value;
use tidegate_dsh::access::api_client_handlers::API_CLIENTS_PATH;
use tidegate_dsh::streams::handlers::STREAMS_PATH;

use super::api_client_commands::{client_path, stream_path};
use super::client::{self, ClientArgs, GatewayClient};
use super::terminal::{StdoutClosed, eprint, print, text};

const PASSWORD_VARIABLE: &str = "TIDEGATE_TO_PASSWORD";
const IMMUTABLE_STREAM_FIELDS: [&str; 3] = ["canRetain", "partitions", "partitioner"];
const MUTABLE_STREAM_FIELDS: [&str; 2] = ["retention", "tenants"];

/// `tidegate messaging`
#[derive(Args, Debug)]
pub(crate) struct MessagingArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    #[command(subcommand)]
    command: MessagingCommand,
}

#[derive(Subcommand, Debug)]
enum MessagingCommand {
    /// Copy the streams' settings and the API clients to another gateway
    ///
    /// API keys then work at both gateways. Tokens do too, once the other gateway has this gateway's files
    /// keys/messaging-rest.key and keys/messaging-mqtt.key.
    Copy(CopyArgs),
}

#[derive(Args, Debug)]
struct CopyArgs {
    /// Base URL of the other gateway; its password is read from TIDEGATE_TO_PASSWORD
    #[arg(long, value_name = "URL")]
    to: String,
    /// User to log in as at the other gateway, if it differs from --user
    #[arg(long, value_name = "TENANT/USER")]
    to_user: Option<String>,
    /// PEM file with the CA certificates to trust for the other gateway, if it differs from --ca
    #[arg(long, value_name = "FILE")]
    to_ca: Option<PathBuf>,
    /// Also remove the other gateway's API clients that this gateway does not have; streams are never removed
    #[arg(long)]
    delete: bool,
}

/// A gateway's streams and API clients as its API returns them, by name. They are plain JSON, so that a copy keeps
/// the parts that only newer gateways know.
struct MessagingSetup {
    streams: BTreeMap<String, Value>,
    clients: BTreeMap<String, Value>,
}

impl MessagingSetup {
    async fn fetch(gateway: &GatewayClient) -> anyhow::Result<Self> {
        let streams = gateway.get_unlimited(STREAMS_PATH).await?;
        let clients = gateway.get_unlimited(&format!("{API_CLIENTS_PATH}?credentials=true")).await?;
        let clients = index_by(&clients["apiClients"], "id")?;
        if clients.values().any(|client| client["credentials"].is_null()) {
            bail!("the gateway does not return the credentials of API clients; upgrade it to this version");
        }
        Ok(Self { streams: index_by(&streams["streams"], "name")?, clients })
    }
}

fn index_by(list: &Value, field: &str) -> anyhow::Result<BTreeMap<String, Value>> {
    let elements = list.as_array().context("the response does not contain the expected list; check the URL")?;
    Ok(elements.iter().map(|element| (text(&element[field]).to_owned(), element.clone())).collect())
}

/// Runs `tidegate messaging`.
///
/// # Errors
/// Fails if a gateway is unreachable or refuses a request, or if a stream's immutable settings differ.
pub(crate) async fn run(MessagingArgs { gateway, command }: MessagingArgs) -> anyhow::Result<()> {
    let MessagingCommand::Copy(CopyArgs { to, to_user, to_ca, delete }) = command;
    let source = gateway.client()?;
    let password = std::env::var(PASSWORD_VARIABLE)
        .map_err(|_| anyhow!("{PASSWORD_VARIABLE} is not set; set it to the password for the other gateway"))?;
    let target = ClientArgs { url: to, user: to_user.or(gateway.user), ca: to_ca.or(gateway.ca) };
    let target = GatewayClient::new(&target, &password).map_err(|error| at_target(error.into()))?;
    let setup = MessagingSetup::fetch(&source).await?;
    let mut copy = SetupCopy { target, changes: 0, conflicts: 0 };
    copy.apply(&setup, delete).await.map_err(at_target)?;
    if copy.conflicts > 0 {
        bail!("streams that were not copied: {}; everything else was copied", copy.conflicts);
    }
    if copy.changes == 0 {
        eprint("nothing to change");
    }
    Ok(())
}

/// Rewords a failed request to the other gateway, because the usual hints name the options for the first one.
fn at_target(error: anyhow::Error) -> anyhow::Error {
    let hint = match error.downcast_ref::<client::Error>() {
        None if error.is::<StdoutClosed>() => return error,
        Some(client::Error::Unreachable(_)) => "\nStart it, or correct --to.".to_owned(),
        Some(client::Error::NotAGateway { .. }) => "\nCorrect --to.".to_owned(),
        Some(client::Error::Untrusted(_)) => "\nFor the other gateway, the option is --to-ca.".to_owned(),
        Some(client::Error::Refused { status: StatusCode::UNAUTHORIZED, .. }) => {
            format!("\nCheck --to-user (tenant/user) and {PASSWORD_VARIABLE}.")
        }
        _ => String::new(),
    };
    anyhow!("at the other gateway: {error:#}{hint}")
}

/// Changes the other gateway, and prints each change once it is made.
struct SetupCopy {
    target: GatewayClient,
    changes: usize,
    /// The number of streams whose immutable settings differ.
    conflicts: usize,
}

impl SetupCopy {
    async fn apply(&mut self, source: &MessagingSetup, delete: bool) -> anyhow::Result<()> {
        let existing = MessagingSetup::fetch(&self.target).await?;
        // Remove first, so that the copied API clients fit within `dsh.api_clients`.
        for id in existing.clients.keys().filter(|id| !source.clients.contains_key(*id)) {
            if delete {
                self.target.delete(&client_path(id)).await?;
                self.report(&format!("removed API client {id}"))?;
            } else {
                eprint(&format!("API client {id} exists only at the other gateway; --delete removes it"));
            }
        }
        for name in existing.streams.keys().filter(|name| !source.streams.contains_key(*name)) {
            let path = stream_path(name);
            eprint(&format!("stream {name} exists only at the other gateway; to remove it, send DELETE {path} there"));
        }
        for (name, stream) in &source.streams {
            self.copy_stream(name, stream, existing.streams.get(name)).await?;
        }
        for (id, client) in &source.clients {
            self.copy_client(id, client, existing.clients.get(id)).await?;
        }
        Ok(())
    }

    async fn copy_stream(&mut self, name: &str, stream: &Value, existing: Option<&Value>) -> anyhow::Result<()> {
        let path = stream_path(name);
        let change = if let Some(existing) = existing {
            let differs = |field: &&str| stream[*field] != existing[*field];
            let describe = |field: &str| format!("{field} is {} instead of {}", existing[field], stream[field]);
            let conflicts: Vec<_> = IMMUTABLE_STREAM_FIELDS.into_iter().filter(differs).map(describe).collect();
            if !conflicts.is_empty() {
                self.conflicts += 1;
                eprint(&format!(
                    "stream {name} was not copied: at the other gateway, {}, which cannot change; send DELETE {path} \
                     there, which also deletes its local records, and copy again",
                    conflicts.join(" and ")
                ));
                return Ok(());
            }
            let changed: Vec<_> = MUTABLE_STREAM_FIELDS.into_iter().filter(differs).collect();
            if changed.is_empty() {
                return Ok(());
            }
            format!("updated stream {name}: {}", changed.join(", "))
        } else {
            format!("created stream {name}")
        };
        // An explicit null removes the list of tenants, whereas an omitted field would keep it.
        let fields = IMMUTABLE_STREAM_FIELDS.into_iter().chain(MUTABLE_STREAM_FIELDS);
        let settings: BTreeMap<_, _> = fields.map(|field| (field, &stream[field])).collect();
        self.target.put(&path, &settings).await?;
        self.report(&change)
    }

    async fn copy_client(&mut self, id: &str, client: &Value, existing: Option<&Value>) -> anyhow::Result<()> {
        let change = if let Some(existing) = existing {
            let parts = [
                ("/acl", "permissions"),
                ("/credentials/keyHash", "API key"),
                ("/credentials/generation", "earlier tokens revoked"),
            ];
            let changed = parts.into_iter().filter(|(pointer, _)| client.pointer(pointer) != existing.pointer(pointer));
            let changed: Vec<_> = changed.map(|(_, description)| description).collect();
            if changed.is_empty() {
                return Ok(());
            }
            format!("updated API client {id}: {}", changed.join(", "))
        } else {
            format!("created API client {id}")
        };
        self.target.put(&client_path(id), client).await?;
        self.report(&change)
    }

    fn report(&mut self, change: &str) -> anyhow::Result<()> {
        self.changes += 1;
        print(&[change])
    }
}
