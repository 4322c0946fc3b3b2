//! `tidegate consumer replay` and `tidegate output replay`.

use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use hyper::Method;
use serde_json::{Value, json};
use tidegate_api::replay::deliveries::{ReceiverReplay, ReplayRequest};
use tidegate_core::replay::{ReplayPhase, ReplayStatus};
use tokio::time::sleep;

use super::progress::{ProgressReport, progress_line};
use crate::cli::client::consumer::{stop_token, unless_stopped};
use crate::cli::client::{GatewayClient, decode, json_body};
use crate::cli::terminal::{eprint, print};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Args, Debug)]
pub(crate) struct ReplayOptions {
    /// Start a replay from this date, time, or duration before now such as 7d; without it, the latest replay is shown
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    from: Option<String>,
    /// End of the period, which is not included (default: now)
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, requires = "from")]
    to: Option<String>,
    /// Only say how much the replay would read
    #[arg(long, requires = "from")]
    dry_run: bool,
    /// Return at once, instead of showing the progress until the replay has ended
    #[arg(long)]
    no_wait: bool,
    /// Cancel the running replay, or forget one that has ended
    #[arg(long, conflicts_with_all = ["from", "no_wait"])]
    cancel: bool,
}

impl ReplayOptions {
    /// Runs the command for the output or consumer at this path.
    pub(crate) async fn run(&self, client: &GatewayClient, receiver_path: &str, json: bool) -> anyhow::Result<()> {
        let path = format!("{receiver_path}/replay");
        if self.cancel {
            client.delete(&path).await?;
            return if json { Ok(()) } else { print(&["the replay was removed"]) };
        }
        let status = match &self.from {
            Some(from) => {
                let request = ReplayRequest { from: from.clone(), to: self.to.clone(), dry_run: self.dry_run };
                // Counting years of history can take longer than other requests may.
                client.send_unlimited(Method::POST, &path, json_body(&request)).await?
            }
            None => latest(client, &path).await?,
        };
        let mut report = ProgressReport::begin(&status);
        let status = match status.state {
            ReplayPhase::Running if !self.no_wait => follow(client, &path, status, &mut report).await?,
            _ => status,
        };
        if json {
            print(&[json!(status)])?;
        }
        let summary = match status.state {
            ReplayPhase::Planned => "this was a dry run, and nothing was sent".to_owned(),
            ReplayPhase::Running => format!("the replay goes on in the background: {}", progress_line(&status)),
            ReplayPhase::Finished | ReplayPhase::Failed => report.end(&status)?,
        };
        if json { Ok(()) } else { print(&[summary]) }
    }
}

async fn latest(client: &GatewayClient, path: &str) -> anyhow::Result<ReplayStatus> {
    let ReceiverReplay { replay, refusal, .. } = decode(&client.get(path).await?)?;
    replay
        .with_context(|| refusal.unwrap_or_else(|| "there is no replay; start one with --from, as in --from 7d".into()))
}

/// Returns the last status once the replay has ended, or the user has interrupted the command.
async fn follow(
    client: &GatewayClient,
    path: &str,
    mut status: ReplayStatus,
    report: &mut ProgressReport,
) -> anyhow::Result<ReplayStatus> {
    let stop = stop_token()?;
    eprint("it runs at the receiver's pace; Ctrl-C leaves it running, and --cancel ends it");
    let mut is_reachable = true;
    while status.state == ReplayPhase::Running {
        let poll = async {
            sleep(POLL_INTERVAL).await;
            client.get(path).await
        };
        let response: Value = match unless_stopped(&stop, poll).await {
            None => break,
            // The replay continues after a restart.
            Some(Err(error)) if error.is_transient() => {
                if std::mem::replace(&mut is_reachable, false) {
                    report.clear();
                    eprint(&format!("{error}; trying again"));
                }
                continue;
            }
            Some(response) => response?,
        };
        is_reachable = true;
        let Some(latest) = decode::<ReceiverReplay>(&response)?.replay else { bail!("the replay has been cancelled") };
        status = latest;
        report.update(&status);
    }
    report.clear();
    Ok(status)
}
