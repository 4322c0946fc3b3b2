//! The unit of timestamps in InfluxDB's write URI.
//!
//! The versions of InfluxDB spell the units differently, and some read an unknown one as nanoseconds without an error,
//! which puts all points into January 1970. Requests therefore get a spelling that every version on their path knows.

use std::borrow::Cow;

use hyper::Uri;
use tidegate_base::json::InvalidInput;

const PARAMETER: &str = "precision";

/// The unit of timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Precision {
    Nanoseconds,
    Microseconds,
    /// `us` on the path of version 1, which InfluxDB 1 does not know. InfluxDB 2 does not know `u` there, so the
    /// timestamps are sent in nanoseconds.
    MicrosecondsAsNanoseconds,
    Milliseconds,
    Seconds,
}

/// The API that a write path belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteApi {
    V1,
    V2,
    V3,
    Unknown,
}

impl WriteApi {
    fn of(uri: &Uri) -> Self {
        match uri.path().trim_end_matches('/') {
            path if path.ends_with("/api/v2/write") => Self::V2,
            path if path.ends_with("/api/v3/write_lp") => Self::V3,
            path if path.ends_with("/write") => Self::V1,
            _ => Self::Unknown,
        }
    }
}

impl Precision {
    /// Reads the parameter `precision` of the write URI. Like InfluxDB, uses the first one.
    pub(super) fn from_uri(uri: &Uri) -> Result<Self, InvalidInput> {
        let mut parameters = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
        let precision = parameters.find_map(|(name, value)| (name == PARAMETER).then_some(value));
        match (precision.as_deref(), WriteApi::of(uri)) {
            (None | Some("n" | "ns"), _) | (Some("nanosecond" | "auto"), WriteApi::V3) => Ok(Self::Nanoseconds),
            (Some("us"), WriteApi::V1) => Ok(Self::MicrosecondsAsNanoseconds),
            (Some("u" | "us"), _) | (Some("microsecond"), WriteApi::V3) => Ok(Self::Microseconds),
            (Some("ms"), _) | (Some("millisecond"), WriteApi::V3) => Ok(Self::Milliseconds),
            (Some("s"), _) | (Some("second"), WriteApi::V3) => Ok(Self::Seconds),
            (Some(_), _) => Err(InvalidInput::new(
                "uri",
                "has an unsupported `precision`; use `ms`, or one of `s`, `us`, `u`, `ns` and `n`",
            )),
        }
    }

    /// The URI to send requests to.
    pub(super) fn request_uri(self, uri: &Uri) -> Uri {
        let spelling = match (self, WriteApi::of(uri)) {
            (Self::MicrosecondsAsNanoseconds, _) | (Self::Nanoseconds, WriteApi::V2) => "ns",
            (Self::Microseconds, WriteApi::V2) => "us",
            (Self::Nanoseconds, WriteApi::V3) => "nanosecond",
            (Self::Microseconds, WriteApi::V3) => "microsecond",
            (Self::Milliseconds, WriteApi::V3) => "millisecond",
            (Self::Seconds, WriteApi::V3) => "second",
            _ => return uri.clone(),
        };
        let Some(query) = uri.query() else { return uri.clone() };
        let respell = |pair: &str| match form_urlencoded::parse(pair.as_bytes()).next() {
            // With `auto`, the lines of a transform may have any unit.
            Some((name, value)) if name == PARAMETER && value != "auto" => format!("{PARAMETER}={spelling}"),
            _ => pair.to_owned(),
        };
        let query = query.split('&').map(respell).collect::<Vec<_>>().join("&");
        let builder = hyper::http::uri::Builder::from(uri.clone()).path_and_query(format!("{}?{query}", uri.path()));
        builder.build().expect("invariant: only letters of a valid URI were replaced")
    }

    /// Cannot overflow for a result of [`tidegate_base::time::timestamps::parse`], which ends with the year 2261.
    pub(super) fn timestamp(self, unix_ms: i64) -> i64 {
        match self {
            Self::Nanoseconds | Self::MicrosecondsAsNanoseconds => unix_ms.saturating_mul(1_000_000),
            Self::Microseconds => unix_ms.saturating_mul(1000),
            Self::Milliseconds => unix_ms,
            Self::Seconds => unix_ms / 1000,
        }
    }

    /// The earliest time that has the same timestamp as `unix_ms`.
    pub(super) fn round_down(self, unix_ms: i64) -> i64 {
        if self == Self::Seconds { unix_ms / 1000 * 1000 } else { unix_ms }
    }

    /// Converts the timestamps of lines that a transform has written in the unit that the user's URI names.
    pub(super) fn convert_lines(self, lines: &[u8]) -> Cow<'_, [u8]> {
        if self != Self::MicrosecondsAsNanoseconds {
            return lines.into();
        }
        let mut converted = Vec::with_capacity(lines.len());
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            let (content, line_break) = line.split_at(line.trim_ascii_end().len());
            converted.extend_from_slice(content);
            // Without a timestamp, the last word is a field, which has a `=`.
            let last_word = content.rsplit(|byte| *byte == b' ').next().unwrap_or_default();
            if str::from_utf8(last_word).is_ok_and(|word| word.parse::<i64>().is_ok()) {
                converted.extend_from_slice(b"000");
            }
            converted.extend_from_slice(line_break);
        }
        converted.into()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tidegate_base::time::timestamps;

    use super::*;

    fn uri(path: &str) -> Uri {
        format!("http://influx{path}").parse().unwrap()
    }

    #[test]
    fn requests_use_a_spelling_that_their_path_knows() {
        for (path, sent, timestamp) in [
            ("/write", "/write", 1_500_000_000),
            ("/write?db=precision", "/write?db=precision", 1_500_000_000),
            ("/write?precision=n", "/write?precision=n", 1_500_000_000),
            ("/write?precision=u", "/write?precision=u", 1_500_000),
            ("/write?db=a&precision=us&rp=b", "/write?db=a&precision=ns&rp=b", 1_500_000_000),
            ("/write?precision=ms&precision=s", "/write?precision=ms&precision=s", 1500),
            ("/write?precision=s", "/write?precision=s", 1),
            ("/api/v2/write?precision=us", "/api/v2/write?precision=us", 1_500_000),
            ("/api/v2/write?precision=u", "/api/v2/write?precision=us", 1_500_000),
            ("/api/v3/write_lp?precision=millisecond", "/api/v3/write_lp?precision=millisecond", 1500),
            ("/api/v3/write_lp?precision=s", "/api/v3/write_lp?precision=second", 1),
            ("/telegraf?precision=us", "/telegraf?precision=us", 1_500_000),
        ] {
            let precision = Precision::from_uri(&uri(path)).unwrap();
            assert_eq!((precision.request_uri(&uri(path)), precision.timestamp(1500)), (uri(sent), timestamp));
        }
        let latest = timestamps::parse("2261-12-31T23:59:59.999Z").unwrap();
        assert_eq!(Precision::Nanoseconds.timestamp(latest), 9_214_646_399_999_000_000);
        for query in ["precision=h", "precision=", "precision={type}", "precision=millisecond"] {
            assert_eq!(Precision::from_uri(&uri(&format!("/write?{query}"))).unwrap_err().field, "uri");
        }
    }

    #[test]
    fn timestamps_of_a_transform_are_converted() {
        let converted = Precision::MicrosecondsAsNanoseconds.convert_lines(b"a v=1 15\r\nb v=2\n\nc v=\"x 1\" 7");
        assert_eq!(*converted, *b"a v=1 15000\r\nb v=2\n\nc v=\"x 1\" 7000");
    }
}
