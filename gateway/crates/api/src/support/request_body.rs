//! Reads the body of a PUT, to which a client may send back the fields of a response.

use axum::extract::Request;
use tidegate_base::json::{JsonFields, write_field};
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_server::http::request::{json_limits, read_request_body};

/// Returns the body as well-formed JSON, without the `ignored` fields.
pub async fn read_object(app: &Gateway, request: Request, ignored: &[&str]) -> Result<String, ApiError> {
    let body = read_request_body(app, request, app.body_limit()).await?;
    let mut kept = Vec::new();
    for field in &JsonFields::parse(&body, &json_limits(&app.config))?.without(ignored) {
        write_field(&field.name, field.raw, &mut kept);
    }
    Ok(format!("{{{}}}", String::from_utf8_lossy(&kept)))
}
