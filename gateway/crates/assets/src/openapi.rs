//! `/openapi.json`: the OpenAPI 3.1 description of the HTTP API. A test of the binary generates `docs/openapi.json`.

use std::iter;
use std::sync::LazyLock;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE};
use tidegate_server::http::caller::BaseUrl;
use tidegate_server::http::response_budget::CHUNK_BYTES;

use crate::embedded;

/// The whole document except `servers`, which depends on the request.
static DOCUMENT: LazyLock<String> = LazyLock::new(embedded::openapi_document);

/// The document's schemas, by name.
pub fn api_schemas() -> serde_json::Value {
    let mut document: serde_json::Value = serde_json::from_str(&DOCUMENT).expect("invariant: the document is JSON");
    document["components"]["schemas"].take()
}

/// GET, without authentication. Streams from static memory, so that anonymous clients cannot use up the budget for
/// unsent responses.
pub(crate) async fn document(BaseUrl(base): BaseUrl) -> Response {
    let servers = serde_json::json!([{"url": base}]);
    let prefix = format!("{{\"servers\":{servers},");
    let rest = DOCUMENT.trim_start_matches('{').as_bytes();
    let length = (prefix.len() + rest.len()).to_string();
    let chunks = iter::once(Bytes::from(prefix)).chain(rest.chunks(CHUNK_BYTES).map(Bytes::from_static));
    let body = Body::from_stream(stream::iter(chunks.map(Ok::<_, !>)));
    ([(CONTENT_TYPE, "application/json".to_owned()), (CONTENT_LENGTH, length)], body).into_response()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use axum::body::HttpBody as _;
    use serde_json::Value;

    use super::*;

    #[tokio::test]
    async fn document_is_streamed_outside_the_response_budget() {
        let response = document(BaseUrl("http://gate".to_owned())).await;
        assert_eq!(response.body().size_hint().exact(), None);
        let length: usize = response.headers()[CONTENT_LENGTH].to_str().unwrap().parse().unwrap();
        let body = axum::body::to_bytes(response.into_body(), length).await.unwrap();
        let document: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!((body.len(), document["servers"][0]["url"].as_str()), (length, Some("http://gate")));
    }
}
