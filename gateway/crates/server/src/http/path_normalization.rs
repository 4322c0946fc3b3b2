//! Normalizes request paths before routing.

use hyper::Uri;
use hyper::http::uri::PathAndQuery;

/// Paths with these prefixes are not normalized: external ids may contain slashes, and MQTT topic levels may be empty.
const VERBATIM_PREFIXES: [&str; 2] = ["/identity/externalIds/", "/data/v0/"];
/// Keeps its trailing slash, because browsers resolve the console's relative links against it.
const CONSOLE_PATH: &str = "/console/";

/// Removes empty and `.` segments from the path. c8y_api 3.7.3 creates alarms at `/alarm/alarms/` and updates them at
/// `/alarm/alarms//1`, and consumers connect to `/notification2/consumer/` with or without the trailing slash.
pub(crate) fn drop_empty_segments(uri: &mut Uri) {
    if let Some(clean) = normalize(uri) {
        *uri = clean;
    }
}

/// Returns the normalized URI, or `None` if it needs no change.
fn normalize(uri: &Uri) -> Option<Uri> {
    let path = uri.path();
    let is_clean = path.len() <= 1 || path.as_bytes().split(|byte| *byte == b'/').skip(1).all(is_significant);
    if is_clean || path == CONSOLE_PATH || VERBATIM_PREFIXES.iter().any(|prefix| path.starts_with(prefix)) {
        return None;
    }
    let mut clean = String::with_capacity(path.len());
    for segment in path.split('/').filter(|segment| is_significant(segment.as_bytes())) {
        clean.push('/');
        clean.push_str(segment);
    }
    if clean.is_empty() {
        clean.push('/');
    }
    if let Some(query) = uri.query() {
        clean.push('?');
        clean.push_str(query);
    }
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(clean).ok()?);
    Uri::from_parts(parts).ok()
}

fn is_significant(segment: &[u8]) -> bool {
    !matches!(segment, b"" | b".")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn drops_only_empty_segments() {
        for (path, expected) in [
            ("/alarm/alarms/", "/alarm/alarms"),
            ("/alarm/alarms//1?a=//b/", "/alarm/alarms/1?a=//b/"),
            ("//inventory///managedObjects//", "/inventory/managedObjects"),
            ("/notification2/consumer/?token=a.b-c", "/notification2/consumer?token=a.b-c"),
            ("//", "/"),
            ("/a%2F/b%20c/", "/a%2F/b%20c"),
            ("/./alarm/./alarms/.", "/alarm/alarms"),
            ("http://edge:80/alarm/alarms/", "http://edge:80/alarm/alarms"),
        ] {
            let cleaned = normalize(&path.parse().unwrap()).unwrap_or_else(|| panic!("{path} was not normalized"));
            assert_eq!(cleaned, expected.parse::<Uri>().unwrap(), "{path}");
        }
        for path in [
            "/",
            "/alarm/alarms",
            "/a?b=//",
            "/a.b/..",
            "/identity/externalIds/url/http://a//b/",
            "/data/v0/single/tt/s//a/",
            "*",
        ] {
            assert_eq!(normalize(&path.parse().unwrap()), None, "{path}");
        }
    }
}
