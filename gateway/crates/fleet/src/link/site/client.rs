//! Sends requests to the centre, and follows its monotonic clock.

use std::time::Duration;

use bytes::Bytes;
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE};
use hyper::{Request, Response, StatusCode};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tidegate_client::failure::{ClientFailure, ClientFailureKind};
use tidegate_client::http::{EndpointClient, LongPoll, SplittableRequest};
use tidegate_engine::output::compress;
use tidegate_engine::writer::DEFERRED_INTERVAL;
use tidegate_server::http::json_response::to_json;
use tokio::time::Instant;

use crate::link::wire::{Greeting, LinkRequest, MIN_LINK_VERSION, PATH, STAMP_HEADER, Stamp};

/// A smaller body would not get shorter.
const MIN_GZIP_BYTES: usize = 256;
/// Two clocks drift apart by much less than one part in this many.
const DRIFT_DIVISOR: u64 = 1000;
/// How often in a row the centre may ignore a request.
pub(super) const MAX_ATTEMPTS: usize = 3;
const NOT_A_CENTRE: &str = "the endpoint is not a central Tidegate; check the URI, or upgrade the central gateway";
const OUTDATED_CENTRE: &str = "the central gateway is older than 0.5.0; upgrade it";

pub(super) struct LinkClient {
    client: EndpointClient,
    url: String,
    /// The stamp of a response, and when it arrived.
    reference: Mutex<Option<(Stamp, Instant)>>,
    /// From the last greeting.
    centre_version: Mutex<u32>,
}

impl LinkClient {
    pub(super) fn new(client: EndpointClient, base_url: &str) -> Self {
        Self { client, url: format!("{base_url}{PATH}"), reference: Mutex::default(), centre_version: Mutex::default() }
    }

    pub(super) fn centre_version(&self) -> u32 {
        *self.centre_version.lock()
    }

    pub(super) fn epoch(&self) -> Option<u64> {
        self.stamp().map(|stamp| stamp.epoch)
    }

    /// The earliest time that the centre's clock can show now.
    fn stamp(&self) -> Option<Stamp> {
        let (stamp, arrived) = (*self.reference.lock())?;
        let elapsed_ms = u64::try_from(arrived.elapsed().as_millis()).ok()?;
        Some(Stamp { ms: stamp.ms.saturating_add(elapsed_ms - elapsed_ms / DRIFT_DIVISOR), ..stamp })
    }

    /// A response that was held up must not make later requests look delayed.
    fn record_stamp(&self, stamp: Stamp) {
        if self.stamp().is_none_or(|known| known.epoch != stamp.epoch || known.ms <= stamp.ms) {
            *self.reference.lock() = Some((stamp, Instant::now()));
        }
    }

    /// Only logs in, and learns the centre's epoch.
    pub(super) async fn ping(&self) -> Result<(), ClientFailure> {
        self.send(&LinkRequest::Results(Vec::new())).await.map(drop)
    }

    /// Sends a request whose content does not age, and returns the body of the response.
    pub(super) async fn send(&self, request: &LinkRequest) -> Result<Bytes, ClientFailure> {
        for _ in 0..MAX_ATTEMPTS {
            if let Some(body) = self.try_send(request).await? {
                return Ok(body);
            }
        }
        Err(unstable_epoch())
    }

    /// Returns `None` if the centre has ignored the request because of its stamp. The next one has a better stamp.
    pub(super) async fn try_send(&self, request: &LinkRequest) -> Result<Option<Bytes>, ClientFailure> {
        let mut builder = Request::post(&self.url).header(CONTENT_TYPE, "application/json");
        if let Some(stamp) = self.stamp() {
            builder = builder.header(STAMP_HEADER, stamp.to_string());
        }
        builder = match request {
            LinkRequest::Poll(poll) if poll.wait => {
                builder.extension(LongPoll(Duration::from_secs(poll.heartbeat_seconds.into())))
            }
            LinkRequest::Data { items, .. } if items.len() > 1 => builder.extension(SplittableRequest),
            _ => builder,
        };
        if matches!(request, LinkRequest::Data { can_wait: true, .. }) {
            builder = builder.extension(LongPoll(DEFERRED_INTERVAL));
        }
        let mut body = Bytes::from(to_json(request));
        if body.len() >= MIN_GZIP_BYTES {
            body = compress(body).await;
            builder = builder.header(CONTENT_ENCODING, "gzip");
        }
        let request = builder.body(body).map_err(|_| not_a_centre())?;
        let response = self.client.request(request).await.map_err(with_certificate_remedy)?;
        let is_ignored = response.status() == StatusCode::PRECONDITION_FAILED;
        if !response.status().is_success() && !is_ignored {
            return Err(self.failure(response));
        }
        // The login page of a mobile network also answers 200.
        let stamp = Stamp::from_headers(response.headers()).ok_or_else(not_a_centre)?;
        if is_ignored {
            let greeting: Greeting = serde_json::from_slice(response.body()).unwrap_or_default();
            if greeting.version < MIN_LINK_VERSION {
                return Err(ClientFailure::new(ClientFailureKind::Refused, OUTDATED_CENTRE));
            }
            *self.centre_version.lock() = greeting.version;
        }
        self.record_stamp(stamp);
        Ok((!is_ignored).then(|| response.into_body()))
    }

    fn failure(&self, mut response: Response<Bytes>) -> ClientFailure {
        let error: serde_json::Value = serde_json::from_slice(response.body()).unwrap_or_default();
        if let Some(message) = error["message"].as_str() {
            *response.body_mut() = message.trim_end_matches('.').to_owned().into();
        }
        match response.status() {
            StatusCode::NOT_FOUND => not_a_centre(),
            StatusCode::PAYLOAD_TOO_LARGE | StatusCode::UNPROCESSABLE_ENTITY => self.client.failure(&response),
            _ => self.client.failure(&response).with_message_specific(false),
        }
    }
}

pub(super) fn parse_response<T: DeserializeOwned>(body: &[u8]) -> Result<T, ClientFailure> {
    serde_json::from_slice(body).map_err(|_| not_a_centre())
}

fn with_certificate_remedy(mut failure: ClientFailure) -> ClientFailure {
    if failure.is_certificate_invalid {
        failure.reason += ". If the central gateway has lost its CA or has a new address, restore its complete backup, \
                           or correct the variables central and central_ca of this site";
    }
    failure
}

fn not_a_centre() -> ClientFailure {
    ClientFailure::new(ClientFailureKind::Refused, NOT_A_CENTRE)
}

pub(super) fn unstable_epoch() -> ClientFailure {
    let reason = "the central gateway keeps starting over; the URI must lead to one gateway, and a proxy must pass the \
                  header Tidegate-Link";
    ClientFailure::new(ClientFailureKind::Unavailable, reason)
}

/// For a cause at the site, such as its own store.
pub(super) fn local_failure(error: impl std::fmt::Display) -> ClientFailure {
    ClientFailure::new(ClientFailureKind::Unavailable, format!("cannot prepare the request: {error}"))
}
