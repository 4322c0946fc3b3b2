//! The requests of the link. Gateways of different versions exchange them, so fields may only be added.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use hyper::HeaderMap;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tidegate_base::reading::DiscreteValue;
use tidegate_core::devices::descriptions::ValueDescription;
use tidegate_input::command::link::{SiteOffer, SiteResult, SiteSettable};

use crate::report::SiteHealth;

/// Where sites send their requests.
pub(crate) const PATH: &str = "/tidegate/v1/link";
pub(super) const STAMP_HEADER: &str = "tidegate-link";
/// The default `consumer.window`, and the largest `batch.maxMessages`.
pub(super) const MAX_ITEMS: usize = 1000;
/// A site splits its requests at this size, because all sites catch up at once after an outage of the centre.
pub(super) const SPLIT_BYTES: usize = 128 << 10;

/// The open alarms that one comparison can list.
pub(super) const MAX_OPEN_ALARMS: usize = 10_000;
/// The version of the link in Tidegate 0.5.0. A site refuses a centre with a lower one.
pub(super) const MIN_LINK_VERSION: u32 = 2;
/// The version that has added [`LinkRequest::Inventory`].
pub(super) const INVENTORY_VERSION: u32 = 3;
pub(super) const LINK_VERSION: u32 = INVENTORY_VERSION;

/// The body of a 412 response. A site gets it on first contact, and after each restart of the centre.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Greeting {
    /// The centre's version of the link.
    pub(super) version: u32,
}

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
        #[serde(default, skip_serializing_if = "Option::is_none")]
        checkpoint: Option<Checkpoint>,
        /// By the site's clock. It tells the readings of a site with a fast clock from forecasts. Older sites leave it out.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        now_ms: Option<i64>,
    },
    /// New and changed devices. The response is a [`Refusals`].
    Devices(Vec<DeviceProfile>),
    /// The addresses of all devices. The others are offline, and can no longer be set. Ignored while the key is shared.
    Existing(Vec<String>),
    /// Like `Existing`, with the addresses that the site has removed on purpose. It has lost any further devices.
    Inventory { existing: Vec<String>, removed: BTreeSet<String> },
    /// If the site accepts revisions, the response is an optional [`RevisionOffer`](crate::rollouts::RevisionOffer).
    Report { heartbeat_seconds: u32, report: Box<SiteHealth> },
    /// The response is a [`PollResponse`].
    Poll(Poll),
    /// By the id of the command at the centre.
    Results(Vec<(u64, SiteResult)>),
    /// Begins a comparison. The response is a [`Resumption`].
    Resume { instance: u32, output: u64 },
    /// Current values, as items with a [`StatesBody`]. They are newer than the messages up to the id `queued`.
    Values { queued: u64, items: Vec<DataItem> },
    /// The response has the key of each alarm that a central user has acknowledged, and whether it was cleared.
    Alarms(AlarmComparison),
    /// The response is a part of a file of the revision that the site is offered.
    Fetch { digest: String, part: u32 },
}

/// Where a site's data has got to. The centre stores it with the data, and a restore takes it back with the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    /// The highest id of a message.
    pub(super) message: u64,
    /// The highest id of a measurement or an event at the site, or 0.
    pub(super) record: u64,
    /// By the site's clock, where a replay must begin if the centre loses all later messages.
    pub(super) time: i64,
}

/// What the centre has of an output's data.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Resumption {
    pub(super) checkpoint: Option<Checkpoint>,
    /// Whether the centre has never got any data of the site.
    pub(super) is_empty: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AlarmComparison {
    /// The comparison is newer than the messages up to this id.
    pub(super) queued: u64,
    /// The keys of all open alarms. Only the last request of a comparison has them.
    pub(super) open: Option<Vec<u32>>,
    /// The open alarms that the centre may not have as they are, and replayed ones that have ended.
    pub(super) items: Vec<DataItem>,
    pub(super) accepts_commands: bool,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct PollResponse {
    #[serde(flatten)]
    pub(super) offer: SiteOffer,
    /// Present if it differs from the poll's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) updates: Option<u32>,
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
    /// The centre's count of acknowledged alarms and roll-outs, as the site last got it. When that changes, the site
    /// compares its alarms and sends its report. Absent in the first version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) updates: Option<u32>,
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
    /// Whether it comes from the site's history.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_replayed: bool,
    /// Whether the device is a series of InfluxDB's API.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_series: bool,
    /// For an alarm: the same from its beginning to its end, and never 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<u32>,
}

/// A state message, with the additions for current values.
#[derive(Serialize, Deserialize)]
pub(super) struct StatesBody {
    pub(super) time: String,
    pub(super) values: BTreeMap<String, DiscreteValue>,
    /// Present for current values, which trigger no rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) replay: Option<CurrentValueSource>,
    /// A measurement with current numbers. It stays out of the history, which may have them already.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) numbers: Option<Box<RawValue>>,
}

/// Where the site has a current value from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum CurrentValueSource {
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
    /// Whether it is a series of InfluxDB's API.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) series: bool,
    /// Whether its hardware has moved to another device.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) retired: bool,
    /// The times from which its readings come from other hardware.
    #[serde(default, rename = "hardwareChanges", skip_serializing_if = "Vec::is_empty")]
    pub(super) hardware_changes: Vec<i64>,
}
