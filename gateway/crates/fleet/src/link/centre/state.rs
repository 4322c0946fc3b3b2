//! What the centre keeps in memory about each link.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidegate_base::random::random;
use tidegate_input::command::link::SiteQueue;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::delivered::DeliveredBatches;
use crate::link::wire::Stamp;
use crate::sites::{Site, Sites};

/// The central end of all links.
pub struct Centre {
    pub(super) sites: Arc<Sites>,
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
    /// Ends the poll that is being held.
    pub(super) poll: Mutex<CancellationToken>,
    epoch: Mutex<Epoch>,
}

#[derive(Default)]
pub(super) struct DataProgress {
    /// `None` until it is read from the store.
    pub(super) delivered: Option<DeliveredBatches>,
    /// The [`Stamp::ms`] of the latest request.
    pub(super) sent_ms: u64,
}

struct Epoch {
    id: u64,
    /// The devices that the site has described in this epoch.
    described: BTreeSet<u64>,
    /// The revision of the inventory in which all of them existed.
    checked_revision: Option<u64>,
}

impl Epoch {
    fn new() -> Self {
        Self { id: u64::from_be_bytes(random()), described: BTreeSet::new(), checked_revision: None }
    }
}

impl Centre {
    /// `closing` must be cancelled when the listeners begin to stop.
    pub fn new(sites: Arc<Sites>, closing: CancellationToken) -> Arc<Self> {
        Arc::new(Self { sites, closing, links: Mutex::default() })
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
            poll: Mutex::default(),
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

    pub(super) fn record_described(&self, device: u64) {
        let mut epoch = self.epoch.lock();
        epoch.described.insert(device);
        epoch.checked_revision = None;
    }
}
