//! Holds the polls of sites, and uses them to find out quickly whether two gateways share a key.
//!
//! A new instance of the site's output is either a restart or a second gateway. So the centre answers the poll of the
//! previous instance. If that is alive, the two then take turns, which `sites/presence.rs` recognizes within a few round
//! trips. Meanwhile the new instance gets no command, and no comparison.

use std::future::pending;
use std::time::Duration;

use hyper::StatusCode;
use tidegate_core::error::ApiError;
use tidegate_engine::writer::WriteError;
use tokio::time::{Instant, sleep, sleep_until};

use super::state::{Centre, LinkState};
use crate::link::wire::{Poll, PollResponse};
use crate::sites::SiteRequest;

impl Centre {
    /// Waits until it is known whether several gateways use the key, and returns that.
    pub(super) async fn is_key_shared(&self, sender: &SiteRequest, link: &LinkState, instance: Option<u32>) -> bool {
        if self.check_shared_key(&sender.site, link) {
            return true;
        }
        let probe_end = {
            let mut polls = link.polls.lock();
            if let Some(instance) = instance {
                polls.probe_others(instance);
            }
            polls.probe_end
        };
        if let Some(end) = probe_end.filter(|end| *end > Instant::now()) {
            sleep_until(end).await;
        }
        self.check_shared_key(&sender.site, link)
    }

    pub(super) async fn hold_poll(
        &self,
        sender: &SiteRequest,
        link: &LinkState,
        poll: &Poll,
        received: Instant,
    ) -> Result<PollResponse, ApiError> {
        self.sites.record_heartbeat(sender, poll.heartbeat_seconds, None);
        self.sites.record_instance(sender, poll.instance, poll.heartbeat_seconds);
        if !self.check_shared_key(&sender.site, link) {
            link.polls.lock().probe_others(poll.instance);
        }
        let (ended, _guard) = link.polls.lock().hold(poll.instance);
        let offer = async {
            self.is_key_shared(sender, link, None).await;
            link.commands.next_offer(poll.session, &poll.open, received).await
        };
        let updates = async {
            let Some(known) = poll.updates else { return pending().await };
            link.updates.subscribe().wait_for(|count| *count != known).await.map(|count| *count).ok()
        };
        let hold_seconds = if poll.wait { poll.heartbeat_seconds } else { 0 };
        tokio::select! {
            biased;
            () = ended.cancelled() => {
                if !link.polls.lock().has_poll(poll.instance) {
                    return Ok(PollResponse::default());
                }
                // Usually its connection is dead. Otherwise the error prevents a tight loop.
                let message = "Another output uses this site's key. Enrol each box under its own name.";
                Err(ApiError::new(StatusCode::CONFLICT, "link/Conflict", message))
            }
            () = sender.revoked.cancelled() => Ok(PollResponse::default()),
            () = self.closing.cancelled() => Err(WriteError::Stopping.into()),
            offer = offer => Ok(PollResponse { offer, updates: None }),
            updates = updates => Ok(PollResponse { updates, ..PollResponse::default() }),
            () = sleep(Duration::from_secs(hold_seconds.into())) => Ok(PollResponse::default()),
        }
    }
}
