//! `tidegate compact`: seals old measurements at once, and shrinks the database file.

use std::path::Path;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use clap::Args;
use futures_util::StreamExt as _;
use hyper::Method;
use tidegate_api::storage::compaction::COMPACT_PATH;
use tidegate_base::clock::Clock;
use tidegate_core::history::lock::History;
use tidegate_core::history::sealing::compaction::{CompactionProgress, Compactions};
use tidegate_core::history::sealing::job::SealingJob;
use tidegate_engine::writer::Writer;

use super::client::MAX_RESPONSE_BYTES;
use super::client::lines::ResponseLines;
use super::terminal::{eprint, print};
use super::users_and_tenants::{OfflineStore, ResolvedTarget, TargetArgs};

/// `tidegate compact`
#[derive(Args, Debug)]
pub(crate) struct CompactArgs {
    #[command(flatten)]
    target: TargetArgs,
}

/// Runs `tidegate compact`. Progress goes to standard error, and the result to standard output.
pub(crate) async fn run(CompactArgs { target }: CompactArgs) -> anyhow::Result<()> {
    let mut printer = ProgressPrinter::default();
    match target.resolve()? {
        ResolvedTarget::Gateway(client, _) => {
            let mut lines = ResponseLines::new(client.open_download(Method::POST, COMPACT_PATH, Bytes::new()).await?);
            while let Some(line) = lines.next_line(MAX_RESPONSE_BYTES).await? {
                let progress = serde_json::from_slice::<CompactionProgress>(&line).ok();
                printer.show(progress.context("cannot read the gateway's response: check TIDEGATE_URL")?);
            }
        }
        ResolvedTarget::Directory(data) => compact_stopped(&data, target.config.as_deref(), &mut printer).await?,
    }
    match printer.latest {
        Some(CompactionProgress::Done { sealed, unsealable, bytes_before, bytes_after }) => {
            let mut lines = vec![format!("sealed {sealed} measurements")];
            if unsealable > 0 {
                lines.push(format!("{unsealable} could not be sealed, and are kept uncompressed"));
            }
            lines.push(format!("the database had {bytes_before} bytes, and now has {bytes_after}"));
            print(&lines)
        }
        Some(CompactionProgress::Failed { message }) => bail!("the compaction did not finish: {message}"),
        _ => bail!("the gateway stopped before the compaction had finished; run the command again to continue"),
    }
}

async fn compact_stopped(data: &Path, config_file: Option<&Path>, printer: &mut ProgressPrinter) -> anyhow::Result<()> {
    let mut offline = OfflineStore::open(data, config_file).await?;
    let store = &mut offline.store;
    let (writer, writing) = Writer::offline(&mut store.writer);
    let history = History::new(store.long_reads.clone(), writer.clone());
    let job = SealingJob::new(history, store.readers.clone(), &offline.config.store, Clock::for_data_dir(data));
    let compactions = Compactions::default();
    let mut reports = Box::pin(compactions.request());
    let job = tokio::spawn(job.run(compactions));
    let printing = async {
        while let Some(progress) = reports.next().await {
            printer.show(progress);
        }
        job.abort();
        writer.stop().await;
    };
    tokio::join!(writing, printing);
    Ok(offline.store.close().await?)
}

/// Prints the progress when it changes.
#[derive(Default)]
struct ProgressPrinter {
    latest: Option<CompactionProgress>,
}

impl ProgressPrinter {
    fn show(&mut self, progress: CompactionProgress) {
        if self.latest.as_ref() == Some(&progress) {
            return;
        }
        match progress {
            CompactionProgress::Waiting => eprint("waiting for another compaction ..."),
            CompactionProgress::Sealing { sealed } => eprint(&format!("sealing: {sealed} measurements so far ...")),
            CompactionProgress::Shrinking { .. } => eprint("shrinking the database file ..."),
            CompactionProgress::Done { .. } | CompactionProgress::Failed { .. } => {}
        }
        self.latest = Some(progress);
    }
}
