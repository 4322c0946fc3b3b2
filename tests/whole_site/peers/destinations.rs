//! The services to which outputs and the bridge send, each behind a network that can fail.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use crate::harness::{Gateway, MockBroker, MockEndpoint, ReceivedPush};
use crate::operation::link::network::Network;
use crate::whole_site::ledger::{Inbox, Reading};

const COLLECT_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Destinations {
    pub(crate) link: Network,
    pub(crate) office: Network,
    pub(crate) influx: Network,
    pub(crate) broker: Network,
    /// Both webhooks and the phone.
    pub(crate) hooks: Network,
    pub(crate) received: Arc<ReceivedMessages>,
    _collector: AbortOnDropHandle<()>,
}

pub(crate) struct ReceivedMessages {
    web: Inbox,
    batteries: Inbox,
    broker: Inbox,
    /// By series and time, because a point replaces an earlier one in InfluxDB.
    pub(crate) windows: Mutex<BTreeMap<String, Window>>,
    /// The phone's last message about the battery.
    pub(crate) battery_alert: Mutex<String>,
    /// The phone's other messages.
    pub(crate) alerts: Mutex<Vec<String>>,
}

/// One device's readings in one window of the output to InfluxDB.
pub(crate) struct Window {
    pub(crate) device: String,
    pub(crate) serials: RangeInclusive<u64>,
    pub(crate) count: u64,
}

impl Destinations {
    pub(crate) async fn start(centre: &Gateway) -> Self {
        let endpoint = MockEndpoint::start().await;
        let broker = MockBroker::start().await;
        let received = Arc::new(ReceivedMessages {
            web: Inbox::new("the output `web`", |_| true),
            batteries: Inbox::new("the output `hook`", Reading::has_low_battery),
            broker: Inbox::new("the output `broker`", |_| true),
            windows: Mutex::default(),
            battery_alert: Mutex::default(),
            alerts: Mutex::default(),
        });
        Self {
            link: Network::start(centre.listener_addr("https")).await,
            office: Network::start(centre.listener_addr("mqtts")).await,
            influx: Network::start(endpoint.addr).await,
            broker: Network::start(broker.addr).await,
            hooks: Network::start(endpoint.addr).await,
            _collector: AbortOnDropHandle::new(tokio::spawn(collect(endpoint, broker, received.clone()))),
            received,
        }
    }

    pub(crate) fn addresses(&self) -> [SocketAddr; 5] {
        [&self.link, &self.office, &self.influx, &self.broker, &self.hooks].map(|network| network.addr)
    }

    pub(crate) fn inboxes(&self) -> [&Inbox; 3] {
        [&self.received.web, &self.received.batteries, &self.received.broker]
    }
}

/// Empties the mocks, which would otherwise keep every message of a long run.
async fn collect(mut endpoint: MockEndpoint, mut broker: MockBroker, received: Arc<ReceivedMessages>) {
    loop {
        for request in endpoint.drain() {
            received.add_request(&request);
        }
        for publication in broker.drain() {
            received.broker.receive(&publication.message);
        }
        tokio::time::sleep(COLLECT_INTERVAL).await;
    }
}

impl ReceivedMessages {
    fn add_request(&self, request: &ReceivedPush) {
        match request.path.split(['/', '?']).nth(1).unwrap() {
            "readings" => self.web.receive(&request.json()),
            "batteries" => self.batteries.receive(&request.json()),
            "write" => self.windows.lock().extend(request.text().lines().filter_map(parse_window)),
            "phone" if request.text().contains("Battery at") => *self.battery_alert.lock() = request.text(),
            "phone" => self.alerts.lock().push(request.text()),
            _ => panic!("no recipe sends to {}", request.path),
        }
    }
}

/// Returns `None` for a point without serial numbers.
fn parse_window(line: &str) -> Option<(String, Window)> {
    let (rest, time) = line.rsplit_once(' ')?;
    let (series, fields) = rest.rsplit_once(' ')?;
    let field = |prefix: &str| {
        let text = fields.split(',').find_map(|field| field.strip_prefix(prefix))?;
        Some(text.trim_end_matches('i').parse::<f64>().unwrap() as u64)
    };
    let (_, tags) = series.split_once(",device=")?;
    let (end, _) = tags.match_indices(',').find(|(index, _)| !tags[..*index].ends_with('\\'))?;
    let window = Window {
        device: tags[..end].replace('\\', ""),
        serials: field("serial_min=")?..=field("serial_max=")?,
        count: field("serial_count=")?,
    };
    Some((format!("{series} {time}"), window))
}
