//! `tidegate status`: prints the health of a running gateway and reflects it in the exit status.

use anyhow::bail;
use clap::Args;
use tidegate_monitoring::losses::{LOSSES_PATH, UnacknowledgedLossList};
use tidegate_monitoring::status::{STATUS_PATH, Status, StatusPart};

use super::client::{ClientArgs, GatewayClient, decode};
use super::terminal::{eprint, print, table};

/// Keeps the URL of a request short.
const IDS_PER_REQUEST: usize = 50;

/// `tidegate status`
#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print the gateway's response as JSON
    #[arg(long)]
    json: bool,
    /// First print the losses and acknowledge them, so that they are no longer problems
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
        acknowledge_losses(&client).await?;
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

/// Acknowledges exactly the losses that it prints. They go to stderr, so that stdout has only the status.
async fn acknowledge_losses(client: &GatewayClient) -> anyhow::Result<()> {
    let UnacknowledgedLossList { losses } = decode(&client.get(LOSSES_PATH).await?)?;
    let (losses, forbidden): (Vec<_>, Vec<_>) = losses.into_iter().partition(|loss| loss.may_acknowledge);
    for losses in losses.chunks(IDS_PER_REQUEST) {
        let ids: Vec<_> = losses.iter().map(|loss| &*loss.id).collect();
        client.delete(&format!("{LOSSES_PATH}?id={}", ids.join(","))).await?;
        for loss in losses {
            eprint(&format!("acknowledged: {}", loss.about));
        }
    }
    for loss in forbidden {
        eprint(&format!("your user lacks the role to acknowledge this loss: {}", loss.about));
    }
    Ok(())
}
