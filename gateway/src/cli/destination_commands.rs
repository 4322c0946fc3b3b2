//! `tidegate destination`: manage the private destinations that outputs, inputs and bridges may connect to.

use clap::{Args, Subcommand};
use serde_json::json;
use tidegate_api::destinations::{DESTINATIONS_PATH, DestinationList};
use tidegate_base::net::allowed_destinations::Destination;
use tidegate_server::http::request::encode_path_segment;

use super::client::ClientArgs;
use super::terminal::{print, print_response, table};

/// `tidegate destination`
#[derive(Args, Debug)]
pub(crate) struct DestinationArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    #[command(subcommand)]
    command: DestinationCommand,
}

#[derive(Subcommand, Debug)]
enum DestinationCommand {
    /// List the allowed destinations and networks
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Allow connections to a port on this machine or in a private network, with or without TLS
    Create {
        /// The host as the URI names it, and the port, as in 192.168.1.20:8086
        #[arg(value_name = "HOST:PORT")]
        destination: Destination,
    },
    /// Stop allowing a destination, and end its connections
    Delete {
        /// The destination, as the list shows it
        #[arg(value_name = "HOST:PORT")]
        destination: Destination,
    },
}

/// Runs `tidegate destination`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(args: DestinationArgs) -> anyhow::Result<()> {
    let client = args.gateway.client()?;
    match args.command {
        DestinationCommand::Create { destination } => {
            client.put(&destination_path(&destination), &json!({})).await?;
            print(&[format!("allowed {destination}")])
        }
        DestinationCommand::List { json } => {
            let list = client.get_unlimited(DESTINATIONS_PATH).await?;
            print_response(json, &list, destination_table)
        }
        DestinationCommand::Delete { destination } => {
            client.delete(&destination_path(&destination)).await?;
            print(&[format!("removed {destination}")])
        }
    }
}

fn destination_table(list: &DestinationList) -> Vec<String> {
    let operator = if list.locked { "an operator (ignored: push.lock_destinations)" } else { "an operator" };
    let mut rows = Vec::new();
    for (entries, source) in [(&list.destinations, operator), (&list.configured_networks, "push.allowed_networks")] {
        rows.extend(entries.iter().map(|entry| vec![entry.clone(), source.to_owned()]));
    }
    table(&["DESTINATION", "ALLOWED BY"], 2, rows.into_iter())
}

fn destination_path(destination: &Destination) -> String {
    format!("{DESTINATIONS_PATH}/{}", encode_path_segment(&destination.to_string()))
}
