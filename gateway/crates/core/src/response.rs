//! Builds responses for objects: the status, the media type and whether there is a body.

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use hyper::header::{ACCEPT, CONTENT_TYPE, HeaderValue, LOCATION};
use hyper::{HeaderMap, StatusCode};

/// The response to a create or update. As in Cumulocity, it has no body unless the request has an `Accept` header.
pub struct WriteResponse {
    /// The HTTP code, such as 201 after a create.
    pub status: StatusCode,
    /// The URL for the `Location` header.
    pub location: Option<String>,
    /// The vendor media type without its prefix, such as `measurement`.
    pub media_name: &'static str,
}

impl WriteResponse {
    /// `headers` are the request's. `body` is called only if they have a non-empty `Accept`.
    pub fn respond<B: Into<Body>>(self, headers: &HeaderMap, body: impl FnOnce() -> B) -> Response {
        let accept = headers.get(ACCEPT).map(HeaderValue::as_bytes).filter(|accept| !accept.is_empty());
        let mut response = Response::builder().status(self.status);
        if let Some(location) = self.location {
            response = response.header(LOCATION, location);
        }
        let body = match accept {
            None => Body::empty(),
            Some(accept) => {
                response = response.header(CONTENT_TYPE, media_type(accept, self.media_name));
                body().into()
            }
        };
        response.body(body).unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
    }
}

/// Returns the vendor type if the client asks for one, otherwise plain JSON. There is never a 406.
fn media_type(accept: &[u8], media_name: &str) -> HeaderValue {
    if memchr::memmem::find(accept, b"vnd.com.nsn.cumulocity").is_some() {
        let vendor = ["application/vnd.com.nsn.cumulocity.", media_name, "+json;charset=UTF-8;ver=0.9"].concat();
        vendor.try_into().expect("invariant: media type names are valid in a header")
    } else {
        HeaderValue::from_static("application/json")
    }
}

/// Builds the response to a GET of an object or a collection.
pub fn read_response(headers: &HeaderMap, media_name: &'static str, body: Vec<u8>) -> Response {
    let accept = headers.get(ACCEPT).map_or(&b""[..], |accept| accept.as_bytes());
    ([(CONTENT_TYPE, media_type(accept, media_name))], body).into_response()
}
