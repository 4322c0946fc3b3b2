//! An HTTP request builder, and a response with assertion helpers.

use std::future::IntoFuture;
use std::pin::Pin;

use hyper::Method;
use hyper::header::HeaderMap;
use serde_json::Value;

use super::gateway::PASSWORD;
use super::http_client::{Body, HttpClient, HttpError, basic_auth};
use super::shared_gateway::own_admin;
use super::with_timeout;

/// An HTTP request that `.await` sends. It uses the administrator's credentials by default.
pub(crate) struct TestRequest {
    http: HttpClient,
    method: Method,
    url: String,
    headers: Vec<(String, String)>,
    body: Body,
    name: String,
    credentials: Option<(String, String)>,
}

impl TestRequest {
    pub(super) fn new(http: &HttpClient, method: &str, url: &str, path: &str) -> Self {
        Self {
            http: http.clone(),
            method: Method::from_bytes(method.as_bytes()).unwrap(),
            url: url.to_owned(),
            headers: Vec::new(),
            body: Body::from(""),
            name: format!("{method} {path}"),
            credentials: Some((own_admin().to_owned(), PASSWORD.to_owned())),
        }
    }

    pub(crate) fn json(self, body: &Value) -> Self {
        self.body("application/json", body.to_string())
    }

    pub(crate) fn body(mut self, media_type: &str, body: impl Into<Body>) -> Self {
        self.body = body.into();
        self.header("Content-Type", media_type)
    }

    pub(crate) fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    pub(crate) fn user(mut self, user: &str, password: &str) -> Self {
        self.credentials = Some((user.to_owned(), password.to_owned()));
        self
    }

    pub(crate) fn anonymous(mut self) -> Self {
        self.credentials = None;
        self
    }

    /// Authenticates with a bearer token instead of a password.
    pub(crate) fn bearer(self, token: &str) -> Self {
        self.anonymous().header("Authorization", &format!("Bearer {token}"))
    }

    /// Sends the request, and returns transport errors instead of panicking.
    pub(crate) async fn send(self) -> Result<TestResponse, HttpError> {
        let authorization = self.credentials.map(|(user, password)| basic_auth(&user, &password));
        let headers = self.headers.iter().map(|(name, value)| (&**name, &**value));
        let headers: Vec<_> = headers.chain(authorization.iter().map(|(name, value)| (*name, &**value))).collect();
        let received = self.http.send(self.method, &self.url, &headers, self.body).await?;
        let (status, headers) = (received.status.as_u16(), received.headers);
        Ok(TestResponse { request_name: self.name, status, headers, body: received.body })
    }
}

impl IntoFuture for TestRequest {
    type Output = TestResponse;
    type IntoFuture = Pin<Box<dyn Future<Output = TestResponse> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        let name = self.name.clone();
        Box::pin(async move {
            with_timeout(&name, self.send()).await.unwrap_or_else(|error| panic!("{name}: no response: {error:?}"))
        })
    }
}

#[derive(Debug)]
pub(crate) struct TestResponse {
    request_name: String,
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Vec<u8>,
}

impl TestResponse {
    #[track_caller]
    pub(crate) fn expect(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{}: {}", self.request_name, self.text());
        self
    }

    /// Asserts that the response is an error object with `status`, whose message contains `reason`. Returns the
    /// message.
    #[track_caller]
    pub(crate) fn expect_error(self, status: u16, reason: &str) -> String {
        assert!(!reason.is_empty(), "{}: an empty reason would match any error", self.request_name);
        let response = self.expect(status);
        let message = response.assert_error_format();
        assert!(message.contains(reason), "{}: {reason:?} is not in {message:?}", response.request_name);
        message
    }

    /// Asserts that the body is a JSON error object with all its fields. Returns the message. To test why a request
    /// fails, use [`Self::expect_error`].
    #[track_caller]
    pub(crate) fn assert_error_format(&self) -> String {
        let content_type = self.header("content-type").unwrap_or_default();
        assert!(
            content_type.contains("application") && content_type.contains("json"),
            "{}: {content_type}",
            self.request_name
        );
        let body = self.json();
        // NGSI-LD and both versions of InfluxDB have their own error formats. The message is listed first.
        let is_influx = self.header("x-influxdb-version").is_some();
        let fields: &[&str] = match is_influx {
            true if body.get("code").is_some() => &["message", "code"],
            true => &["error"],
            false if body.get("title").is_some() => &["detail", "type", "title"],
            false => &["message", "error", "info"],
        };
        for field in fields {
            assert!(
                body[field].as_str().is_some_and(|text| !text.is_empty()),
                "{}: no {field} in {body}",
                self.request_name
            );
        }
        body[fields[0]].as_str().unwrap().to_owned()
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{}: {error} in {:?}", self.request_name, self.text()))
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }
}
