//! Decoded messages that wait for their commit, and whether a receiver waits for them.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use tidegate_base::message::{Action, Message, Tenant};
use tidegate_base::raw_message::RawMessage;
use tidegate_core::App;
use tidegate_core::api::Api;
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::mixed_batch::{ParsedObject, observer_need};
use tidegate_core::reported::ObserverNeed;
use tidegate_core::value_preview::ValuePreview;
use tidegate_engine::backlog::Demand;
use tidegate_plugin::StatefulOutcome;

use super::batch::{Batch, Disposition};
use crate::queue::held::HoldCause;

/// Messages with what the decoder has made of them. Objects and reports come with the id of their device.
pub(crate) struct DecodedResults {
    pub(crate) batch: Batch,
    /// One for each message.
    pub(crate) dispositions: Vec<Disposition>,
    pub(crate) objects: Vec<(u64, ParsedObject)>,
    pub(crate) reports: Vec<(u64, DiscreteReport)>,
    pub(crate) missing_device: Option<String>,
    pub(crate) outcomes: Vec<(Arc<RawMessage>, Arc<StatefulOutcome>)>,
    /// The revision of the inventory before the devices were looked up.
    pub(crate) inventory_revision: u64,
    pub(crate) preview: ValuePreview,
}

impl DecodedResults {
    pub(crate) fn append(&mut self, later: Self) {
        self.batch.messages.extend(later.batch.messages);
        self.batch.is_cut_short |= later.batch.is_cut_short;
        self.dispositions.extend(later.dispositions);
        self.objects.extend(later.objects);
        self.reports.extend(later.reports);
        self.outcomes.extend(later.outcomes);
        if later.missing_device.is_some() {
            self.missing_device = later.missing_device;
        }
    }

    /// Roughly what they take in memory.
    pub(crate) fn bytes(&self) -> u64 {
        let object_bytes = self.objects.iter().map(|(_, object)| match object {
            ParsedObject::Measurement(object) | ParsedObject::Event(object) => object.body.len(),
            ParsedObject::Alarm(alarm) => alarm.object.body.len(),
            ParsedObject::Update(patch) => patch.len(),
        });
        let state_bytes = self.outcomes.iter().map(|(_, outcome)| outcome.state.len());
        let message_bytes = self.batch.messages.iter().map(|message| message.bytes as usize);
        object_bytes.chain(state_bytes).chain(message_bytes).sum::<usize>() as u64
    }

    /// The hashes of the sources whose later messages must wait behind one that these results hold.
    pub(crate) fn blocked_sources(&self, sets_aside: bool) -> impl Iterator<Item = u64> {
        let blocks = move |disposition: &Disposition| match disposition {
            Disposition::Blocked => true,
            Disposition::Held(reason) => !sets_aside || HoldCause::of(Some(reason)) == HoldCause::NotTried,
            Disposition::Decoded | Disposition::Dropped(_) => false,
        };
        let results = self.batch.messages.iter().zip(&self.dispositions);
        results.filter(move |(_, disposition)| blocks(disposition)).map(|(message, _)| message.origin.source)
    }

    fn devices(&self) -> impl Iterator<Item = u64> {
        self.objects.iter().map(|(device, _)| *device).chain(self.reports.iter().map(|(device, _)| *device))
    }

    /// Whether one of the devices has been deleted since the messages were decoded.
    pub(crate) fn has_deleted_device(&self, app: &App, tenant: &Tenant) -> bool {
        app.inventory.revision() != self.inventory_revision
            && self.devices().any(|device| !app.inventory.exists(tenant, device))
    }

    /// What rules, commands, consumers and outputs need of the results now. Filters are not run.
    pub(crate) fn need(&self, app: &App, tenant: &Tenant) -> ObserverNeed {
        if self.has_prompt_reader(app, tenant) {
            return ObserverNeed::Commit;
        }
        observer_need(app, tenant, &self.objects, &self.reports)
    }

    fn has_prompt_reader(&self, app: &App, tenant: &Tenant) -> bool {
        let demand = |device: u64, (api, action): (Api, Action)| {
            app.pipeline.demand_for(&Message {
                tenant: tenant.clone(),
                api: api.into(),
                action,
                source: itoa::Buffer::new().format(device).into(),
                kind: None,
                time: Box::default(),
                body: Bytes::new(),
                record: None,
            })
        };
        if app.subscription_index.wants_states(tenant)
            && self.reports.iter().any(|(device, _)| demand(*device, (Api::States, Action::Create)) == Demand::Prompt)
        {
            return true;
        }
        let mut checked = HashSet::new();
        let mut distinct =
            self.objects.iter().filter(|(device, object)| checked.insert((*device, std::mem::discriminant(object))));
        distinct.any(|(device, object)| {
            // An alarm is urgent for every reader.
            let threshold = if matches!(object, ParsedObject::Alarm(_)) { Demand::Relaxed } else { Demand::Prompt };
            notifications_of(object).iter().any(|notification| demand(*device, *notification) >= threshold)
        })
    }
}

/// The notifications that storing an object can cause.
fn notifications_of(object: &ParsedObject) -> &'static [(Api, Action)] {
    match object {
        ParsedObject::Measurement(_) => &[(Api::Measurements, Action::Create)],
        ParsedObject::Event(_) => &[(Api::Events, Action::Create)],
        // A device has the counts of its open alarms.
        ParsedObject::Alarm(_) => &[(Api::Alarms, Action::Create), (Api::ManagedObjects, Action::Update)],
        ParsedObject::Update(_) => &[(Api::ManagedObjects, Action::Update)],
    }
}
