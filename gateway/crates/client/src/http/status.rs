//! Interprets the response of an HTTP endpoint that has not accepted a request.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use hyper::header::RETRY_AFTER;
use hyper::{Response, StatusCode};
use tidegate_base::text::shorten;

use crate::failure::{ClientFailure, ClientFailureKind, Suspicion};
use crate::secret_filter::SecretFilter;

/// Upper bound on the delay that an endpoint can request with `Retry-After`.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// How much of a response body an error text quotes.
const MAX_EXCERPT_CHARS: usize = 300;

/// Describes the response, with the start of its body but without any of `secrets`.
pub(crate) fn response_failure(response: &Response<Bytes>, secrets: &SecretFilter, now_ms: i64) -> ClientFailure {
    let status = response.status();
    let excerpt = excerpt(response.body(), secrets);
    let separator = if excerpt.is_empty() { "" } else { ": " };
    let retry_after = response.headers().get(RETRY_AFTER);
    let retry_after = retry_after.and_then(|value| parse_retry_after(value.to_str().ok()?, now_ms));
    ClientFailure {
        kind: classify_status(status),
        reason: format!("the endpoint answered {status}{separator}{excerpt}{}", advice(status)),
        retry_after,
        is_message_specific: matches!(status.as_u16(), 400 | 409 | 413 | 422),
        suspicion: if retry_after.is_some() { Suspicion::None } else { suspicion(status) },
        is_certificate_invalid: false,
    }
}

fn suspicion(status: StatusCode) -> Suspicion {
    match status.as_u16() {
        ..=399 | 401 | 407 | 425 | 429 => Suspicion::None,
        408 | 500..=502 | 504.. => Suspicion::Strong,
        // A firewall or a permission can single out a message, and some proxies report a crash with 503.
        _ => Suspicion::Weak,
    }
}

/// The start of a body, on one line. Endpoints often repeat the credentials that they refuse.
fn excerpt(body: &[u8], secrets: &SecretFilter) -> String {
    // Before the text is cut, which could leave the start of a secret.
    let text = secrets.redact(&String::from_utf8_lossy(body));
    let words = text.split(|char: char| char.is_whitespace() || char.is_control()).filter(|word| !word.is_empty());
    let line = words.take(MAX_EXCERPT_CHARS).collect::<Vec<_>>().join(" ");
    shorten(&line, MAX_EXCERPT_CHARS).into_owned()
}

fn advice(status: StatusCode) -> &'static str {
    match status.as_u16() {
        300..=399 => "; redirects are not followed, so use the final URI",
        401 => "; check the credentials",
        403 => "; check the credentials and their permissions",
        404 | 405 => "; check the URI",
        415 => "; check format, contentType and gzip",
        _ => "",
    }
}

/// 408, 425, 429 and 5xx are temporary. Other 3xx and 4xx statuses mean that the request or the address is wrong.
fn classify_status(status: StatusCode) -> ClientFailureKind {
    let temporary = [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_EARLY, StatusCode::TOO_MANY_REQUESTS];
    if status.is_server_error() || temporary.contains(&status) {
        ClientFailureKind::Unavailable
    } else {
        ClientFailureKind::Refused
    }
}

/// `Retry-After` (RFC 9110, section 10.2.3): seconds, or a date.
fn parse_retry_after(value: &str, now_ms: i64) -> Option<Duration> {
    let delay = match value.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let retry_at = httpdate::parse_http_date(value).ok()?.duration_since(SystemTime::UNIX_EPOCH).ok()?;
            retry_at.saturating_sub(Duration::from_millis(now_ms.try_into().unwrap_or_default()))
        }
    };
    Some(delay.min(MAX_RETRY_AFTER))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn only_temporary_statuses_are_unavailable() {
        for status in [408, 425, 429, 500, 502, 503, 507] {
            assert_eq!(
                classify_status(StatusCode::from_u16(status).unwrap()),
                ClientFailureKind::Unavailable,
                "{status}"
            );
        }
        for status in [300, 301, 307, 400, 401, 404, 410, 422] {
            assert_eq!(classify_status(StatusCode::from_u16(status).unwrap()), ClientFailureKind::Refused, "{status}");
        }
    }

    // RFC 9110, section 10.2.3.
    #[test]
    fn retry_after_accepts_seconds_and_dates() {
        let now_ms = (784_111_777 - 30) * 1000;
        for (value, seconds) in [
            ("0", Some(0)),
            ("120", Some(120)),
            ("Sun, 06 Nov 1994 08:49:37 GMT", Some(30)),
            ("Sunday, 06-Nov-94 08:49:37 GMT", Some(30)),
            ("Sat, 05 Nov 1994 08:49:37 GMT", Some(0)),
            ("99999999", Some(3600)),
            ("Sun, 06 Nov 2044 08:49:37 GMT", Some(3600)),
            ("-1", None),
            ("soon", None),
        ] {
            assert_eq!(parse_retry_after(value, now_ms), seconds.map(Duration::from_secs), "{value}");
        }
    }

    #[test]
    fn excerpt_is_one_short_line_without_secrets() {
        let secrets = SecretFilter::new(["s3cret"]);
        assert_eq!(excerpt(b" bad\r\n\x1b[2Jtoken s3cret \xff", &secrets), "bad [2Jtoken *** \u{fffd}");
        let long = format!("{}s3cret and more", "ä".repeat(MAX_EXCERPT_CHARS - 2));
        assert_eq!(excerpt(long.as_bytes(), &secrets), format!("{}**…", "ä".repeat(MAX_EXCERPT_CHARS - 2)));
    }
}
