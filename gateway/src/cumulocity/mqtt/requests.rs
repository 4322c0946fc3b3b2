//! Requests to the REST API without a socket: what a device sends over MQTT becomes what the same request over HTTP would have made.

use std::borrow::Cow;
use std::future::pending;
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::body::{Body, to_bytes};
use hyper::header::{ACCEPT, CONTENT_TYPE};
use hyper::http::request::Builder;
use hyper::{Method, Request, StatusCode};
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use tower_service::Service as _;

use super::new_objects::NewObjects;
use crate::access::LastingLogin;
use crate::base::json::{Invalid, Limits};
use crate::cumulocity::App;
use crate::cumulocity::error::ApiError;
use crate::cumulocity::processing_mode::ProcessingMode;
use crate::http::caller::Caller;
use crate::http::request::json_limits;

/// Longest payload that a device can publish, as on the platform.
pub(super) const PAYLOAD_BYTES: usize = 16_184;
/// The longest page of a list.
pub(super) const PAGE: usize = 2_000;
/// Longest answer that is read: a page of operations.
const ANSWER_BYTES: usize = 64 << 20;

/// Why nothing is done for a user any more.
pub(super) const REVOKED: &str = "the user was removed, or has another password";

/// The REST API, as a user sees it.
#[derive(Clone)]
pub(super) struct Requests {
    app: Arc<App>,
    api: Router,
    /// Who asks.
    pub(super) login: LastingLogin,
    base_url: String,
    given_up: Arc<GivenUp>,
}

/// Why the connection has to end: what was published cannot be carried out now, and the client has to send it again.
#[derive(Default)]
struct GivenUp {
    reason: OnceLock<Cow<'static, str>>,
    told: CancellationToken,
}

/// What the API answers instead of doing what it was asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) status: StatusCode,
    /// As in `inventory/Not Found`.
    pub(super) error: String,
    pub(super) message: String,
}

impl Failure {
    /// The API has answered what it never should.
    pub(super) fn unexpected() -> Self {
        let message = "The request failed.".to_owned();
        Self { status: StatusCode::INTERNAL_SERVER_ERROR, error: "general/internalError".to_owned(), message }
    }
}

impl From<Invalid> for Failure {
    fn from(invalid: Invalid) -> Self {
        let message = invalid.to_string();
        Self { status: StatusCode::UNPROCESSABLE_ENTITY, error: "undefined/validationError".to_owned(), message }
    }
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        let ApiError { status, error, message, .. } = error;
        Self { status, error: error.into_owned(), message: message.into_owned() }
    }
}

/// The mode that the topic of a publication names.
fn known_mode(name: &str) -> ProcessingMode {
    ProcessingMode::of(Some(name.as_bytes())).expect("invariant: topics name modes that there are")
}

impl Requests {
    /// `base_url` begins the links in what is made.
    pub(super) fn new(app: Arc<App>, api: Router, login: LastingLogin, base_url: String) -> Self {
        Self { app, api, login, base_url, given_up: Arc::default() }
    }

    /// Carries out a request. `mode` is the value of `X-Cumulocity-Processing-Mode`. An empty answer is `null`.
    ///
    /// There is never an answer for a user who was removed, nor for what cannot be stored now. The connection ends then, so that what
    /// was published is not acknowledged; see [`Requests::given_up`].
    pub(super) async fn send(&self, mode: &str, method: Method, path: &str, body: Vec<u8>) -> Result<Value, Failure> {
        self.exchange(mode, Request::builder().method(method).uri(path).header(ACCEPT, "application/json"), body).await
    }

    /// As [`Requests::send`], for changes whose answer nobody reads.
    pub(super) async fn change(&self, mode: &str, method: Method, path: &str, body: Vec<u8>) -> Result<(), Failure> {
        self.exchange(mode, Request::builder().method(method).uri(path), body).await.map(drop)
    }

    /// Makes objects, all or none, as a request would.
    pub(super) async fn make(&self, mode: &str, new: &NewObjects) -> Result<(), Failure> {
        let caller = self.caller().await;
        self.outcome(new.make(&self.app, &caller, known_mode(mode)).await).await
    }

    /// Makes objects, each by itself, as so many requests would. They have their places in the order when this returns; what it returns
    /// ends once they are stored.
    pub(super) async fn queue_each(
        &self,
        mode: &str,
        new: NewObjects,
    ) -> impl Future<Output = Vec<Result<(), Failure>>> + Send + use<> {
        let caller = self.caller().await;
        let (stored, requests) = (new.queue_each(&self.app, &caller, known_mode(mode)).await, self.clone());
        async move {
            let stored = stored.await;
            let mut outcomes = Vec::with_capacity(stored.len());
            for stored in stored {
                outcomes.push(requests.outcome(stored).await);
            }
            outcomes
        }
    }

    /// The limits of what is read.
    pub(super) fn limits(&self) -> Limits {
        json_limits(&self.app.config)
    }

    async fn outcome(&self, made: Result<(), ApiError>) -> Result<(), Failure> {
        match made {
            Ok(()) => Ok(()),
            Err(error) => self.refused(error.into()).await,
        }
    }

    async fn caller(&self) -> Caller {
        match self.login.principal() {
            Some(principal) => Caller { principal, base_url: self.base_url.clone() },
            None => self.give_up(REVOKED).await,
        }
    }

    async fn exchange(&self, mode: &str, mut request: Builder, body: Vec<u8>) -> Result<Value, Failure> {
        let caller = self.caller().await;
        let changes = request.method_ref() != Some(&Method::GET);
        let failed = |message: String| Failure { message, ..Failure::unexpected() };
        if !body.is_empty() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        let request = request.header("X-Cumulocity-Processing-Mode", mode).extension(caller);
        let request = request.body(Body::from(body)).map_err(|error| failed(error.to_string()))?;
        let Ok(answer) = self.api.clone().call(request).await;
        let status = answer.status();
        let body = to_bytes(answer.into_body(), ANSWER_BYTES).await.map_err(|error| failed(error.to_string()))?;
        let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
        if status.is_success() {
            return Ok(answer);
        }
        let text = |member: &str| answer[member].as_str().unwrap_or_default().to_owned();
        let failure = Failure { status, error: text("error"), message: text("message") };
        if changes { self.refused(failure).await } else { Err(failure) }
    }

    /// The answer to a change that was refused.
    async fn refused<T>(&self, failure: Failure) -> Result<T, Failure> {
        if matches!(failure.status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::INSUFFICIENT_STORAGE) {
            return self.give_up(failure.message).await;
        }
        Err(failure)
    }

    /// A token with which the user can send requests over HTTP; `None` if it was removed.
    pub(super) fn token(&self) -> Option<String> {
        let app = &self.app;
        let host = self.base_url.split_once("://").and_then(|(_, rest)| rest.split('/').next());
        app.login_tokens.issue(&self.login, host.unwrap_or_default(), app.clock.now_ms())
    }

    async fn give_up<T>(&self, reason: impl Into<Cow<'static, str>>) -> T {
        let _ = self.given_up.reason.set(reason.into());
        self.given_up.told.cancel();
        pending().await
    }

    /// Waits until a request was given up.
    pub(super) async fn until_given_up(&self) {
        self.given_up.told.cancelled().await;
    }

    /// Why the connection has to end, if it has to.
    pub(super) fn given_up(&self) -> Option<Cow<'static, str>> {
        let reason = self.given_up.reason.get().cloned();
        reason.or_else(|| self.login.principal().is_none().then_some(REVOKED.into()))
    }
}
