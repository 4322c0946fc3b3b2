//! What `ROLE_TIDEGATE_CONFIG_READ` shows. `permissions.rs` checks which requests it allows.

use serde_json::json;

use crate::harness::{Gateway, MockEndpoint, PASSWORD};

const SECRET: &str = "hunter2hunter2hunter2";

#[tokio::test]
async fn a_reader_sees_the_site_without_its_secrets() {
    let gateway = Gateway::with_config("[push]\nallowed_networks = ['127.0.0.0/8']").await;
    gateway.add_user("edge", "viewer", "ROLE_TIDEGATE_CONFIG_READ").await;
    let endpoint = MockEndpoint::start().await;
    let uri = endpoint.url(&format!("/bot{SECRET}/send"));
    let push = json!({"uri": uri, "format": "template", "body": SECRET, "headers": {"X-Room": SECRET}});
    let output = json!({"subscriber": "chat", "apis": ["alarms"], "push": push});
    let output = gateway.post("/tidegate/v1/consumers", &output).await.expect(201).json();
    let input = json!({"webhook": {"secret": SECRET}, "decoder": {"plugin": "json", "settings": {"device": SECRET}}});
    gateway.put("/tidegate/v1/inputs/meters", &input).await.expect(201);

    let output_path = format!("consumers/{}", output["id"].as_str().unwrap());
    let host = endpoint.url("/***");
    let pages = [("consumers", "chat"), (&output_path, &host), ("inputs", "meters"), ("inputs/meters", "json")];
    for (path, shown) in pages {
        let path = format!("/tidegate/v1/{path}");
        let complete = gateway.get(&path).await.expect(200).text();
        assert!(complete.contains(SECRET), "{complete}");
        let text = gateway.get(&path).user("viewer", PASSWORD).await.expect(200).text();
        assert!(text.contains(shown) && !text.contains(SECRET), "{text}");
    }
    let list = gateway.get("/user/roles?pageSize=100").await.expect(200).json();
    let role = list["roles"].as_array().unwrap().iter().find(|role| role["id"] == "ROLE_TIDEGATE_CONFIG_READ").unwrap();
    assert!(role["description"].as_str().unwrap().contains("without their secrets"), "{role}");
}
