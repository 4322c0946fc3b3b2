//! An in-process client for the REST API, so that an MQTT publication has the same effect as the equivalent HTTP
//! request.
//!
//! A failed publication is acknowledged only if its error is on an allowlist: client errors and a full topic. Any other
//! error closes the connection, so a new kind of store error cannot lose data. Requests carry a `MissedTopics` list, in
//! which the backlog records the full topics that it skips instead of failing.

use std::future::pending;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use hyper::header::{ACCEPT, CONTENT_TYPE};
use hyper::http::request::Builder;
use hyper::{Method, Request, StatusCode};
use serde_json::Value;
use tidegate_base::json::{InvalidInput, JsonLimits, parse_pruned};
use tidegate_base::message::Tenant;
use tidegate_base::telemetry::{RefusalReason, RefusedPublication};
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_core::processing_mode::{ProcessingMode, ProcessingOptions};
use tidegate_engine::audit::Actor;
use tidegate_engine::backlog::{MissedTopics, QuotaExceeded};
use tidegate_engine::metrics::REQUESTS_REFUSED;
use tidegate_engine::writer::WriteError;
use tidegate_server::access::SessionLogin;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::problem::ProblemKind;
use tidegate_server::http::request::json_limits;
use tidegate_server::mqtt::codec::{Reason, ReasonCode};
use tidegate_server::mqtt::session::login_revoked;
use tokio_util::sync::CancellationToken;
use tower_service::Service as _;

use super::object_batch::ObjectBatch;

pub(super) const MAX_PAGE_SIZE: usize = 2_000;
/// A stored object is read without the fragments that would take its tree beyond this size, which is about 8 MB.
pub(super) const MAX_OBJECT_NODES: usize = 100_000;
/// The largest response is a page of operations.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// The error identifier for a topic that devices cannot publish to.
pub(super) const UNKNOWN_TOPIC: &str = "mqtt/Not Found";

/// Calls the REST API on behalf of one user.
#[derive(Clone)]
pub(super) struct RestClient {
    address: IpAddr,
    app: Arc<App>,
    router: Router,
    pub(super) login: SessionLogin,
    /// The user's tenant, which stays known after the user is removed.
    pub(super) tenant: Option<Tenant>,
    base_url: String,
    abort_signal: Arc<AbortSignal>,
    /// The full topics that missed messages since the last call of [`RestClient::take_full_topic_failure`].
    missed_topics: MissedTopics,
}

/// Signals that the connection must close, because a publication cannot be processed now and the client has to resend
/// it.
#[derive(Default)]
struct AbortSignal {
    reason: OnceLock<Reason>,
    cancelled: CancellationToken,
}

/// The sample of a refused publication that the status report shows.
#[derive(Clone, Copy)]
pub(super) struct RefusalExample<'a> {
    pub(super) client: &'a str,
    pub(super) topic: &'a str,
    pub(super) payload: &'a [u8],
}

/// An error response from the API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RequestFailure {
    pub(super) status: StatusCode,
    /// The error identifier, such as `inventory/Not Found`.
    pub(super) identifier: String,
    pub(super) message: String,
}

impl RequestFailure {
    /// The error for a response that the API should never return.
    pub(super) fn unexpected() -> Self {
        let message = "The request failed.".to_owned();
        Self { status: StatusCode::INTERNAL_SERVER_ERROR, identifier: "general/internalError".to_owned(), message }
    }

    /// The client's input is invalid.
    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::from_kind(ProblemKind::Invalid, message)
    }

    pub(super) fn from_kind(kind: ProblemKind, message: impl Into<String>) -> Self {
        Self { status: kind.status(), identifier: kind.identifier().to_owned(), message: message.into() }
    }

    /// The explanation for the client, which is never empty.
    pub(super) fn text(&self) -> String {
        let text = [&self.message, &self.identifier].into_iter().find(|text| !text.is_empty());
        text.cloned().unwrap_or_else(|| self.status.to_string())
    }

    /// Returns the reason for a negative acknowledgement, or `None` if the data was stored despite this failure.
    pub(super) fn ack_reason(&self) -> Option<Reason> {
        let code = match self.refusal_reason(RefusalReason::InvalidJson) {
            Some(RefusalReason::TopicFull) => return None,
            Some(RefusalReason::Forbidden) => ReasonCode::NotAuthorized,
            Some(RefusalReason::UnknownTopic) => ReasonCode::TopicNameInvalid,
            Some(RefusalReason::TooLarge) => ReasonCode::QuotaExceeded,
            _ if matches!(self.status.as_u16(), 400 | 415 | 422) => ReasonCode::PayloadFormatInvalid,
            _ => ReasonCode::ImplementationSpecificError,
        };
        Some(Reason::new(code, self.text()))
    }

    /// Returns the reason to record if the publication can be acknowledged despite this failure. `invalid_reason` is
    /// the reason for bad input.
    ///
    /// This is an allowlist. Anything else may be the gateway's fault, so it returns `None` and must not be
    /// acknowledged.
    fn refusal_reason(&self, invalid_reason: RefusalReason) -> Option<RefusalReason> {
        match self.status.as_u16() {
            403 => Some(RefusalReason::Forbidden),
            404 if self.identifier == UNKNOWN_TOPIC => Some(RefusalReason::UnknownTopic),
            413 => Some(RefusalReason::TooLarge),
            400 | 404 | 405 | 409 | 415 | 422 => Some(invalid_reason),
            // The data is stored, and all other topics have the message.
            500 if self.identifier == ProblemKind::BacklogQuota.identifier() => Some(RefusalReason::TopicFull),
            _ => None,
        }
    }
}

impl From<InvalidInput> for RequestFailure {
    fn from(invalid: InvalidInput) -> Self {
        Self::invalid(invalid.to_string())
    }
}

impl From<ApiError> for RequestFailure {
    fn from(error: ApiError) -> Self {
        let ApiError { status, identifier, message, .. } = error;
        Self { status, identifier: identifier.into_owned(), message: message.into_owned() }
    }
}

/// `mode` is the processing mode from the publication's topic.
fn processing_options(mode: &str, missed_topics: &MissedTopics) -> ProcessingOptions {
    let mode =
        ProcessingMode::from_header(Some(mode.as_bytes())).expect("invariant: topics only name valid processing modes");
    ProcessingOptions { mode, missed_topics: Some(missed_topics.clone()), defer_until: None }
}

/// Counts a request whose messages were missed by full topics, and triggers the alarms for those topics.
fn report_missed(app: &App, topics: &[(usize, QuotaExceeded)]) -> Option<RequestFailure> {
    let write_error = WriteError::Rejected(topics.first()?.1.clone());
    REQUESTS_REFUSED.of(write_error.reason()).increment(1);
    topics.iter().for_each(|(_, rejection)| app.writer.full_topics().record(rejection));
    Some(ApiError::from(write_error).into())
}

impl RestClient {
    /// `base_url` is the prefix of links in created objects.
    pub(super) fn new(app: Arc<App>, router: Router, login: SessionLogin, address: IpAddr, base_url: String) -> Self {
        let tenant = login.principal().map(|principal| principal.tenant);
        Self {
            address,
            app,
            router,
            login,
            tenant,
            base_url,
            abort_signal: Arc::default(),
            missed_topics: MissedTopics::default(),
        }
    }

    /// Sends a request. `mode` is the value of `X-Cumulocity-Processing-Mode`. An empty response is returned as `null`.
    ///
    /// Never returns if the user was removed. The connection is then closed, see [`RestClient::abort_reason`]. A full
    /// topic does not fail the request, see [`RestClient::take_full_topic_failure`].
    pub(super) async fn send(
        &self,
        mode: &str,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<Value, RequestFailure> {
        let request = Request::builder().method(method).uri(path).header(ACCEPT, "application/json");
        let response = self.send_request(mode, request, body).await?;
        Ok(parse_pruned(&String::from_utf8_lossy(&response), MAX_OBJECT_NODES))
    }

    /// Like [`RestClient::send`] for a GET, but returns the JSON text, in which numbers keep all their digits.
    pub(super) async fn get_text(&self, mode: &str, path: &str) -> Result<String, RequestFailure> {
        let response =
            self.send_request(mode, Request::get(path).header(ACCEPT, "application/json"), Vec::new()).await?;
        String::from_utf8(response.into()).map_err(|_| RequestFailure::unexpected())
    }

    /// Like [`RestClient::send`], but does not ask for a response body.
    pub(super) async fn send_ignoring_body(
        &self,
        mode: &str,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<(), RequestFailure> {
        self.send_request(mode, Request::builder().method(method).uri(path), body).await.map(drop)
    }

    /// Ingests objects atomically, as one request would.
    pub(super) async fn ingest(&self, mode: &str, batch: &ObjectBatch) -> Result<(), RequestFailure> {
        let caller = self.caller().await;
        Ok(batch.ingest(&self.app, &caller, processing_options(mode, &self.missed_topics)).await?)
    }

    /// Ingests objects independently, as separate requests would. Their order is fixed when this function returns, and
    /// the returned future resolves once they are stored. If a full topic missed an object's message, the object is
    /// still stored, but its result is that failure. `is_deferred` means that the device does not wait for the commit.
    pub(super) async fn queue_each(
        &self,
        mode: &str,
        batch: ObjectBatch,
        is_deferred: bool,
    ) -> impl Future<Output = Vec<Result<(), RequestFailure>>> + Send + use<> {
        let caller = self.caller().await;
        // Several batches are in flight at a time, so each has its own list.
        let (app, missed_topics) = (self.app.clone(), MissedTopics::default());
        let defer_until = is_deferred.then(|| app.writer.deferred_commit_at());
        let options = ProcessingOptions { defer_until, ..processing_options(mode, &missed_topics) };
        let stored = batch.queue_each(&self.app, &caller, options).await;
        async move {
            let mut outcomes: Vec<_> =
                stored.await.into_iter().map(|stored| stored.map_err(RequestFailure::from)).collect();
            for topics in missed_topics.take().chunk_by(|previous, next| previous.0 == next.0) {
                outcomes[topics[0].0] = report_missed(&app, topics).map_or(Ok(()), Err);
            }
            outcomes
        }
    }

    /// Returns the failure to report if full topics have missed messages since the last call.
    pub(super) fn take_full_topic_failure(&self) -> Option<RequestFailure> {
        report_missed(&self.app, &self.missed_topics.take())
    }

    /// The limits for parsing JSON.
    pub(super) fn parse_limits(&self) -> JsonLimits {
        json_limits(&self.app.config)
    }

    async fn caller(&self) -> Caller {
        match self.login.principal() {
            Some(principal) => Caller { principal, base_url: self.base_url.clone() },
            None => self.abort(login_revoked()).await,
        }
    }

    async fn send_request(&self, mode: &str, mut request: Builder, body: Vec<u8>) -> Result<Bytes, RequestFailure> {
        let caller = self.caller().await;
        let internal_error = |message: String| RequestFailure { message, ..RequestFailure::unexpected() };
        if !body.is_empty() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        let request = request
            .header("X-Cumulocity-Processing-Mode", mode)
            .extension(Actor::client(&caller.principal.tenant, &caller.principal.user, "mqtt", self.address))
            .extension(caller)
            .extension(self.missed_topics.clone());
        // Only the path can be invalid, and the client chose the ids in it.
        let request = request.body(Body::from(body)).map_err(|error| RequestFailure::invalid(error.to_string()))?;
        let Ok(response) = self.router.clone().call(request).await;
        let status = response.status();
        let body = to_bytes(response.into_body(), MAX_RESPONSE_BYTES)
            .await
            .map_err(|error| internal_error(error.to_string()))?;
        if status.is_success() {
            return Ok(body);
        }
        let response: Value = serde_json::from_slice(&body).unwrap_or_default();
        let text = |field: &str| response[field].as_str().unwrap_or_default().to_owned();
        Err(RequestFailure { status, identifier: text("error"), message: text("message") })
    }

    /// Records a failure as the refusal of `count` publications or rows, which can then be acknowledged.
    /// `invalid_reason` is the reason for bad input.
    ///
    /// Every failed publication passes through here before the client gets a reply. Unless the failure is known to be
    /// the client's fault or a full topic, this closes the connection and never returns.
    pub(super) async fn refuse(
        &self,
        failure: &RequestFailure,
        invalid_reason: RefusalReason,
        example: RefusalExample<'_>,
        count: usize,
    ) {
        match failure.refusal_reason(invalid_reason) {
            Some(reason) => self.count(reason, &failure.message, example, count),
            None => self.abort(failure.message.clone()).await,
        }
    }

    /// Records refused publications or rows in the metrics and the status report.
    pub(super) fn count(&self, reason: RefusalReason, explanation: &str, example: RefusalExample<'_>, count: usize) {
        let RefusalExample { client, topic, payload } = example;
        RefusedPublication { reason, tenant: self.tenant.as_ref(), client, topic, payload, explanation }
            .record(count as u64);
    }

    /// Issues a token with which the user can send HTTP requests. Returns `None` if the user was removed.
    pub(super) fn issue_token(&self) -> Option<String> {
        let app = &self.app;
        let host = self.base_url.split_once("://").and_then(|(_, rest)| rest.split('/').next());
        app.login_tokens.issue(&self.login, host.unwrap_or_default(), app.clock.now_ms())
    }

    /// Ends the connection without any further acknowledgement. Never returns, so later publications cannot overtake
    /// this one.
    async fn abort<T>(&self, reason: impl Into<Reason>) -> T {
        let _ = self.abort_signal.reason.set(reason.into());
        self.abort_signal.cancelled.cancel();
        pending().await
    }

    /// Waits until a request aborts the connection.
    pub(super) async fn aborted(&self) {
        self.abort_signal.cancelled.cancelled().await;
    }

    /// Returns the reason if the connection must be closed.
    pub(super) fn abort_reason(&self) -> Option<Reason> {
        let reason = self.abort_signal.reason.get().cloned();
        reason.or_else(|| self.login.principal().is_none().then(login_revoked))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_failures_are_never_acknowledged() {
        let reason = |failure: RequestFailure| failure.refusal_reason(RefusalReason::InvalidRow);
        for write_error in [
            WriteError::StoreFull,
            WriteError::Unwritable,
            WriteError::Locked,
            WriteError::Failed,
            WriteError::Stopping,
        ] {
            assert_eq!(reason(ApiError::from(write_error).into()), None);
        }
        for status in [401, 408, 429].into_iter().chain(500..600).flat_map(StatusCode::from_u16) {
            assert_eq!(reason(RequestFailure { status, ..RequestFailure::unexpected() }), None, "{status}");
        }
        assert_eq!(reason(RequestFailure::invalid("no")), Some(RefusalReason::InvalidRow));
    }
}
