//! What the tasks of one link share.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::message::Tenant;
use tidegate_base::random::random;
use tidegate_core::App;
use tidegate_core::alarms::alarm::Alarm;
use tidegate_engine::backlog::{ReplayKind, ReplayReceiver, Topic};
use tidegate_engine::output::formats::tidegate::{LinkOptions, LinkSpec};
use tidegate_input::Inputs;
use tidegate_input::command::Commands;
use tokio::sync::{Notify, watch};

use super::client::LinkClient;
use crate::rollouts::RevisionOffer;
use crate::sites::Sites;

/// Lasts until its output is edited, paused or deleted.
pub(super) struct SiteLink {
    pub(super) app: Arc<App>,
    pub(super) sites: Arc<Sites>,
    pub(super) inputs: Arc<Inputs>,
    pub(super) commands: Arc<Commands>,
    pub(super) tenant: Tenant,
    /// The id of the output, and of the subscription that feeds its queue.
    pub(super) output: u64,
    /// A random number, by which the centre detects two gateways that use one key.
    pub(super) instance: u32,
    pub(super) options: LinkOptions,
    pub(super) client: LinkClient,
    /// The centre's epoch, or `None` while it does not answer.
    pub(super) epoch: watch::Sender<Option<u64>>,
    /// The highest id among the messages that the centre has confirmed. Each open command subscribes to it.
    pub(super) delivered: watch::Sender<u64>,
    /// A centre has the last repair of a gap only if it has this message or a later one. Repairs need no message of the
    /// queue, so its checkpoint does not show them otherwise.
    pub(super) first_id_after_repair: AtomicU64,
    /// See [`crate::link::wire::Poll::updates`].
    pub(super) updates: watch::Sender<u32>,
    /// The revision that the centre has offered with its last answer to a report. `None` before the first answer.
    pub(super) offer: Mutex<Option<Option<RevisionOffer>>>,
    /// Asks for a report before the next heartbeat.
    pub(super) report_requested: Notify,
    /// Held during a comparison, and while data is sent.
    pub(super) compared: tokio::sync::Mutex<ComparedState>,
    pub(super) alarms: tokio::sync::Mutex<SentAlarms>,
    /// The devices that have had alarms. Deleting one of them ends its alarms without a message.
    pub(super) devices_with_alarms: Mutex<HashSet<u64>>,
    pub(super) addresses: tokio::sync::Mutex<Option<KnownAddresses>>,
    /// Whether the centre has been out of reach since the last comparison.
    pub(super) has_had_outage: AtomicBool,
    pub(super) poll_error: Mutex<Option<String>>,
    pub(super) device_error: Mutex<Option<String>>,
}

/// The situation at the last complete comparison.
#[derive(Default)]
pub(super) struct ComparedState {
    /// `None` if another one is due.
    pub(super) epoch: Option<u64>,
    /// How many messages the queue had dropped.
    pub(super) dropped: u64,
    /// The newest record that the centre had.
    pub(super) record: Option<u64>,
    /// When it began, by the monotonic clock.
    pub(super) time: Option<tokio::time::Instant>,
    /// The highest wall-clock time since this comparison. A lower one shows that the clock was set back.
    pub(super) latest_clock_ms: i64,
}

/// What the centre has got in the comparisons of one epoch.
#[derive(Default)]
pub(super) struct SentAlarms {
    pub(super) epoch: Option<u64>,
    /// The open alarms, by their keys.
    pub(super) open: HashMap<u32, Alarm>,
}

/// A copy of the table `uplink_mapping`, and the retired devices.
pub(super) struct KnownAddresses {
    pub(super) saved: HashMap<u64, String>,
    pub(super) retired: HashSet<u64>,
    /// The revision of the inventory when they were read.
    pub(super) revision: u64,
}

impl SiteLink {
    pub(super) fn new(sites: Arc<Sites>, inputs: Arc<Inputs>, commands: Arc<Commands>, spec: LinkSpec) -> Self {
        Self {
            app: sites.app.clone(),
            sites,
            inputs,
            commands,
            tenant: spec.tenant,
            output: spec.output_id,
            instance: u32::from_be_bytes(random()),
            client: LinkClient::new(spec.client, &spec.options.base_url),
            options: spec.options,
            epoch: watch::Sender::default(),
            delivered: watch::Sender::default(),
            first_id_after_repair: AtomicU64::new(0),
            updates: watch::Sender::default(),
            offer: Mutex::default(),
            report_requested: Notify::new(),
            compared: tokio::sync::Mutex::default(),
            alarms: tokio::sync::Mutex::default(),
            devices_with_alarms: Mutex::default(),
            addresses: tokio::sync::Mutex::default(),
            has_had_outage: AtomicBool::new(false),
            poll_error: Mutex::default(),
            device_error: Mutex::default(),
        }
    }

    pub(super) fn heartbeat(&self) -> Duration {
        Duration::from_secs(self.options.heartbeat_seconds.into())
    }

    /// Wakes the tasks that wait for the centre, if the epoch has changed.
    pub(super) fn set_epoch(&self, epoch: Option<u64>) {
        self.epoch.send_if_modified(|known| std::mem::replace(known, epoch) != epoch);
    }

    pub(super) fn queue(&self) -> Option<Arc<Topic>> {
        self.app.topics.get(&self.app.routes.get(&self.tenant, self.output)?.topic)
    }

    pub(super) fn note_outage(&self) {
        self.has_had_outage.store(true, Ordering::Relaxed);
    }

    pub(super) fn newest_queued_id(&self) -> u64 {
        self.queue().map_or(0, |queue| queue.newest_id())
    }

    /// The output as the reader of its queue.
    pub(super) fn receiver(&self) -> Option<ReplayReceiver> {
        let output = self.app.outputs.get(&self.tenant, self.output)?;
        ReplayReceiver::find(&self.app.topics, &output.topic, &output.consumer)
            .map(|receiver| receiver.with_kind(ReplayKind::Refill))
    }

    /// Whether the output's fields `device` and `series` let the centre see and set this device.
    pub(super) fn includes(&self, device: u64, address: &str) -> bool {
        if !self.options.sends_series && self.app.inventory.is_series(device) {
            return false;
        }
        let Some(subscription) = self.app.subscription_index.get(&self.tenant, self.output) else { return false };
        let Some(selector) = &subscription.device else { return true };
        match selector.find(&self.app.inventory, &self.tenant) {
            Some(selected) => selected == device,
            None => selector.id_type.is_none() && selector.address == address,
        }
    }
}
