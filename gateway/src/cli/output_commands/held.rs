//! The commands for held messages, which `tidegate output` and `tidegate subscriptions` share.

use bytes::Bytes;
use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::Value;

use super::display::message_lines;
use crate::cli::client::GatewayClient;
use crate::cli::terminal::{eprint, print, print_result};

// `Owner` has the argument that names the output or the subscription.
#[derive(Subcommand, Debug)]
pub(in crate::cli) enum HeldCommand<Owner: Args> {
    /// Print the oldest messages that are held because a filter or transform fails
    Held {
        #[command(flatten)]
        owner: Owner,
        /// How many messages to print, up to 1000
        #[arg(long, value_name = "N", default_value_t = 100)]
        limit: u32,
    },
    /// Run the plugins on the held messages again
    Release {
        #[command(flatten)]
        owner: Owner,
    },
    /// Delete the held messages on which a plugin still fails, and forward the others
    DiscardHeld {
        #[command(flatten)]
        owner: Owner,
        /// Delete all held messages
        #[arg(long)]
        all: bool,
    },
}

impl<Owner: Args> HeldCommand<Owner> {
    pub(in crate::cli) fn owner(&self) -> &Owner {
        let (Self::Held { owner, .. } | Self::Release { owner } | Self::DiscardHeld { owner, .. }) = self;
        owner
    }

    /// Runs the command for the output or subscription with this id.
    pub(in crate::cli) async fn run(&self, client: &GatewayClient, id: u64, json: bool) -> anyhow::Result<()> {
        let path = format!("/tidegate/v1/subscriptions/{id}");
        let (method, path, counts): (_, _, &[&str]) = match self {
            Self::Held { limit, .. } => return list(client, &format!("{path}/held?limit={limit}"), json).await,
            Self::Release { .. } => (Method::POST, format!("{path}/release"), &["passed", "dropped", "held"]),
            Self::DiscardHeld { all, .. } => (Method::DELETE, format!("{path}/held?all={all}"), &["discarded", "held"]),
        };
        let response: Value = client.send_unlimited(method, &path, Bytes::new()).await?;
        let counts: Vec<_> = counts.iter().map(|name| format!("{} {name}", response[*name])).collect();
        if json { print(&[response]) } else { print(&[format!("messages: {}", counts.join(", "))]) }
    }
}

async fn list(client: &GatewayClient, path: &str, json: bool) -> anyhow::Result<()> {
    let response = client.get_unlimited(path).await?;
    let messages = response["messages"].as_array().map_or(&[][..], Vec::as_slice);
    let lines: Vec<_> = messages.iter().flat_map(message_lines).collect();
    if let Some(total) = response["total"].as_u64().filter(|total| *total > messages.len() as u64) {
        eprint(&format!("these are the oldest {} of {total} held messages", messages.len()));
    }
    print_result(json, response, &lines, "there are no held messages")
}
