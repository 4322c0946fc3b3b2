//! Checks the OpenAPI document against the gateway that serves it. A unit test compares its paths with the router's,
//! and the schemathesis test in `peers` looks for other mismatches.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::harness::{Gateway, PASSWORD, TestRequest, TestResponse, measurement};

/// One operation of the document.
struct Operation {
    method: String,
    /// The path, with a placeholder such as 999 for each parameter.
    path: String,
    /// The operation object, including the parameters that it inherits from its path.
    value: Value,
}

const TABLES: &str = "/tidegate/v1/tables/";

/// Resolves a `$ref`. Any other value is returned unchanged.
fn resolve_ref<'d>(document: &'d Value, value: &'d Value) -> &'d Value {
    let Some(reference) = value.get("$ref") else { return value };
    document.pointer(reference.as_str().unwrap().strip_prefix('#').unwrap()).unwrap()
}

/// All operations, with parameter references resolved.
fn operations(document: &Value) -> Vec<Operation> {
    let mut operations = Vec::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        let item = item.as_object().unwrap();
        let is_uri = path.starts_with("/ngsi-ld/") && !path.contains("Contexts");
        let path = path.split('/').map(|segment| match segment {
            "{id}" if is_uri => "urn:a:999",
            "{name}" | "{type}" if is_uri => "a999",
            "{name}" if path.starts_with(TABLES) => "a999",
            "{destination}" => "127.0.0.1:999",
            // No user may manage the users of another tenant.
            "{tenant}" => "edge",
            _ if segment.starts_with('{') => "999",
            _ => segment,
        });
        let path = path.collect::<Vec<_>>().join("/");
        for (method, operation) in item.iter().filter(|(name, _)| *name != "parameters") {
            let mut value = operation.clone();
            let parameters = [item.get("parameters"), operation.get("parameters")].into_iter().flatten();
            let parameters = parameters.flat_map(|list| list.as_array().unwrap());
            value["parameters"] = parameters.map(|parameter| resolve_ref(document, parameter).clone()).collect();
            operations.push(Operation { method: method.to_ascii_uppercase(), path: path.clone(), value });
        }
    }
    operations
}

impl Operation {
    fn has_parameter(&self, parameter: &str) -> bool {
        let parameters = self.value["parameters"].as_array().unwrap();
        parameters.iter().any(|one| one["name"] == parameter && one["in"] != "path")
    }

    fn documents_status(&self, status: u16) -> bool {
        self.value["responses"].get(status.to_string()).is_some()
    }

    /// The roles that grant access, or `None` if the operation does not accept Basic credentials.
    fn roles(&self) -> Option<Vec<&str>> {
        let basic: Vec<_> =
            self.value["security"].as_array()?.iter().filter_map(|requirement| requirement.get("basic")).collect();
        let roles = basic.iter().flat_map(|roles| roles.as_array().unwrap()).map(|role| role.as_str().unwrap());
        (!basic.is_empty()).then(|| roles.collect())
    }

    /// Builds a request with `query`. If the operation needs a body, `[]` is sent as a placeholder.
    fn call(&self, gateway: &Gateway, query: &str) -> TestRequest {
        // Bulk updates and deletes require a source or a time range.
        let select = if self.has_parameter("revert") { "dateFrom=1970-01-01&" } else { "" };
        let call = gateway.call(&self.method, &format!("{}?{select}{query}", self.path));
        let call = call.header("Accept", "application/json");
        if self.value.get("requestBody").is_some() { call.body(self.media_type(), "[]") } else { call }
    }

    /// The media type of the request body.
    fn media_type(&self) -> &str {
        self.value["requestBody"]["content"].as_object().unwrap().keys().next().unwrap()
    }

    /// Asserts that the response status is documented and, for an error, that its code is too.
    #[track_caller]
    fn check(&self, document: &Value, response: &TestResponse) {
        let status = response.status;
        assert!(
            self.documents_status(status),
            "{} {}: {status} is not documented: {}",
            self.method,
            self.path,
            response.text()
        );
        if status >= 400 {
            response.assert_error_format();
        }
        // InfluxDB's errors have no identifier.
        if status >= 400 && !self.path.starts_with("/influx/") {
            let schemas = &document["components"]["schemas"];
            let (known_errors, field) = if self.path.starts_with("/ngsi-ld/") {
                (&schemas["ProblemDetails"]["properties"]["type"]["enum"], "type")
            } else {
                (&schemas["Error"]["properties"]["error"]["anyOf"][0]["enum"], "error")
            };
            let error = response.json()[field].clone();
            assert!(known_errors.as_array().unwrap().contains(&error), "{} {}: {error}", self.method, self.path);
        }
    }
}

async fn document(gateway: &Gateway) -> Value {
    let response = gateway.get("/openapi.json").anonymous().await.expect(200);
    assert_eq!(response.header("content-type"), Some("application/json"));
    response.json()
}

#[tokio::test]
async fn document_is_public_and_names_the_server_url() {
    let gateway = Gateway::start().await;
    let served = document(&gateway).await;
    assert_eq!(served["openapi"], "3.1.0");
    assert_eq!(served["servers"][0]["url"], format!("http://{}", gateway.addr));
    let gateway = Gateway::with_config("[http]\npublic_url = 'https://site.example/edge1/'\n").await;
    assert_eq!(document(&gateway).await["servers"][0]["url"], "https://site.example/edge1");
}

#[tokio::test]
async fn undocumented_methods_return_405_with_allow() {
    let gateway = Gateway::start().await;
    let document = document(&gateway).await;
    let operations = operations(&document);
    let paths: BTreeSet<_> = operations.iter().map(|operation| &operation.path).collect();
    assert!(paths.len() > 40, "{paths:?}");
    for path in paths {
        let of_path = operations.iter().filter(|operation| &operation.path == path);
        let documented: BTreeSet<_> = of_path.map(|operation| operation.method.as_str()).collect();
        for method in ["GET", "POST", "PUT", "DELETE", "PATCH", "OPTIONS", "TRACE", "BREW"] {
            // NGSI-LD responds to OPTIONS on every path; `ngsi::contexts::protocol` tests that.
            if documented.contains(method) || method == "OPTIONS" && path.starts_with("/ngsi-ld/") {
                continue;
            }
            let response = gateway.call(method, path).await;
            let allowed: Vec<_> = response.header("allow").unwrap_or_default().split(", ").map(str::to_owned).collect();
            response.expect_error(405, "not allowed here");
            assert_eq!(allowed.iter().map(String::as_str).collect::<BTreeSet<_>>(), documented, "{method} {path}");
            assert_eq!(allowed.len(), documented.len(), "{method} {path}: {allowed:?}");
        }
        let head = gateway.call("HEAD", path).await;
        assert_eq!(head.status == 405, !documented.contains("GET"), "HEAD {path}: {}", head.status);
        assert!(head.body.is_empty());
    }
    for path in ["/", "/openapi", "/alarm/alarms/1/2", "/inventory/managedObjects/1/childDevices/2/3"] {
        gateway.get(path).await.expect_error(404, "nothing at this path");
    }
}

#[tokio::test]
async fn responses_are_documented_for_callers_with_and_without_roles() {
    let gateway = Gateway::start().await;
    let document = document(&gateway).await;
    gateway.add_user("edge", "norole", "").await;
    for operation in operations(&document) {
        operation.check(&document, &operation.call(&gateway, "token=x").anonymous().await);
        if operation.roles().is_some() {
            operation.check(&document, &operation.call(&gateway, "").user("norole", PASSWORD).await);
            operation.check(&document, &operation.call(&gateway, "").await);
        }
    }
}

#[tokio::test]
async fn documented_errors_can_be_provoked() {
    let limits = "[limits]\nbody_bytes = 4096\nbulk_bytes = 4096\nbinary_bytes = 4096\n[plugins]\nmax_bytes = 65536\n";
    let gateway = Gateway::with_config(limits).await;
    let document = document(&gateway).await;
    let large = format!("{{\"x\":\"{}\"}}", "x".repeat(70_000));
    let mut provoked = 0;
    let mut provoke = async |operation: &Operation, call: TestRequest| {
        let response = call.await;
        operation.check(&document, &response);
        provoked += 1;
        response
    };
    for operation in operations(&document).iter().filter(|operation| operation.roles().is_some()) {
        if operation.value.get("requestBody").is_some() {
            // Parameters are validated before the body.
            let query = if operation.has_parameter("name") { "name=x" } else { "" };
            let call = operation.call(&gateway, query).body(operation.media_type(), large.clone());
            // No setting lowers the limit of a table or a revision. Other tests reach them.
            if !operation.path.starts_with(TABLES) && !operation.path.ends_with("/revisions") {
                provoke(operation, call).await.expect_error(413, "The body must have at most");
            }
            let takes_gzip = operation.path.starts_with("/influx/") && operation.path.ends_with("/write");
            let (encoding, reason) =
                if takes_gzip { ("br", "must be gzip") } else { ("gzip", "must be sent uncompressed") };
            let call = operation.call(&gateway, query).header("Content-Encoding", encoding);
            provoke(operation, call).await.expect_error(415, reason);
        } else if operation.path.contains("999") && operation.documents_status(404) {
            // Each resource has its own message, but the 404 must not be the one for an unknown route.
            let body = provoke(operation, operation.call(&gateway, "")).await.expect(404).text();
            assert!(!body.contains("nothing at this path"), "{} {}: {body}", operation.method, operation.path);
        }
        if operation.has_parameter("pageSize") && !operation.path.contains("999") {
            provoke(operation, operation.call(&gateway, "pageSize=x")).await.expect_error(422, "pageSize: must be");
        }
        if operation.has_parameter("X-Cumulocity-Processing-Mode") {
            let call = operation.call(&gateway, "").header("X-Cumulocity-Processing-Mode", "EAGER");
            provoke(operation, call).await.expect_error(422, "X-Cumulocity-Processing-Mode: must be");
        }
        if operation.method != "GET" {
            let call = operation.call(&gateway, "").header("Origin", "https://elsewhere.example");
            provoke(operation, call).await.expect_error(403, "from other sites");
        }
    }
    assert!(provoked > 100, "{provoked}");
}

// The document has a single schema for ids.
#[tokio::test]
async fn ids_in_bodies_follow_the_documented_schema() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    for (id, status) in [
        (json!(device), 201),
        (json!(device.parse::<u64>().unwrap()), 201),
        (json!(format!("+{device}")), 422),
        (json!(format!(" {device}")), 422),
        (json!(-1), 422),
        (json!(9_223_372_036_854_775_808_u64), 422),
    ] {
        let subscription =
            json!({"context": "mo", "source": {"id": id}, "subscription": format!("Sub{}", id.is_string())});
        let mut object = measurement(&device, "t", 1);
        (object["text"], object["severity"]) = (json!("hot"), json!("MAJOR"));
        (object["source"]["id"], object["deviceId"]) = (id.clone(), id.clone());
        for (path, body) in [
            ("/notification2/subscriptions", &subscription),
            ("/measurement/measurements", &object),
            ("/event/events", &object),
            ("/alarm/alarms", &object),
            ("/devicecontrol/operations", &object),
        ] {
            let response = gateway.post(path, body).await;
            if status == 422 { drop(response.expect_error(422, "d: must be ")) } else { drop(response.expect(status)) }
        }
    }
}
