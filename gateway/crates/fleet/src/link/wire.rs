//! The requests of the link. Gateways of different versions exchange them, so fields may only be added.

use std::collections::BTreeMap;
use std::fmt;

use hyper::HeaderMap;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tidegate_base::reading::DiscreteValue;
use tidegate_core::devices::descriptions::ValueDescription;
use tidegate_input::command::link::{SiteResult, SiteSettable};

use crate::report::SiteHealth;

/// Where sites send their requests.
pub const PATH: &str = "/tidegate/v1/link";
pub(super) const STAMP_HEADER: &str = "tidegate-link";
/// The default `consumer.window`, and the largest `batch.maxMessages`.
pub(super) const MAX_ITEMS: usize = 1000;
/// A site splits its requests at this size, because all sites catch up at once after an outage of the centre.
pub(super) const SPLIT_BYTES: usize = 128 << 10;

/// A time on the centre's monotonic clock. A response carries the current time, and a request a lower bound of its
/// send time, which tells the centre how long the link may have delayed it.
///
/// The centre answers a request of another epoch with 412, and does nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    /// Random. It changes when the centre may have lost what the site has described.
    pub(super) epoch: u64,
    pub(super) ms: u64,
}

impl Stamp {
    pub(super) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let (epoch, ms) = headers.get(STAMP_HEADER)?.to_str().ok()?.split_once('.')?;
        Some(Self { epoch: u64::from_str_radix(epoch, 16).ok()?, ms: ms.parse().ok()? })
    }
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{}", self.epoch, self.ms)
    }
}

/// The body of a request.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(super) enum LinkRequest {
    /// Messages of an output's queue. `output` combines its id and creation time, because a replacement box has the
    /// same ids for its output and its messages.
    Data {
        output: u64,
        items: Vec<DataItem>,
        /// Whether the response may take a second, because the site has nothing else to send before then.
        #[serde(default)]
        can_wait: bool,
    },
    /// New and changed devices. The response is a [`Refusals`].
    Devices(Vec<DeviceProfile>),
    /// The addresses of all devices. The others can no longer be set.
    Existing(Vec<String>),
    Report {
        heartbeat_seconds: u32,
        report: Box<SiteHealth>,
    },
    /// The response is a [`SiteOffer`](tidegate_input::command::link::SiteOffer).
    Poll(Poll),
    /// By the id of the command at the centre.
    Results(Vec<(u64, SiteResult)>),
}

/// Why the centre has refused devices, by their addresses.
pub(super) type Refusals = BTreeMap<String, String>;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Poll {
    /// Random for each start of the output. It lets the centre notice two gateways with one key.
    #[serde(default)]
    pub(super) instance: u32,
    /// Random. It changes when the site forgets which commands it has had.
    pub(super) session: u64,
    /// The commands that the site has got, and whose end the centre has not confirmed.
    pub(super) open: Vec<u64>,
    pub(super) heartbeat_seconds: u32,
    /// Whether the centre holds the request for one heartbeat if it has no news.
    pub(super) wait: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DataItem {
    pub(super) id: u64,
    /// The address at the site.
    pub(super) device: String,
    /// `measurements`, `events`, `alarms` or `states`.
    pub(super) api: String,
    /// How long it has been in the queue.
    pub(super) waited_seconds: u32,
    /// The object without its local ids, or a [`StatesBody`].
    pub(super) body: Box<RawValue>,
}

/// A state message, with the additions for current values.
#[derive(Serialize, Deserialize)]
pub(super) struct StatesBody {
    pub(super) time: String,
    pub(super) values: BTreeMap<String, DiscreteValue>,
    /// Present for current values, which trigger no rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) replay: Option<Replay>,
    /// A measurement with current numbers. It stays out of the history, which may have them already.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) numbers: Option<Box<RawValue>>,
}

/// Where the site has a current value from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Replay {
    Reported,
    /// A retained state of unknown age, which has no history at the site either.
    Retained,
}

/// What the centre needs to show and set a device.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct DeviceProfile {
    pub(super) address: String,
    pub(super) name: Option<String>,
    pub(super) model: Option<String>,
    pub(super) manufacturer: Option<String>,
    pub(super) descriptions: BTreeMap<String, ValueDescription>,
    /// `None` without `setValues`.
    pub(super) settable: Option<Vec<SiteSettable>>,
}
