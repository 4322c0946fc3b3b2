//! Drives the revisions of a site: at a start, and whenever the centre offers one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde_json::Value;
use tidegate_base::process::fault_points;
use tidegate_base::text::format_bytes;
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_site_file::SiteFiles;
use tidegate_site_file::revision_steps::{ItemHashes, ItemNames, outline};
use tidegate_store::DatabaseSize;
use tokio::time::{Instant, sleep};

use super::attempt::{Refusal, parse_manifest, state};
use super::health::{FaultCounts, TrialWatch, Verdict};
use super::link::link;
use super::state::{Installation, StoredRevisions, attempt};
use super::{attempt, health, max_revision_bytes};
use crate::link::{DownloadError, LinkHandle};
use crate::revisions::SiteRevisions;
use crate::rollouts::{AttemptState, Manifest, RevisionOffer};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The delay after the link or the disk has failed.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// How often a refused revision is checked again, and the removal of leftovers is tried again. A person may have edited
/// the variables file, or an output may have delivered its messages.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);
/// One or two restarts may be power cuts. More suggest that the revision ends the process.
const MAX_STARTS_IN_TRIAL: u32 = 2;

/// Continues the stored revision or trial, before clients can connect. Returns whether that takes the place of the
/// startup file.
pub(crate) fn resume_at_startup(app: &Gateway) -> BoxFuture<'_, Result<bool, ApiError>> {
    Box::pin(async move {
        let mut state = StoredRevisions::load(app).await?;
        if app.config.rollouts.accept_from.is_none() {
            if state != StoredRevisions::default() {
                StoredRevisions::default().save(app, None).await?;
            }
            return Ok(false);
        }
        let has_trial = state.trial.is_some();
        let has_revision = state.current.offer.is_some();
        if let Some(trial) = &mut state.trial {
            trial.starts += 1;
            state.is_changing = !trial.is_applied || trial.failure.is_some();
        }
        let starts = state.trial.as_ref().filter(|trial| trial.failure.is_none()).map_or(0, |trial| trial.starts);
        *app.state::<SiteRevisions>().state.lock() = state.clone();
        let resuming = async {
            if !has_trial {
                return attempt::reapply(app).await;
            }
            state.save(app, None).await?;
            if starts > MAX_STARTS_IN_TRIAL {
                attempt::fail(app, vec![format!("The gateway has restarted {starts} times during the trial")]).await?;
            }
            attempt::finish_change(app).await
        };
        if let Err(refusal) = resuming.await {
            report_unapplied(app, &refusal);
        }
        Ok(has_trial || has_revision)
    })
}

/// Remembers the items of the startup file, which the first revision replaces. A postponed file is recorded once it is
/// applied.
pub(crate) async fn record_startup_file(app: &Gateway, document: &Value) -> Result<(), ApiError> {
    *app.state::<SiteRevisions>().postponed_file.lock() = Some(ItemHashes::of_file(app, document));
    record_applied_file(app).await
}

async fn record_applied_file(app: &Gateway) -> Result<(), ApiError> {
    if app.state::<SiteFiles>().unfinished.has_journal(&DEFAULT_TENANT.into()) {
        return Ok(());
    }
    let Some(described) = app.state::<SiteRevisions>().postponed_file.lock().take() else { return Ok(()) };
    let before = state(app);
    if before.trial.is_some() || before.current.offer.is_some() {
        return Ok(());
    }
    let removed = before.current.removed.clone();
    let mut current = Installation { described, removed, ..Installation::default() };
    current.record(&ItemHashes::of(app, &outline(app).await?), &ItemNames::new());
    if current == before.current {
        return Ok(());
    }
    StoredRevisions { current, ..before }.save(app, None).await
}

fn report_unapplied(app: &Gateway, refusal: &Refusal) {
    let reason = refusal.lines.first().map_or("", String::as_str);
    tracing::error!(reason, "cannot apply the revision; running with the stored setup");
    *app.state::<SiteFiles>().startup_error.lock() =
        Some(format!("running with the stored setup, because the revision does not fit: {reason}"));
}

/// Runs until the gateway stops. Each change of the set-up runs to completion.
pub(crate) fn run(app: Arc<Gateway>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if app.config.rollouts.accept_from.is_none() {
            return;
        }
        // The revision may have had to wait for devices, which can connect now.
        let reapplied = app.state::<SiteFiles>().startup_error.lock().is_none().then(Instant::now);
        let mut runner = Runner { app, faults: FaultCounts::new(), watch: None, refused: None, reapplied };
        let stopping = runner.app.inputs.context.stopping.clone();
        let mut delay = Duration::ZERO;
        while stopping.run_until_cancelled(sleep(delay)).await.is_some() {
            let before = state(&runner.app);
            delay = match runner.step().await {
                Ok(()) => CHECK_INTERVAL,
                Err(refusal) => {
                    tracing::debug!(reason = refusal.lines.first(), "a step of a revision will be repeated");
                    RETRY_DELAY
                }
            };
            if let Some(link) = link(&runner.app).filter(|_| state(&runner.app) != before) {
                link.report_now();
            }
        }
    })
}

struct Runner {
    app: Arc<Gateway>,
    /// The faults of plugins before the trial.
    faults: FaultCounts,
    /// With the time at which this run began to watch the trial, and the set-up then.
    watch: Option<(TrialWatch, Instant, Value)>,
    /// The last offer that did not fit, and when it was checked.
    refused: Option<(RevisionOffer, Instant)>,
    reapplied: Option<Instant>,
}

impl Runner {
    async fn step(&mut self) -> Result<(), Refusal> {
        let app = self.app.clone();
        record_applied_file(&app).await?;
        attempt::finish_change(&app).await?;
        let state = state(&app);
        if let Some(trial) = &state.trial {
            // A newer roll-out ends the trial, so that an operator can replace a bad revision at once.
            let tried_id = trial.next.offer.as_ref().map_or(0, |offer| offer.rollout);
            if link(&app).and_then(|link| link.offer()).is_some_and(|offer| offer.rollout > tried_id) {
                self.watch = None;
                return attempt::abandon(&app).await;
            }
            return self.watch_trial().await;
        }
        self.watch = None;
        let has_work = !state.current.removed.is_empty() || app.state::<SiteFiles>().startup_error.lock().is_some();
        if has_work && self.reapplied.is_none_or(|time| time.elapsed() >= RECHECK_INTERVAL) {
            self.reapply().await;
        }
        let Some(link) = link(&app) else { return Ok(()) };
        let last_id = state.current.offer.as_ref().map_or(0, |offer| offer.rollout);
        let last_id = last_id.max(state.failure.as_ref().map_or(0, |failure| failure.rollout));
        let Some(offer) = link.offer().filter(|offer| offer.rollout > last_id) else {
            // A new link has no offer until its first report.
            if link.has_reported() {
                app.state::<SiteRevisions>().state.lock().pending = None;
                self.refused = None;
                discard_download(&app).await?;
            }
            return Ok(());
        };
        if self.refused.as_ref().is_some_and(|(refused, time)| *refused == offer && time.elapsed() < RECHECK_INTERVAL) {
            return Ok(());
        }
        self.take(&link, offer).await
    }

    async fn reapply(&mut self) {
        self.reapplied = Some(Instant::now());
        if let Err(refusal) = attempt::reapply(&self.app).await {
            report_unapplied(&self.app, &refusal);
        }
    }

    async fn take(&mut self, link: &LinkHandle, offer: RevisionOffer) -> Result<(), Refusal> {
        let app = self.app.clone();
        let is_recheck = self.refused.take().is_some_and(|(refused, _)| refused == offer);
        if !is_recheck {
            app.state::<SiteRevisions>().state.lock().pending =
                Some(attempt(&offer, AttemptState::Downloading, Vec::new()));
            link.report_now();
        }
        let Some(downloaded) = app.inputs.context.stopping.run_until_cancelled(download(&app, link, &offer)).await
        else {
            return Ok(());
        };
        let refusal = match downloaded {
            Err(DownloadError::Link(reason)) => return Err(Refusal { lines: vec![reason], is_temporary: true }),
            Err(DownloadError::Refused(reason)) => Refusal { lines: vec![reason], is_temporary: true },
            // The roll-out may have been stopped meanwhile.
            Ok(_) if link.offer().as_ref() != Some(&offer) => return Ok(()),
            Ok(files) => {
                self.faults = health::count_faults(&app).await?;
                match attempt::begin(&app, &offer, files, &self.faults).await {
                    Err(refusal) if state(&app).trial.is_none() => refusal,
                    result => return result,
                }
            }
        };
        if refusal.is_temporary {
            // The store may be short of space. Otherwise the files stay, so that a recheck costs no traffic.
            let _ = discard_download(&app).await;
        }
        if !is_recheck {
            tracing::warn!(
                revision = offer.revision,
                reason = refusal.lines.first(),
                "a revision does not fit this site"
            );
        }
        app.state::<SiteRevisions>().state.lock().pending = Some(attempt(&offer, AttemptState::Refused, refusal.lines));
        self.refused = Some((offer, Instant::now()));
        Ok(())
    }

    async fn watch_trial(&mut self) -> Result<(), Refusal> {
        let app = self.app.clone();
        let Some(trial) = state(&app).trial else { return Ok(()) };
        let seconds = trial.next.offer.as_ref().map_or(0, |offer| offer.options.trial_seconds);
        // A failing disk makes many things fail that the revision is not to blame for.
        if app.writer.is_degraded() {
            self.watch = None;
            return Ok(());
        }
        let (watch, started, setup) = match &mut self.watch {
            Some(watch) => watch,
            None => {
                let watch = TrialWatch::new(Duration::from_secs(seconds.into()));
                self.watch.insert((watch, Instant::now(), outline(&app).await?))
            }
        };
        fault_points::async_point("revision-on-trial").await;
        let failures = health::check(&app, setup, &self.faults).await?;
        match if seconds == 0 { Verdict::Passed } else { watch.observe(&trial, failures, started.elapsed()) } {
            Verdict::Undecided => return Ok(()),
            Verdict::Passed => {
                attempt::accept(&app).await?;
                self.reapply().await;
            }
            Verdict::Failed(reasons) => {
                attempt::fail(&app, reasons).await?;
                attempt::finish_change(&app).await?;
            }
        }
        self.watch = None;
        Ok(())
    }
}

async fn discard_download(app: &Gateway) -> Result<(), ApiError> {
    let state = state(app);
    if state.pending_files.is_empty() {
        return Ok(());
    }
    StoredRevisions { pending_files: Vec::new(), ..state }.save(app, None).await
}

/// A revision is stored twice: as files, and as plugins and tables. It must leave space for readings.
async fn check_space(app: &Gateway, offer: &RevisionOffer) -> Result<(), DownloadError> {
    let max_bytes = max_revision_bytes(app) as u64;
    if offer.bytes > max_bytes {
        let limit = format_bytes(max_bytes);
        return Err(DownloadError::Refused(format!("with this site's limits.profile, a revision may have {limit}")));
    }
    let size = DatabaseSize::measure(&app.store).await.map_err(|error| DownloadError::Refused(error.to_string()))?;
    let free_bytes = size.capacity(&app.config.store).saturating_sub(size.used());
    let needed_bytes = offer.bytes.saturating_mul(4);
    if needed_bytes <= free_bytes {
        return Ok(());
    }
    Err(DownloadError::Refused(format!(
        "the site has too little space: the revision needs {} to be free, but only {} are; raise store.max_bytes, or \
         free space on its disk",
        format_bytes(needed_bytes),
        format_bytes(free_bytes)
    )))
}

/// Returns the digests of all files of the revision.
async fn download(app: &Gateway, link: &LinkHandle, offer: &RevisionOffer) -> Result<Vec<String>, DownloadError> {
    let unreadable = |refusal: Refusal| DownloadError::Refused(refusal.lines.join("; "));
    check_space(app, offer).await?;
    // JSON takes up to twice the space for a text with many quotes and line breaks.
    let manifest = link.download(&offer.digest, 2 * Manifest::MAX_REVISION_BYTES).await?;
    let Manifest { files, .. } = parse_manifest(&manifest).map_err(unreadable)?;
    drop(manifest);
    let digests: Vec<_> = files.values().chain([&offer.digest]).cloned().collect();
    // This deletes the files of the revisions that were refused.
    let state = StoredRevisions { pending_files: digests.clone(), ..state(app) };
    state.save(app, None).await.map_err(|error| unreadable(error.into()))?;
    let mut remaining_bytes = Manifest::MAX_REVISION_BYTES;
    for digest in files.values() {
        let bytes = link.download(digest, remaining_bytes).await?.len();
        remaining_bytes =
            remaining_bytes.checked_sub(bytes).ok_or(DownloadError::Refused("the revision is too large".to_owned()))?;
    }
    Ok(digests)
}
