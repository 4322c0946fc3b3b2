//! API clients and tokens of the Messaging API.

use std::fs;
use std::process::Output;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde_json::{Value, json};

use super::{Gateway, PASSWORD, TestRequest};

impl Gateway {
    /// Creates an API client with access to topics such as `weather/a/#`, and returns its API key.
    pub(crate) async fn api_client(&self, id: &str, publish: &[&str], subscribe: &[&str]) -> String {
        let entry = |action: &str, topic: &str| {
            let (stream, topic) = topic.split_once('/').unwrap();
            json!({"action": action, "stream": stream, "topic": topic})
        };
        let publish = publish.iter().map(|topic| entry("publish", topic));
        let acl: Value = publish.chain(subscribe.iter().map(|topic| entry("subscribe", topic))).collect();
        let path = format!("/tidegate/v1/api-clients/{id}");
        let status = self.put(&path, &json!({"acl": acl})).await.status;
        assert!(matches!(status, 200 | 201), "{status}");
        let response = self.post(&format!("{path}/key"), &json!({})).await.expect(200).json();
        response["apikey"].as_str().unwrap().to_owned()
    }

    /// Requests a REST token with curl's default media type, as real clients do.
    pub(crate) fn request_rest_token(&self, key: &str, request: &Value) -> TestRequest {
        let call = self.call("POST", "/auth/v0/token").anonymous().header("apikey", key);
        call.body("application/x-www-form-urlencoded", request.to_string())
    }

    /// Requests an MQTT token, also with curl's default media type.
    pub(crate) fn request_mqtt_token(&self, rest_token: &str, request: &Value) -> TestRequest {
        let call = self.call("POST", "/datastreams/v0/mqtt/token").bearer(rest_token);
        call.body("application/x-www-form-urlencoded", request.to_string())
    }

    /// Returns an MQTT token for `client_id` with all permissions of the API client `tenant`.
    pub(crate) async fn mqtt_token(&self, tenant: &str, key: &str, client_id: &str) -> String {
        let rest_token = self.request_rest_token(key, &json!({"tenant": tenant})).await.expect(200).text();
        self.request_mqtt_token(&rest_token, &json!({"tenant": tenant, "id": client_id})).await.expect(200).text()
    }
}

/// Gives `to` the signing keys, streams and API clients of `from`, so that both accept the same tokens. This restarts
/// `to`, which changes its MQTT port.
pub(crate) async fn share_messaging_setup(from: &Gateway, to: &mut Gateway) {
    to.stop().await;
    for key in ["keys/messaging-rest.key", "keys/messaging-mqtt.key"] {
        fs::copy(from.data_dir().join(key), to.data_dir().join(key)).unwrap();
    }
    to.start_process().await;
    let (succeeded, _, stderr) = copy_messaging_setup(from, to, &[]);
    assert!(succeeded, "{stderr}");
}

/// Runs `tidegate messaging copy`. Returns whether it succeeded, its stdout and its stderr.
pub(crate) fn copy_messaging_setup(from: &Gateway, to: &Gateway, options: &[&str]) -> (bool, String, String) {
    let mut command = from.cli_command(&["messaging", "copy", "--to", &format!("http://{}", to.addr)], "");
    let Output { status, stdout, stderr } =
        command.args(options).env("TIDEGATE_TO_PASSWORD", PASSWORD).output().unwrap();
    (status.success(), String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
}

/// Decodes a token's claims with the standard base64 alphabet, as real clients do.
pub(crate) fn claims(token: &str) -> Value {
    serde_json::from_slice(&STANDARD_NO_PAD.decode(token.split('.').nth(1).unwrap()).unwrap()).unwrap()
}
