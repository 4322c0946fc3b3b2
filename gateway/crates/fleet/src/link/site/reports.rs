//! Sends the site's report, and fetches the revisions that the centre offers in return.

use std::sync::Arc;
use std::time::Duration;

use tidegate_client::failure::ClientFailure;
use tokio::time::{Instant, sleep};

use super::client::parse_response;
use super::state::SiteLink;
use crate::link::wire::LinkRequest;
use crate::report::SiteHealth;
use crate::rollouts::{PART_BYTES, RevisionFiles, RevisionOffer};

/// How often a report is sent if only the counts and times in its causes have changed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3600);

/// The last report that the centre has got.
struct SentReport {
    /// The centre's epoch and its count of updates.
    occasion: (u64, u32),
    report: SiteHealth,
    time: Instant,
}

impl SentReport {
    fn covers(&self, occasion: (u64, u32), report: &SiteHealth) -> bool {
        let is_similar = || self.time.elapsed() < REFRESH_INTERVAL && self.report.stable_part() == report.stable_part();
        self.occasion == occasion && (self.report == *report || is_similar())
    }
}

impl SiteLink {
    /// Sends the site's report when it has changed. Without a further reason, it looks once in each heartbeat.
    pub(super) async fn send_reports(&self) {
        let mut epochs = self.epoch.subscribe();
        let mut updates = self.updates.subscribe();
        let mut sent: Option<SentReport> = None;
        let mut backoff = self.retry_backoff();
        loop {
            let occasion = epochs.borrow_and_update().map(|epoch| (epoch, *updates.borrow_and_update()));
            let mut delay = self.heartbeat();
            if let Some(occasion) = occasion
                && let Some(report) = self.sites.own_report(&self.tenant, self.output).await
                && sent.as_ref().is_none_or(|sent| !sent.covers(occasion, &report))
            {
                // The poll shows why the link fails.
                if self.send_report(report.clone()).await.is_ok() {
                    sent = Some(SentReport { occasion, report, time: Instant::now() });
                    backoff.reset();
                } else {
                    delay = backoff.delay();
                    backoff.grow();
                }
            }
            tokio::select! {
                () = sleep(delay) => {}
                () = self.report_requested.notified() => {}
                _ = epochs.changed() => {}
                _ = updates.changed() => {}
            }
        }
    }

    async fn send_report(&self, report: SiteHealth) -> Result<(), ClientFailure> {
        let request =
            LinkRequest::Report { heartbeat_seconds: self.options.heartbeat_seconds, report: Box::new(report) };
        let body = self.client.send(&request).await?;
        let offer = if body.is_empty() { None } else { parse_response(&body)? };
        *self.offer.lock() = Some(offer);
        Ok(())
    }
}

/// A running link, for the code that applies revisions. It stops working when its output is edited.
#[derive(Clone)]
pub(crate) struct LinkHandle(pub(super) Arc<SiteLink>);

impl LinkHandle {
    /// The revision that the centre offers.
    pub(crate) fn offer(&self) -> Option<RevisionOffer> {
        self.0.offer.lock().clone().flatten()
    }

    /// Whether the centre has answered a report, so that the offer is known.
    pub(crate) fn has_reported(&self) -> bool {
        self.0.offer.lock().is_some()
    }

    /// Says why the centre does not answer, unless it does.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.0.epoch.borrow().is_some() {
            return Ok(());
        }
        Err(self.0.poll_error.lock().clone().unwrap_or_else(|| "the central gateway has not answered".to_owned()))
    }

    /// Sends the report now, if it has changed.
    pub(crate) fn report_now(&self) {
        self.0.report_requested.notify_one();
    }

    /// Downloads what is missing of a file of the offered revision, and returns the whole file.
    pub(crate) async fn download(&self, digest: &str, max_bytes: usize) -> Result<Vec<u8>, DownloadError> {
        let SiteLink { app, client, .. } = &*self.0;
        let files = RevisionFiles::Received;
        let stored =
            |error: &dyn std::fmt::Display| DownloadError::Refused(format!("cannot store the revision: {error}"));
        for part in 0..=(max_bytes / PART_BYTES) as u32 {
            let length = match files.read_part(&app.store, digest, part).await.map_err(|error| stored(&error))? {
                Some(content) => content.len(),
                None => {
                    let request = LinkRequest::Fetch { digest: digest.to_owned(), part };
                    let content = client.send(&request).await.map_err(|failure| DownloadError::Link(failure.reason))?;
                    let length = content.len();
                    let insert = files.insert_part(digest, part, content);
                    app.writer.commit_rows(vec![insert]).await.map_err(|error| stored(&error))?;
                    length
                }
            };
            if length != PART_BYTES {
                break;
            }
        }
        if let Some(content) = files.read(&app.store, digest).await.map_err(|error| stored(&error))? {
            return Ok(content);
        }
        app.writer.delete_rows(vec![files.delete(digest)]).await.map_err(|error| stored(&error))?;
        Err(DownloadError::Refused("a file of the revision is damaged, or too large".to_owned()))
    }
}

/// Why a download has not ended.
pub(crate) enum DownloadError {
    /// The link has failed, so the next attempt may come soon.
    Link(String),
    /// The site cannot take the file.
    Refused(String),
}
