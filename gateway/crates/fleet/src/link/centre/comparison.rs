//! Brings the centre's current values and open alarms into line with a site's, ahead of its backlog.
//!
//! While several gateways use one key, none of them is the authority. Their alarms are then raised, and nothing is
//! cleared, replaced or replayed.

use std::collections::HashSet;

use tidegate_base::json::InvalidInput;
use tidegate_core::alarms::alarm::CLEARED;
use tidegate_core::alarms::mirroring::SiteAlarm;
use tidegate_core::alarms::origin::{AlarmDelivery, AlarmOrigin};
use tidegate_core::api::Api;
use tidegate_core::current_values;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::{BatchOrigin, ParsedObject, store_objects};
use tidegate_engine::store_admission::StoreAdmission;
use tidegate_engine::writer::Change;

use super::items::{DataBatch, ParsedItem};
use super::state::{Centre, Compared, LinkState};
use crate::link::wire::{AlarmComparison, DataItem, Resumption};
use crate::sites::SiteRequest;

/// Each alarm can update its device too, and the messages of one commit are limited.
const ALARMS_PER_COMMIT: usize = 50;

impl Centre {
    pub(super) async fn resume(
        &self,
        sender: &SiteRequest,
        link: &LinkState,
        instance: u32,
        output: u64,
    ) -> Result<Resumption, ApiError> {
        if self.is_key_shared(sender, link, Some(instance)).await {
            return Ok(Resumption::default());
        }
        let mut progress = link.data.lock().await;
        // The site may have been replaced by one that counts its messages from the start.
        progress.compared = Compared::default();
        let stored = self.load_progress(&sender.site).await?;
        Ok(Resumption { checkpoint: stored.checkpoint_of(output), is_empty: stored.delivered.is_empty() })
    }

    /// Leaves out what is invalid, because the same data arrives through the queue, which reports that.
    fn parse_all<'a>(&self, items: &'a [DataItem], api: Api) -> Result<Vec<ParsedItem<'a>>, InvalidInput> {
        if items.iter().any(|item| item.api != api.as_str()) {
            return Err(InvalidInput::new("api", format!("must be {}", api.as_str())));
        }
        let app = &self.sites.app;
        Ok(items
            .iter()
            .filter_map(|item| ParsedItem::parse(item, app.clock.now_ms(), (&app.config).into()).ok())
            .collect())
    }

    pub(super) async fn compare_values(
        &self,
        sender: &SiteRequest,
        link: &LinkState,
        queued: u64,
        items: &[DataItem],
    ) -> Result<(), ApiError> {
        let app = &self.sites.app;
        let parsed = self.parse_all(items, Api::States)?;
        if self.is_key_shared(sender, link, None).await {
            return Ok(());
        }
        let mut progress = link.data.lock().await;
        let mut batch = DataBatch::default();
        for parsed in self.resolve_devices(sender, parsed, |_| true).await? {
            if self.admit_alone(sender, &parsed).await? {
                batch.push_current(parsed, app.clock.now_ms());
            }
        }
        // Even a request that fails may have been committed.
        progress.compared.values_id = queued.max(1);
        current_values::adopt(app, &self.sites.caller, batch.objects, batch.reports).await
    }

    /// Returns the keys of the alarms that users have acknowledged here, and whether they have cleared them.
    pub(super) async fn compare_alarms(
        &self,
        sender: &SiteRequest,
        link: &LinkState,
        AlarmComparison { queued, open, items, accepts_commands }: AlarmComparison,
    ) -> Result<Vec<(u32, bool)>, ApiError> {
        let site = &sender.site;
        let compared = AlarmDelivery::Compared { accepts_commands };
        let mut parsed = self.parse_all(&items, Api::Alarms)?;
        for parsed in &mut parsed {
            parsed.set_alarm_origin(site.id, if parsed.item.is_replayed { AlarmDelivery::Replayed } else { compared });
        }
        let is_shared = self.is_key_shared(sender, link, None).await;
        let mut progress = link.data.lock().await;
        self.remove_deleted(site, &mut parsed, |item| item.is_replayed).await?;
        let parsed = self.resolve_devices(sender, parsed, |_| true).await?;
        self.store_alarms(sender, parsed.into_iter().filter_map(|it| Some((it.device, it.object?))).collect()).await?;

        let Some(open) = open.filter(|_| !is_shared) else { return Ok(Vec::new()) };
        let open = HashSet::from_iter(open);
        let app = &self.sites.app;
        let mut acknowledged = Vec::new();
        let mut ended = Vec::new();
        let mut deleted = Vec::new();
        for alarm in SiteAlarm::load(&app.store, site.id).await? {
            if open.contains(&alarm.key) {
                deleted.extend(alarm.forget_if_deleted());
                match alarm.pending_status() {
                    Some(status) if accepts_commands => acknowledged.push((alarm.key, status == CLEARED)),
                    // The site leaves an alarm out of `items` if it has not changed since the last comparison.
                    Some(CLEARED) if app.inventory.exists(&site.tenant, alarm.device) => {
                        StoreAdmission::despite_faults().enter(alarm.raise_again(app, &self.sites.caller)).await?;
                    }
                    _ => {}
                }
                continue;
            }
            let now_ms = app.clock.now_ms();
            let mut object = ParsedObject::cleared_alarm(&alarm.kind, now_ms, (&app.config).into())?;
            if let ParsedObject::Alarm(new) = &mut object {
                new.origin =
                    Some(AlarmOrigin { site: site.id, key: None, count: None, first_ms: now_ms, delivery: compared });
            }
            ended.push((alarm.device, object));
        }
        self.store_alarms(sender, ended).await?;
        progress.compared.alarms_id = queued;
        progress.compared.open_alarms = open;
        // Only the site still has the content of a deleted copy. Any version of it sends all alarms in a new epoch.
        if !deleted.is_empty() {
            StoreAdmission::despite_faults().enter(app.writer.commit_bookkeeping(deleted)).await?;
            link.begin_epoch();
        }
        Ok(acknowledged)
    }

    async fn store_alarms(&self, sender: &SiteRequest, mut alarms: Vec<(u64, ParsedObject)>) -> Result<(), ApiError> {
        let app = &self.sites.app;
        while !alarms.is_empty() {
            let objects: Vec<_> = alarms.drain(..alarms.len().min(ALARMS_PER_COMMIT)).collect();
            self.sites.admit(sender, &objects, &[]).await?;
            let mut reports = Vec::new();
            let change = Change::writing_rows(Vec::new());
            // A comparison is no sign of life of its devices.
            let origin = BatchOrigin::Replayed;
            let storing =
                store_objects(app, &self.sites.caller, objects, &mut reports, change, origin, app.clock.now_ms());
            // If a failing disk loses them, the next epoch's comparison brings them back.
            StoreAdmission::despite_faults().enter(storing).await?;
        }
        Ok(())
    }
}
