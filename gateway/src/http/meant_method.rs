//! Method override with the `X-HTTP-METHOD` header.

use hyper::header::HeaderName;
use hyper::{Method, Request};

static HEADER: HeaderName = HeaderName::from_static("x-http-method");

/// Turns a POST into the PUT or DELETE that its header names. Clients use this behind proxies that pass only GET and
/// POST.
pub(crate) fn take_meant_method<B>(request: &mut Request<B>) {
    if request.method() != Method::POST {
        return;
    }
    let Some(meant) = request.headers().get(&HEADER) else { return };
    for method in [Method::PUT, Method::DELETE] {
        if meant.as_bytes().eq_ignore_ascii_case(method.as_str().as_bytes()) {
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
    fn only_a_post_stands_for_others() {
        for (sent, header, meant) in [
            (Method::POST, "PUT", Method::PUT),
            (Method::POST, "delete", Method::DELETE),
            (Method::POST, "PATCH", Method::POST),
            (Method::GET, "DELETE", Method::GET),
        ] {
            let mut request = Request::builder().method(sent).header("X-HTTP-METHOD", header).body(()).unwrap();
            take_meant_method(&mut request);
            assert_eq!(request.method(), meant);
        }
    }
}
