//! The commands for held messages, which `tidegate output` and `tidegate subscription` share.

use clap::{Args, Subcommand};
use hyper::Method;
use tidegate_api::held_messages::{HeldDiscard, HeldMessage, HeldMessages, HeldRelease};

use crate::cli::client::{GatewayClient, decode};
use crate::cli::plugin::arguments::subscription_path;
use crate::cli::terminal::payload_display::message_lines;
use crate::cli::terminal::{eprint, print_response, print_result};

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

    /// Runs the command for the output or subscription with this id or name.
    pub(in crate::cli) async fn run(&self, client: &GatewayClient, id: &str, json: bool) -> anyhow::Result<()> {
        let path = subscription_path(id);
        match self {
            Self::Held { limit, .. } => list(client, &format!("{path}/held?limit={limit}"), json).await,
            Self::Release { .. } => release(client, &format!("{path}/release"), json).await,
            Self::DiscardHeld { all, .. } => discard(client, &format!("{path}/held?all={all}"), json).await,
        }
    }
}

async fn list(client: &GatewayClient, path: &str, json: bool) -> anyhow::Result<()> {
    let response = client.get_unlimited(path).await?;
    let HeldMessages { total, messages } = decode(&response)?;
    let to_lines =
        |held: &HeldMessage| message_lines(&held.message, &held.time, Some(&held.source), held.error.as_deref());
    let lines: Vec<_> = messages.iter().flat_map(to_lines).collect();
    if total > messages.len() as u64 {
        eprint(&format!("these are the oldest {} of {total} held messages", messages.len()));
    }
    print_result(json, response, &lines, "there are no held messages")?;
    if !json && !messages.is_empty() {
        eprint("to see the stacks of these faults, run `tidegate plugin logs` with the name of the plugin");
    }
    Ok(())
}

async fn release(client: &GatewayClient, path: &str, json: bool) -> anyhow::Result<()> {
    let response = client.call(Method::POST, path).await?;
    print_response(json, &response, |HeldRelease { passed, dropped, held }: &HeldRelease| {
        vec![format!("messages: {passed} passed, {dropped} dropped, {held} held")]
    })
}

async fn discard(client: &GatewayClient, path: &str, json: bool) -> anyhow::Result<()> {
    let response = client.call(Method::DELETE, path).await?;
    print_response(json, &response, |HeldDiscard { discarded, held }: &HeldDiscard| {
        vec![format!("messages: {discarded} discarded, {held} held")]
    })
}
