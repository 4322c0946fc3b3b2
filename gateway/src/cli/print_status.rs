//! `tidegate status`: prints the health of a running gateway and reflects it in the exit status.

use anyhow::bail;
use clap::Args;
use tidegate_admin::monitoring::losses::LOSSES_PATH;
use tidegate_admin::monitoring::status::{STATUS_PATH, Status, StatusPart};

use super::client::{ClientArgs, decode};
use super::terminal::{print, table};

/// `tidegate status`
#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print the gateway's response as JSON
    #[arg(long)]
    json: bool,
    /// First acknowledge the losses from a recovery or a replaced key, so that they are no longer problems
    #[arg(long)]
    acknowledge: bool,
}

/// Runs `tidegate status`.
///
/// # Errors
/// Fails if the gateway is unreachable, or if any part of it needs attention.
pub(crate) async fn run(args: StatusArgs) -> anyhow::Result<()> {
    let client = args.gateway.client()?;
    if args.acknowledge {
        client.delete(LOSSES_PATH).await?;
    }
    let status = client.get(STATUS_PATH).await?;
    let Status { parts, .. } = decode(&status)?;
    if args.json {
        print(&[&status])?;
    } else {
        let row = |part: &StatusPart| vec![part.part.clone(), part.state.clone(), part.about.clone()];
        print(&table(&["PART", "STATE", "ABOUT"], 3, parts.iter().map(row)))?;
    }
    match parts.iter().filter(|part| !part.is_ok()).count() {
        0 => Ok(()),
        1 => bail!("1 item needs attention"),
        count => bail!("{count} items need attention"),
    }
}
