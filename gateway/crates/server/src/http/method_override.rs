//! Method override with the `X-HTTP-METHOD` header.

use hyper::header::HeaderName;
use hyper::{Method, Request};

static METHOD_OVERRIDE: HeaderName = HeaderName::from_static("x-http-method");

/// Turns a POST into the PUT or DELETE that its header names. Clients use this behind proxies that pass only GET and
/// POST.
pub(crate) fn apply_method_override<B>(request: &mut Request<B>) {
    if request.method() != Method::POST {
        return;
    }
    let Some(requested) = request.headers().get(&METHOD_OVERRIDE) else { return };
    for method in [Method::PUT, Method::DELETE] {
        if requested.as_bytes().eq_ignore_ascii_case(method.as_str().as_bytes()) {
            *request.method_mut() = method;
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn only_post_can_be_overridden() {
        for (sent, header, requested) in [
            (Method::POST, "PUT", Method::PUT),
            (Method::POST, "delete", Method::DELETE),
            (Method::POST, "PATCH", Method::POST),
            (Method::GET, "DELETE", Method::GET),
        ] {
            let mut request = Request::builder().method(sent).header("X-HTTP-METHOD", header).body(()).unwrap();
            apply_method_override(&mut request);
            assert_eq!(request.method(), requested);
        }
    }
}
