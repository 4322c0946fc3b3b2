//! The HTTP and WebSocket client that commands use to talk to a running gateway, with or without TLS.
//!
//! Requests and responses are JSON, and an [`Error`] says whether a retry may succeed. Each request opens its own
//! connection, because a pooled one would fail after a gateway restart. Callers that send many requests keep an
//! [`HttpConnection`] and reopen it on failure.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, HeaderValue, SEC_WEBSOCKET_PROTOCOL};
use hyper::{Method, Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use thiserror::Error;
use tidegate_base::net::connection_errors::{Misconfiguration, is_caused_by, root_cause};
use tidegate_base::net::outgoing_connections::{AddressPolicy, OutgoingStream, RemoteHost};
use tidegate_base::tls;
use tidegate_base::tls::fingerprint::Fingerprint;
use tidegate_core::paging::MAX_PAGE_SIZE;
use tidegate_server::access::DEFAULT_TENANT;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OnceCell;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

use self::retry::ConnectError;
use super::terminal::escape_line;

pub(crate) mod consumer;
pub(crate) mod lines;
pub(crate) mod mqtt;
pub(crate) mod retry;
mod server_check;

/// Time allowed for one request, from connecting to the last byte of the response.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Time allowed until the first byte of a large response, which a small machine can take long to collect.
const LARGE_READ_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum size of a response. A larger one fails with [`Error::InvalidResponse`].
pub(crate) const MAX_RESPONSE_BYTES: usize = 1024 * 1024;

/// Maximum size of a WebSocket message or MQTT packet: four times the default of `limits.frame_bytes`. Receiving a
/// larger one closes the connection.
const MAX_FRAME_BYTES: usize = 4 * 1024 * 1024;

/// The `--help` heading for the connection options that all commands share.
pub(crate) const GATEWAY_HEADING: &str = "Gateway";
/// The default media type of requests and responses.
const JSON: &str = "application/json";

/// A WebSocket to the gateway.
type Socket = WebSocketStream<Box<dyn OutgoingStream>>;

/// Why a request failed.
#[derive(Debug, Error)]
pub(crate) enum Error {
    #[error("{0}")]
    InvalidUrl(&'static str),
    #[error("no user given: set TIDEGATE_USER or pass --user")]
    MissingUser,
    /// The user or the password is not valid in a header.
    #[error("the user or the password contains characters that HTTP Basic authentication does not allow")]
    InvalidCredentials,
    /// No trusted certificates could be loaded.
    #[error("{0}")]
    TrustStore(String),
    /// The gateway's certificate is not trusted, or the TLS handshake failed.
    #[error("the gateway cannot be trusted: {0}")]
    Untrusted(String),
    /// The server did not respond with the gateway's challenge.
    #[error("the server is not Tidegate, so the password was not sent ({server} answers {status})")]
    NotAGateway { server: String, status: StatusCode },
    /// The gateway responded with an error status.
    #[error("{message} ({request}: {status})")]
    Refused {
        /// Method and path of the request.
        request: String,
        status: StatusCode,
        /// The `message` field of the error object, or else the start of the body.
        message: String,
        body: Bytes,
    },
    /// The gateway did not respond.
    #[error("the gateway cannot be reached: {0}")]
    Unreachable(String),
    /// The response body is too large, incomplete or not JSON.
    #[error("cannot read the response: {reason} ({request})")]
    InvalidResponse {
        /// Method and path of the request.
        request: String,
        reason: String,
    },
}

impl Error {
    /// Whether retrying the same request may succeed.
    #[must_use]
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable(_) => true,
            Self::Refused { status, .. } => is_transient(*status),
            _ => false,
        }
    }

    /// The response status, if the gateway responded with an error.
    #[must_use]
    pub(crate) fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Refused { status, .. } => Some(*status),
            _ => None,
        }
    }

    /// Suggests a fix, for errors whose message does not include one.
    #[must_use]
    pub(crate) fn hint(&self) -> Option<&'static str> {
        match self {
            Self::Unreachable(_) => Some("Start the gateway, or set its address with TIDEGATE_URL or --url."),
            Self::NotAGateway { .. } => {
                Some("TIDEGATE_URL or --url is the gateway's address. The option for another server is --uri.")
            }
            Self::Refused { status: StatusCode::UNAUTHORIZED, .. } => {
                Some("Check TIDEGATE_USER (tenant/user) and TIDEGATE_PASSWORD.")
            }
            Self::Refused { status, body, .. } if status.is_client_error() && body.starts_with(b"<") => {
                Some("That server does not answer like a gateway. Check TIDEGATE_URL or --url.")
            }
            _ => None,
        }
    }
}

/// Whether `status` indicates a temporary condition: the gateway is starting, full or busy.
#[must_use]
pub(crate) fn is_transient(status: StatusCode) -> bool {
    status.is_server_error() || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
}

/// Options for connecting to a running gateway.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct ClientArgs {
    /// Base URL of the gateway
    #[arg(
        long,
        global = true,
        help_heading = GATEWAY_HEADING,
        env = "TIDEGATE_URL",
        default_value = "http://127.0.0.1:8080"
    )]
    pub(crate) url: String,
    /// User to log in as; the password is read from TIDEGATE_PASSWORD
    #[arg(long, global = true, help_heading = GATEWAY_HEADING, env = "TIDEGATE_USER", value_name = "TENANT/USER")]
    pub(crate) user: Option<String>,
    /// PEM file with the CA certificates to trust for https, instead of the system's
    #[arg(long, global = true, help_heading = GATEWAY_HEADING, env = "TIDEGATE_CA", value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
}

impl ClientArgs {
    /// Creates a client with the password from `TIDEGATE_PASSWORD`.
    ///
    /// # Errors
    /// Fails if that variable is not set, or if [`GatewayClient::new`] fails.
    pub(crate) fn client(&self) -> anyhow::Result<GatewayClient> {
        let password = std::env::var("TIDEGATE_PASSWORD").ok().context(
            "TIDEGATE_PASSWORD is not set; with the Debian package, run: export $(sudo cat \
             /var/lib/tidegate/admin.env)",
        )?;
        Ok(GatewayClient::new(self, &password)?)
    }

    /// The user's tenant.
    #[must_use]
    pub(crate) fn tenant(&self) -> &str {
        self.user.as_deref().and_then(|user| user.split_once('/')).map_or(DEFAULT_TENANT, |(tenant, _)| tenant)
    }
}

/// The address of a gateway and the credentials for it.
#[derive(Clone)]
pub(crate) struct GatewayClient {
    /// `host[:port]`, as written in the URL.
    authority: String,
    remote: RemoteHost,
    /// The path of the base URL, without a trailing slash.
    prefix: String,
    authorization: Option<HeaderValue>,
    /// Filled once the server has answered as a gateway. `None` if the client needs no such check.
    server_check: Option<Arc<OnceCell<()>>>,
    /// Sent with every HTTP request.
    extra_header: Option<Arc<(HeaderName, HeaderValue)>>,
    /// User and password, for MQTT.
    login: Arc<(String, String)>,
    /// The `--ca` file, for error messages.
    ca: Option<PathBuf>,
}

impl GatewayClient {
    /// Creates a client for the gateway at `args.url` (`http[s]://host[:port][/prefix]`), without connecting. The user
    /// is `tenant/user`, or just `user` for the tenant `edge`.
    ///
    /// # Errors
    /// [`Error::InvalidUrl`], [`Error::MissingUser`], [`Error::InvalidCredentials`] or [`Error::TrustStore`].
    pub(crate) fn new(args: &ClientArgs, password: &str) -> Result<Self, Error> {
        let user = args.user.as_deref().ok_or(Error::MissingUser)?;
        let credentials = STANDARD.encode(format!("{user}:{password}"));
        let mut authorization =
            HeaderValue::try_from(format!("Basic {credentials}")).map_err(|_| Error::InvalidCredentials)?;
        authorization.set_sensitive(true);
        let login = Arc::new((user.to_owned(), password.to_owned()));
        Ok(Self {
            authorization: Some(authorization),
            server_check: Some(Arc::default()),
            login,
            ..Self::anonymous(args, None)?
        })
    }

    /// Creates a client that does not log in. `ca_fingerprint` replaces `--ca` and the system's CAs.
    pub(crate) fn anonymous(args: &ClientArgs, ca_fingerprint: Option<Fingerprint>) -> Result<Self, Error> {
        let uri = parse_base_url(&args.url)?;
        let authority = uri.authority().map(ToString::to_string).unwrap_or_default();
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let (tls, default_port) = if uri.scheme_str() == Some("https") {
            let name = ServerName::try_from(host.clone())
                .map_err(|_| Error::InvalidUrl("the URL's host is not a valid server name"))?;
            let connector = match ca_fingerprint {
                Some(fingerprint) => tls::pinned_ca::connector(fingerprint),
                None => tls::connector("--ca", args.ca.as_deref())
                    .map_err(|error| Error::TrustStore(format!("{error:#}")))?,
            };
            (Some((connector, name)), 443)
        } else {
            (None, 80)
        };
        Ok(Self {
            authority,
            remote: RemoteHost { host, port: uri.port_u16().unwrap_or(default_port), tls },
            prefix: uri.path().trim_end_matches('/').to_owned(),
            authorization: None,
            server_check: None,
            extra_header: None,
            login: Arc::default(),
            ca: args.ca.clone(),
        })
    }

    /// Adds a header to every HTTP request.
    #[must_use]
    pub(crate) fn with_header(self, name: HeaderName, value: HeaderValue) -> Self {
        Self { extra_header: Some(Arc::new((name, value))), ..self }
    }

    /// Opens a WebSocket with an optional subprotocol. `path` starts with a slash and may include a query.
    async fn websocket(&self, path: &str, protocol: Option<&'static str>) -> Result<Socket, ConnectError> {
        let opening = async {
            self.check_server().await?;
            let stream = self.connect().await?;
            let mut request = self.websocket_url(path).into_client_request()?;
            if let Some(protocol) = protocol {
                request.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocol));
            }
            let limits = WebSocketConfig::default()
                .max_message_size(Some(MAX_FRAME_BYTES))
                .max_frame_size(Some(MAX_FRAME_BYTES));
            Ok(client_async_with_config(request, stream, Some(limits)).await?.0)
        };
        tokio::time::timeout(REQUEST_TIMEOUT, opening).await.unwrap_or_else(|_| Err(timeout_error().into()))
    }

    fn websocket_url(&self, path: &str) -> String {
        let scheme = if self.remote.tls.is_some() { "wss" } else { "ws" };
        format!("{scheme}://{}{}{path}", self.authority, self.prefix)
    }

    async fn connect(&self) -> Result<Box<dyn OutgoingStream>, Error> {
        self.remote.connect(&AddressPolicy::Anywhere).await.map_err(|error| {
            let cause = root_cause(&error);
            if !is_caused_by::<rustls::Error>(&error) {
                return Error::Unreachable(format!("{cause}, at {} port {}", self.remote.host, self.remote.port));
            }
            match (Misconfiguration::detect(&error), &self.ca) {
                (Some(Misconfiguration::NoTls), _) => {
                    Error::InvalidUrl("the port does not speak TLS: use an http:// URL, or the HTTPS port")
                }
                (Some(Misconfiguration::SelfSigned | Misconfiguration::UnknownIssuer), ca) => {
                    Error::Untrusted(match ca {
                        Some(file) => format!("{cause}; {} does not contain its CA certificate", file.display()),
                        None => format!(
                            "{cause}; pass the CA certificate with --ca FILE or TIDEGATE_CA; 'tidegate ca \
                             --fingerprint FINGERPRINT' fetches that of a local CA"
                        ),
                    })
                }
                _ => Error::Untrusted(cause),
            }
        })
    }

    /// Fetches `path` as text, replacing invalid UTF-8.
    pub(crate) async fn get_text(&self, path: &str) -> Result<String, Error> {
        let (_, body) = self.exchange(Method::GET, path, Bytes::new()).await?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    /// Fetches `path` as JSON.
    pub(crate) async fn get(&self, path: &str) -> Result<Value, Error> {
        self.send(Method::GET, path, Bytes::new()).await
    }

    /// Fetches `path` as JSON, without the size limit of [`GatewayClient::get`], and with a longer timeout.
    pub(crate) async fn get_unlimited(&self, path: &str) -> anyhow::Result<Value> {
        let response = tokio::time::timeout(LARGE_READ_TIMEOUT, self.open_download(Method::GET, path, Bytes::new()));
        let timeout = || Error::Unreachable(format!("no response within {} s", LARGE_READ_TIMEOUT.as_secs()));
        read_json(response.await.map_err(|_| timeout())??).await
    }

    /// Sends a request with a JSON `body`. The response has no time or size limit, so the gateway can compile a
    /// plugin or wait for an endpoint first.
    pub(crate) async fn send_unlimited<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> anyhow::Result<T> {
        read_json(self.open_download(method, path, body).await?).await
    }

    /// Like [`GatewayClient::send_unlimited`], without a body.
    pub(crate) async fn call<T: DeserializeOwned>(&self, method: Method, path: &str) -> anyhow::Result<T> {
        self.send_unlimited(method, path, Bytes::new()).await
    }

    /// Fetches every page of a collection and concatenates the arrays in the field `name`.
    pub(crate) async fn get_all_pages(&self, path: &str, name: &str) -> anyhow::Result<Vec<Value>> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let mut all_elements = Vec::new();
        for number in 1.. {
            let path = format!("{path}{separator}pageSize={MAX_PAGE_SIZE}&currentPage={number}");
            // Plugin settings, client ids and filters can exceed the size limit of other responses.
            let page = tokio::time::timeout(REQUEST_TIMEOUT, self.get_unlimited(&path)).await;
            let mut page = page.map_err(|_| timeout_error())??;
            let elements = page.get_mut(name).and_then(Value::as_array_mut);
            let elements =
                elements.with_context(|| format!("the response has no list of {name}: check TIDEGATE_URL"))?;
            if elements.is_empty() {
                break;
            }
            // Behind a caching proxy that ignores the query string, this loop would otherwise never end.
            anyhow::ensure!(*elements != all_elements, "the server repeats a page of {name}: check TIDEGATE_URL");
            all_elements.append(elements);
        }
        Ok(all_elements)
    }

    /// Sends `body` with PUT and returns the JSON response.
    pub(crate) async fn put(&self, path: &str, body: &impl Serialize) -> Result<Value, Error> {
        self.send(Method::PUT, path, json_body(body)).await
    }

    /// Sends `body` with POST and returns the JSON response, or [`Value::Null`] if the response is empty.
    pub(crate) async fn post(&self, path: &str, body: &impl Serialize) -> Result<Value, Error> {
        self.send(Method::POST, path, json_body(body)).await
    }

    pub(crate) async fn delete(&self, path: &str) -> Result<(), Error> {
        self.send(Method::DELETE, path, Bytes::new()).await.map(drop)
    }

    /// Posts a body of any media type and returns the JSON response. There is no timeout for the response.
    pub(crate) async fn upload(&self, path: &str, media_type: &str, body: Bytes) -> Result<Value, Error> {
        let mut connection = HttpConnection::open(self).await?;
        let (request, response) = connection.request(self, Method::POST, path, media_type, body).await?;
        let (request, body) = read_response(request, response).await?;
        parse_json(request, &body)
    }

    /// Sends a request with an optional JSON `body`, and streams the response to `out` without a size limit. There is
    /// no timeout for the first byte.
    ///
    /// # Errors
    /// An [`Error`] if the request fails, or an `io::Error` if writing to `out` fails.
    pub(crate) async fn download(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        out: &mut impl io::Write,
    ) -> anyhow::Result<()> {
        copy_body(self.open_download(method, path, body).await?, out).await
    }

    /// Sends a request, and returns the unread body of a successful response. There is no timeout for the response.
    pub(crate) async fn open_download(&self, method: Method, path: &str, body: Bytes) -> Result<Incoming, Error> {
        self.open_body(method, path, JSON, body).await
    }

    /// Like [`GatewayClient::open_download`], for an encoded form.
    pub(crate) async fn post_form(&self, path: &str, form: String) -> Result<Incoming, Error> {
        self.open_body(Method::POST, path, "application/x-www-form-urlencoded", form.into()).await
    }

    async fn open_body(&self, method: Method, path: &str, media_type: &str, body: Bytes) -> Result<Incoming, Error> {
        let mut connection = HttpConnection::open(self).await?;
        let (request, response) = connection.request(self, method, path, media_type, body).await?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        Err(read_response(request, response).await.expect_err("invariant: an error status gives an error"))
    }

    async fn send(&self, method: Method, path: &str, body: Bytes) -> Result<Value, Error> {
        let (request, body) = self.exchange(method, path, body).await?;
        parse_json(request, &body)
    }

    /// Returns the request's method and path (for error messages) and the response body.
    async fn exchange(&self, method: Method, path: &str, body: Bytes) -> Result<(String, Bytes), Error> {
        let exchange = async { self.open().await?.send(self, method, path, body).await };
        tokio::time::timeout(REQUEST_TIMEOUT, exchange).await.unwrap_or_else(|_| Err(timeout_error()))
    }

    async fn open(&self) -> Result<HttpConnection, Error> {
        self.check_server().await?;
        self.open_unchecked().await
    }

    async fn open_unchecked(&self) -> Result<HttpConnection, Error> {
        let stream = TokioIo::new(IgnoreBrokenPipe(self.connect().await?));
        let (sender, connection) = http1::handshake(stream).await.map_err(transport_error)?;
        // The task ends when the sender is dropped or the gateway closes the connection.
        tokio::spawn(connection);
        Ok(HttpConnection { sender })
    }
}

/// Ignores write errors after the peer has closed, so that the response can still be read. The gateway responds and
/// closes early when it rejects a large body.
struct IgnoreBrokenPipe(Box<dyn OutgoingStream>);

impl IgnoreBrokenPipe {
    fn ignore_disconnect<T>(result: Poll<io::Result<T>>, fallback: T) -> Poll<io::Result<T>> {
        match result {
            Poll::Ready(Err(error)) if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => {
                Poll::Ready(Ok(fallback))
            }
            result => result,
        }
    }
}

impl AsyncRead for IgnoreBrokenPipe {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for IgnoreBrokenPipe {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Self::ignore_disconnect(Pin::new(&mut self.0).poll_write(cx, buf), buf.len())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Self::ignore_disconnect(Pin::new(&mut self.0).poll_flush(cx), ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// A keep-alive connection for sequential requests.
pub(crate) struct HttpConnection {
    sender: http1::SendRequest<Full<Bytes>>,
}

impl HttpConnection {
    pub(crate) async fn open(client: &GatewayClient) -> Result<Self, Error> {
        tokio::time::timeout(REQUEST_TIMEOUT, client.open()).await.unwrap_or_else(|_| Err(timeout_error()))
    }

    /// Like [`GatewayClient::post`]. After any error other than [`Error::Refused`], the connection is unusable.
    pub(crate) async fn post(
        &mut self,
        client: &GatewayClient,
        path: &str,
        body: &impl Serialize,
    ) -> Result<Value, Error> {
        let exchange = self.send(client, Method::POST, path, json_body(body));
        let (request, body) =
            tokio::time::timeout(REQUEST_TIMEOUT, exchange).await.unwrap_or_else(|_| Err(timeout_error()))?;
        parse_json(request, &body)
    }

    async fn send(
        &mut self,
        client: &GatewayClient,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<(String, Bytes), Error> {
        let (request_line, response) = self.request(client, method, path, JSON, body).await?;
        read_response(request_line, response).await
    }

    /// Returns the request's method and path (for error messages) and the response, with its body unread.
    async fn request(
        &mut self,
        client: &GatewayClient,
        method: Method,
        path: &str,
        media_type: &str,
        body: Bytes,
    ) -> Result<(String, Response<Incoming>), Error> {
        // The query may contain a token, which must not appear in errors.
        let route = path.split('?').next().unwrap_or(path);
        // The gateway ignores empty and `.` path segments, so the request would address a collection, not one item.
        if route.split('/').skip(1).any(|segment| matches!(segment, "" | ".")) {
            return Err(Error::InvalidUrl("a name must not be empty or '.'"));
        }
        let request_line = format!("{method} {route}");
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", client.prefix))
            .header(HOST, &client.authority)
            .header(ACCEPT, JSON)
            .header(CONTENT_TYPE, media_type)
            .body(Full::new(body))
            .map_err(|_| {
                Error::InvalidUrl("the path is too long, or contains characters that are not allowed in a URL")
            })?;
        request.headers_mut().extend(client.authorization.clone().map(|value| (AUTHORIZATION, value)));
        request.headers_mut().extend(client.extra_header.as_deref().cloned());
        self.sender.ready().await.map_err(transport_error)?;
        Ok((request_line, self.sender.send_request(request).await.map_err(transport_error)?))
    }
}

#[allow(clippy::needless_pass_by_value, reason = "passed to map_err")]
fn transport_error(error: hyper::Error) -> Error {
    match Misconfiguration::detect(&error) {
        Some(Misconfiguration::NoPlainHttp) => {
            Error::InvalidUrl("the port does not speak plain HTTP: use an https:// URL, or the HTTP port")
        }
        _ => Error::Unreachable(root_cause(&error)),
    }
}

fn timeout_error() -> Error {
    Error::Unreachable(format!("no response within {} s", REQUEST_TIMEOUT.as_secs()))
}

fn parse_base_url(url: &str) -> Result<Uri, Error> {
    let uri: Uri =
        url.parse().map_err(|_| Error::InvalidUrl("the URL is invalid; it should look like http://127.0.0.1:8080"))?;
    match (uri.scheme_str(), uri.authority(), uri.query()) {
        (_, Some(authority), _) if authority.as_str().contains('@') => {
            Err(Error::InvalidUrl("the URL must not contain a user; set TIDEGATE_USER instead"))
        }
        (Some("http" | "https"), Some(_), None) => Ok(uri),
        _ => Err(Error::InvalidUrl("the URL must look like http://127.0.0.1:8080")),
    }
}

/// Fails if the body stalls for [`REQUEST_TIMEOUT`].
async fn next_chunk(body: &mut Incoming) -> Result<Option<Bytes>, Error> {
    let frame = tokio::time::timeout(REQUEST_TIMEOUT, body.frame()).await.map_err(|_| timeout_error())?;
    Ok(frame.transpose().map_err(transport_error)?.map(|frame| frame.into_data().unwrap_or_default()))
}

async fn copy_body(mut body: Incoming, out: &mut impl io::Write) -> anyhow::Result<()> {
    while let Some(chunk) = next_chunk(&mut body).await? {
        out.write_all(&chunk)?;
    }
    Ok(())
}

async fn read_json<T: DeserializeOwned>(body: Incoming) -> anyhow::Result<T> {
    let mut response = Vec::new();
    copy_body(body, &mut response).await?;
    serde_json::from_slice(&response).context("cannot read the gateway's response: check TIDEGATE_URL")
}

async fn read_response(request: String, response: Response<Incoming>) -> Result<(String, Bytes), Error> {
    let status = response.status();
    let body = match Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await {
        Ok(body) => body.to_bytes(),
        Err(error) => return Err(Error::InvalidResponse { request, reason: root_cause(error.as_ref()) }),
    };
    if !status.is_success() {
        return Err(Error::Refused { request, status, message: error_message(&body), body });
    }
    Ok((request, body))
}

/// Serializes a request.
pub(crate) fn json_body(body: &impl Serialize) -> Bytes {
    serde_json::to_vec(body).expect("invariant: request bodies have only string keys").into()
}

/// Whether the error is a response of the gateway with this status.
pub(crate) fn has_status(error: &anyhow::Error, status: StatusCode) -> bool {
    error.downcast_ref().and_then(Error::status) == Some(status)
}

/// Turns the status 404 into `None`.
pub(crate) fn if_found<T>(response: Result<T, impl Into<anyhow::Error>>) -> anyhow::Result<Option<T>> {
    match response.map_err(Into::<anyhow::Error>::into) {
        Err(error) if has_status(&error, StatusCode::NOT_FOUND) => Ok(None),
        response => response.map(Some),
    }
}

/// Reads a response into its type. The client returns plain JSON, so that `--json` can print unknown fields.
pub(crate) fn decode<T: DeserializeOwned>(response: &Value) -> anyhow::Result<T> {
    T::deserialize(response).context("cannot read the gateway's response: check TIDEGATE_URL")
}

/// Like [`decode`], for the result of [`GatewayClient::get_all_pages`].
pub(crate) fn decode_all<T: DeserializeOwned>(elements: &[Value]) -> anyhow::Result<Vec<T>> {
    elements.iter().map(decode).collect()
}

fn parse_json(request: String, body: &[u8]) -> Result<Value, Error> {
    if body.is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_slice(body).map_err(|error| Error::InvalidResponse { request, reason: error.to_string() })
}

/// Extracts the message from the gateway's error response. For other bodies, such as a proxy's error page, returns the
/// beginning of the body.
fn error_message(body: &[u8]) -> String {
    const MAX_CHARS: usize = 200;
    if let Ok(Value::Object(error)) = serde_json::from_slice(body)
        && let Some(message) = error.get("message").or_else(|| error.get("detail")).and_then(Value::as_str)
    {
        // The message may quote a device or a plugin.
        return escape_line(message);
    }
    let text = String::from_utf8_lossy(body);
    let excerpt: String = text.trim().chars().take(MAX_CHARS).collect();
    if excerpt.is_empty() { "no message".to_owned() } else { escape_line(&excerpt) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn client(url: &str) -> Result<GatewayClient, Error> {
        GatewayClient::new(&ClientArgs { url: url.to_owned(), user: Some("edge/u".to_owned()), ca: None }, "p")
    }

    #[tokio::test]
    async fn large_read_from_a_hung_gateway_times_out() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = client(&format!("http://{}", listener.local_addr().unwrap())).unwrap().for_any_server();
        let hang = async {
            let (socket, _) = listener.accept().await.unwrap();
            socket.peek(&mut [0]).await.unwrap();
            tokio::time::pause();
            socket
        };
        let (response, _socket) = tokio::join!(client.get_unlimited("/health"), hang);
        let error = response.unwrap_err().to_string();
        assert!(error.contains("no response within 120 s"), "{error}");
    }

    #[test]
    fn base_url_accepts_port_prefix_and_trailing_slash() {
        for (url, websocket, host, port) in [
            ("http://127.0.0.1:8080", "ws://127.0.0.1:8080/x?y", "127.0.0.1", 8080),
            ("http://box/", "ws://box/x?y", "box", 80),
            ("http://[::1]:81/edge1/", "ws://[::1]:81/edge1/x?y", "::1", 81),
        ] {
            let client = client(url).unwrap();
            assert_eq!(client.websocket_url("/x?y"), websocket);
            assert_eq!((client.remote.host.as_str(), client.remote.port), (host, port));
        }
    }

    #[test]
    fn invalid_urls_are_rejected_with_a_reason() {
        for (url, reason) in [
            ("box:8080", "must look like"),
            ("ftp://box", "must look like"),
            ("http://box?x=1", "must look like"),
            ("http://edge%2Fadmin:pw@box", "TIDEGATE_USER"),
            ("", "is invalid"),
        ] {
            let error = client(url).err().unwrap().to_string();
            assert!(error.contains(reason), "{url}: {error}");
        }
    }

    #[test]
    fn error_message_comes_from_json_or_the_start_of_the_body() {
        assert_eq!(error_message(br#"{"error":"e","message":"Access is denied.","info":"i"}"#), "Access is denied.");
        assert_eq!(error_message(b" <html>bad gateway</html>\n"), "<html>bad gateway</html>");
        assert_eq!(error_message(b""), "no message");
        assert_eq!(error_message("ä".repeat(1000).as_bytes()).chars().count(), 200);
    }

    #[test]
    fn transient_errors_are_classified() {
        for (status, transient) in [(401, false), (403, false), (404, false), (409, false), (422, false)] {
            assert_eq!(is_transient(StatusCode::from_u16(status).unwrap()), transient, "{status}");
        }
        for status in [408, 429, 500, 502, 503, 507] {
            assert!(is_transient(StatusCode::from_u16(status).unwrap()), "{status}");
        }
        assert!(Error::Unreachable("x".into()).is_transient());
        assert!(!Error::InvalidUrl("x").is_transient());
    }
}
