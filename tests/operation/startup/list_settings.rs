//! Settings with several items can be TOML lists.

use serde_json::json;

use crate::harness::{Gateway, measurement_subscription};

#[tokio::test]
async fn settings_accept_toml_lists() {
    let config = "[http]\ncors_origins = ['https://a.example', 'https://b.example']\n\
        [push]\nallowed_networks = ['127.0.0.2', '127.0.0.1']\n[log]\nfilter = ['warn', 'tidegate=info']\n";
    let gateway = Gateway::with_config(config).await;
    for (origin, is_allowed) in [("https://a.example", true), ("https://b.example", true), ("https://c.example", false)]
    {
        let response = gateway.get("/inventory/managedObjects").header("Origin", origin).await;
        assert_eq!(response.header("access-control-allow-origin"), is_allowed.then_some(origin));
    }
    gateway.subscribe(&measurement_subscription("pumps", &gateway.device("pump").await)).await;
    // No message is produced, so nothing is sent to these addresses.
    for (host, status) in [("127.0.0.3", 422), ("127.0.0.1", 201)] {
        let uri = format!("http://{host}:{}/", gateway.addr.port());
        let consumer = json!({"subscription": "pumps", "subscriber": "cloud", "push": {"uri": uri}});
        gateway.post("/tidegate/v1/consumers", &consumer).await.expect(status);
    }
}
