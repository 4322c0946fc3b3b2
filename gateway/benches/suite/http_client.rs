//! A minimal HTTP/1.1 client with keep-alive connections.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::gateway::{PASSWORD, USER};

/// Long, because the first script upload waits for the script engine to compile.
const TIMEOUT: Duration = Duration::from_secs(120);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The status of a complete response, and the position of its body.
pub(crate) struct ParsedResponse {
    pub(crate) status: u16,
    pub(crate) body: Range<usize>,
}

impl ParsedResponse {
    /// Parses the response at the start of `bytes`. Returns `None` while it is incomplete.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Option<Self>> {
        let Some(head) = memchr::memmem::find(bytes, b"\r\n\r\n") else { return Ok(None) };
        let digits = bytes.get(9..12).and_then(|digits| std::str::from_utf8(digits).ok());
        let status = digits.and_then(|digits| digits.parse().ok()).context("no status code")?;
        let length = content_length(&bytes[..head]).unwrap_or(0);
        let body = head + 4..head + 4 + length;
        Ok((bytes.len() >= body.end).then_some(Self { status, body }))
    }
}

fn content_length(head: &[u8]) -> Option<usize> {
    const NAME: &[u8] = b"content-length:";
    let is_length = |line: &&[u8]| line.len() > NAME.len() && line[..NAME.len()].eq_ignore_ascii_case(NAME);
    let line = head.split(|byte| *byte == b'\n').find(is_length)?;
    std::str::from_utf8(&line[NAME.len()..]).ok()?.trim().parse().ok()
}

/// Formats a POST from `user`, whose password is [`PASSWORD`].
pub(crate) fn post(user: &str, path: &str, headers: &str, body: &str) -> String {
    format!("{}{headers}Content-Length: {}\r\n\r\n{body}", head("POST", user, path), body.len())
}

/// Formats a GET from `user`.
pub(crate) fn get(user: &str, path: &str) -> String {
    request("GET", user, path)
}

/// Formats a request without a body.
pub(crate) fn request(method: &str, user: &str, path: &str) -> String {
    format!("{}\r\n", head(method, user, path))
}

/// The request line and the common headers.
pub(crate) fn head(method: &str, user: &str, path: &str) -> String {
    let credentials = STANDARD.encode(format!("{user}:{PASSWORD}"));
    format!("{method} {path} HTTP/1.1\r\nHost: tidegate.local\r\nAuthorization: Basic {credentials}\r\n")
}

/// A blocking client with one connection.
pub(crate) struct HttpClient(TcpStream);

impl HttpClient {
    pub(crate) fn connect(to: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&to, TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self(stream))
    }

    /// Posts JSON and returns the JSON body of the response, which must be successful.
    pub(crate) fn create(&mut self, path: &str, body: &Value) -> Result<Value> {
        let headers = "Accept: application/json\r\nContent-Type: application/json\r\n";
        let request = post(USER, path, headers, &body.to_string());
        let mut response = Vec::new();
        self.download(&request, &mut |bytes| response.extend_from_slice(bytes)).context(path.to_owned())?;
        serde_json::from_slice(&response).with_context(|| format!("{path}: the response is not JSON"))
    }

    /// Sends a request, and passes the body of the response to `sink` as it arrives. Fails unless the status is 2xx.
    pub(crate) fn download(&mut self, request: &str, sink: &mut dyn FnMut(&[u8])) -> Result<()> {
        self.0.write_all(request.as_bytes())?;
        let mut reader = BufReader::with_capacity(1 << 16, &self.0);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head += &read_line(&mut reader)?;
        }
        let status = head.split(' ').nth(1).context("no status code")?;
        if status.starts_with('2') {
            return read_body(&mut reader, &head, sink);
        }
        let mut error = Vec::new();
        read_body(&mut reader, &head, &mut |bytes| error.extend_from_slice(bytes))?;
        bail!("{status} {}", String::from_utf8_lossy(&error))
    }

    /// Sends a request and returns the raw response, which must not be chunked.
    pub(crate) fn exchange(&mut self, request: &[u8]) -> Result<Vec<u8>> {
        self.0.write_all(request)?;
        let mut response = Vec::new();
        let mut chunk = [0; 4096];
        while response.len() < MAX_RESPONSE_BYTES {
            let count = self.0.read(&mut chunk)?;
            ensure!(count > 0, "the connection closed in the middle of a response");
            response.extend_from_slice(&chunk[..count]);
            if ParsedResponse::parse(&response)?.is_some() {
                return Ok(response);
            }
        }
        bail!("a response is longer than {MAX_RESPONSE_BYTES} bytes")
    }
}

fn read_body(reader: &mut dyn BufRead, head: &str, sink: &mut dyn FnMut(&[u8])) -> Result<()> {
    let is_chunked = head.to_ascii_lowercase().contains("transfer-encoding: chunked");
    if !is_chunked {
        sink(&read_bytes(reader, content_length(head.as_bytes()).unwrap_or(0))?);
        return Ok(());
    }
    loop {
        let length = usize::from_str_radix(read_line(reader)?.trim_end(), 16).context("invalid chunk size")?;
        sink(&read_bytes(reader, length)?);
        read_line(reader)?;
        if length == 0 {
            return Ok(());
        }
    }
}

fn read_bytes(reader: &mut dyn BufRead, length: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    reader.read_exact(&mut bytes).context("incomplete response")?;
    Ok(bytes)
}

fn read_line(reader: &mut dyn BufRead) -> Result<String> {
    let mut line = String::new();
    ensure!(reader.read_line(&mut line)? > 0, "the connection closed in the middle of a response");
    Ok(line)
}
