//! Makes the centre agree with the site, before the site sends any backlog.
//!
//! A comparison is due in each new epoch, after an outage, after the queue has dropped messages, and after the site's
//! clock was set back. It finds out what the centre has lost, and then sends the open alarms and the current values.

use std::sync::atomic::Ordering;

use tidegate_client::failure::ClientFailure;
use tokio::sync::MutexGuard;

use super::client::{local_failure, parse_response};
use super::data::wire_id;
use super::state::{ComparedState, SiteLink};
use crate::link::wire::{LinkRequest, Resumption};

/// A smaller step of the clock is not worth the traffic of a comparison.
const MAX_CLOCK_STEP_MS: i64 = 100;

impl SiteLink {
    /// While the returned guard lives, no comparison begins. So no message can overtake current values.
    pub(super) async fn compare_if_needed(&self) -> Result<MutexGuard<'_, ComparedState>, ClientFailure> {
        let mut compared = self.compared.lock().await;
        if self.client.epoch().is_none() {
            self.client.ping().await.map_err(ClientFailure::for_all_messages)?;
        }
        self.compare(&mut compared).await.map_err(ClientFailure::for_all_messages)?;
        Ok(compared)
    }

    async fn compare(&self, compared: &mut ComparedState) -> Result<(), ClientFailure> {
        let epoch = self.client.epoch();
        let dropped = self.queue().map_or(0, |queue| queue.dropped_count());
        // A full queue drops messages all the time.
        let has_dropped =
            dropped != compared.dropped && compared.time.is_none_or(|time| time.elapsed() >= self.heartbeat());
        let has_had_outage = self.has_had_outage.swap(false, Ordering::Relaxed);
        let has_backlog =
            self.receiver().is_some_and(|receiver| receiver.next_waiting_id().is_some() || receiver.is_bypassed());
        let is_behind = has_had_outage && (has_backlog || dropped != compared.dropped);
        // The centre would take the next readings for older ones than its current values.
        let now_ms = self.app.clock.now_ms();
        let is_clock_set_back = now_ms < compared.latest_clock_ms - MAX_CLOCK_STEP_MS;
        if compared.epoch == epoch && !has_dropped && !is_behind && !is_clock_set_back {
            compared.latest_clock_ms = now_ms.max(compared.latest_clock_ms);
            return Ok(());
        }
        compared.epoch = None;
        let output = self.app.outputs.get(&self.tenant, self.output).ok_or_else(|| local_failure("no output"))?;
        let request = LinkRequest::Resume { instance: self.instance, output: wire_id(&output) };
        let resumption: Resumption = parse_response(&self.client.send(&request).await?)?;
        let epoch = self.client.epoch();
        let repair = self.find_repair(&resumption, output.created_ms, compared.record).await?;
        self.compare_alarms().await?;
        self.compare_values().await?;
        if let Some(repair) = repair {
            self.repair(repair).await?;
        }
        let record = resumption.checkpoint.map(|checkpoint| checkpoint.record);
        *compared =
            ComparedState { epoch, dropped, record, time: Some(tokio::time::Instant::now()), latest_clock_ms: now_ms };
        Ok(())
    }
}
