//! What the centre keeps in memory about each link.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidegate_base::random::random;
use tidegate_input::command::link::SiteQueue;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::delivered::DeliveredBatches;
use super::held_polls::HeldPolls;
use crate::link::wire::{Checkpoint, Stamp};
use crate::rollouts::Rollouts;
use crate::sites::{Site, Sites};

/// The central end of all links.
pub(crate) struct Centre {
    pub(super) sites: Arc<Sites>,
    pub(super) rollouts: Arc<Rollouts>,
    /// Ends the polls, which would otherwise delay a shutdown.
    pub(super) closing: CancellationToken,
    /// By the id of the site.
    links: Mutex<HashMap<u64, Arc<LinkState>>>,
}

pub(super) struct LinkState {
    site: Weak<Site>,
    started: Instant,
    pub(super) commands: Arc<SiteQueue>,
    /// Held from the check for repeated messages until their commit.
    pub(super) data: tokio::sync::Mutex<DataProgress>,
    pub(super) polls: Mutex<HeldPolls>,
    /// See [`crate::link::wire::Poll::updates`].
    pub(super) updates: watch::Sender<u32>,
    epoch: Mutex<Epoch>,
}

#[derive(Default)]
pub(super) struct DataProgress {
    /// `None` until it is read from the store.
    pub(super) stored: Option<StoredProgress>,
    /// The [`Stamp::ms`] of the latest request.
    pub(super) sent_ms: u64,
    pub(super) compared: Compared,
}

/// The columns `delivered` and `checkpoint` of a site.
pub(super) struct StoredProgress {
    pub(super) delivered: DeliveredBatches,
    /// With the `output` that it belongs to.
    pub(super) checkpoint: Option<(u64, Checkpoint)>,
}

/// How far comparisons have overtaken the site's queue.
#[derive(Default)]
pub(super) struct Compared {
    /// The current values are newer than the messages up to this id.
    pub(super) values_id: u64,
    /// So are the alarms.
    pub(super) alarms_id: u64,
    /// The keys of the alarms that were open then.
    pub(super) open_alarms: HashSet<u32>,
}

struct Epoch {
    id: u64,
    /// The devices that the site has described in this epoch.
    described: BTreeSet<u64>,
    /// The revision of the inventory in which all of them existed.
    checked_revision: Option<u64>,
    /// Whether several gateways have used the key in this epoch.
    was_shared: bool,
}

impl Epoch {
    fn new() -> Self {
        Self { id: u64::from_be_bytes(random()), described: BTreeSet::new(), checked_revision: None, was_shared: false }
    }
}

impl Centre {
    /// `closing` must be cancelled when the listeners begin to stop.
    pub(crate) fn new(sites: Arc<Sites>, rollouts: Arc<Rollouts>, closing: CancellationToken) -> Arc<Self> {
        Arc::new(Self { sites, rollouts, closing, links: Mutex::default() })
    }

    /// Tells sites of acknowledged and deleted alarms and of roll-outs, until the listeners stop.
    pub(crate) async fn announce_updates(self: Arc<Self>) {
        let mut rollouts = self.rollouts.changed.subscribe();
        self.sites.wait_for_first_site().await;
        let mut alarms = self.sites.app.alarm_changes.subscribe();
        loop {
            let only_site = tokio::select! {
                () = self.closing.cancelled() => return,
                _ = rollouts.changed() => None,
                change = alarms.recv() => match change {
                    Ok(change) => match self.sites.site_of(change.device).filter(|_| change.is_by_client) {
                        Some(site) => Some(site),
                        None => continue,
                    },
                    Err(RecvError::Lagged(_)) => None,
                    Err(RecvError::Closed) => return,
                },
            };
            for site in only_site.map_or_else(|| self.sites.list(), |site| vec![site]) {
                self.link(&site).announce_update();
            }
        }
    }

    /// Whether several gateways use the site's key. When that ends, a new epoch lets the remaining one replace what the
    /// others have said.
    pub(super) fn check_shared_key(&self, site: &Site, link: &LinkState) -> bool {
        let count = self.sites.gateway_count(site);
        link.commands.set_gateway_count(count);
        let mut epoch = link.epoch.lock();
        if epoch.was_shared && count == 1 {
            *epoch = Epoch::new();
        }
        epoch.was_shared = count > 1;
        count > 1
    }

    pub(super) fn link(&self, site: &Arc<Site>) -> Arc<LinkState> {
        let mut links = self.links.lock();
        if let Some(link) = links.get(&site.id) {
            return link.clone();
        }
        if links.len() == links.capacity() {
            links.retain(|_, link| link.site.strong_count() > 0);
        }
        let link = Arc::new(LinkState {
            site: Arc::downgrade(site),
            started: Instant::now(),
            commands: SiteQueue::new(&site.name),
            data: tokio::sync::Mutex::default(),
            polls: Mutex::default(),
            updates: watch::Sender::default(),
            epoch: Mutex::new(Epoch::new()),
        });
        links.insert(site.id, link.clone());
        link
    }

    /// The present moment. Begins a new epoch if a user has deleted one of the site's devices.
    pub(super) fn stamp(&self, site: &Site, link: &LinkState) -> Stamp {
        let inventory = &self.sites.app.inventory;
        let revision = Some(inventory.revision());
        let mut epoch = link.epoch.lock();
        if epoch.checked_revision != revision && !epoch.described.iter().all(|id| inventory.exists(&site.tenant, *id)) {
            *epoch = Epoch::new();
        }
        epoch.checked_revision = revision;
        Stamp { epoch: epoch.id, ms: link.now_ms() }
    }
}

impl LinkState {
    pub(super) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis().try_into().unwrap_or(u64::MAX)
    }

    /// Ends the site's held poll.
    fn announce_update(&self) {
        self.updates.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Makes the site send its state again, at once.
    pub(super) fn begin_epoch(&self) {
        *self.epoch.lock() = Epoch::new();
        self.announce_update();
    }

    pub(super) fn record_described(&self, device: u64) {
        let mut epoch = self.epoch.lock();
        epoch.described.insert(device);
        epoch.checked_revision = None;
    }
}
