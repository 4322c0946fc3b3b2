//! The fields of a target: invalid ones are refused, and the command line can set each of them.

use super::*;
use crate::harness::MockBroker;

#[tokio::test]
async fn invalid_targets_are_refused_with_the_field() {
    const SECRET: &str = "s3cret!";
    let (gateway, _) = start_gateway("").await;
    let (endpoint, broker) = (MockEndpoint::start().await, MockBroker::start().await);
    let mqtt = format!("mqtt://{}/t", broker.addr);
    for (push, reason) in [
        (json!({"uri": endpoint.url("/in"), "password": SECRET}), "push.user: is required with a password"),
        (json!({"uri": mqtt, "clientId": "box", "sasKey": [SECRET]}), "push.sasKey: must be a string"),
    ] {
        let request = json!({"subscription": "Sub1", "subscriber": "subA", "push": push});
        let response = gateway.post(PATH, &request).await;
        assert!(!response.text().contains(SECRET), "{}", response.text());
        response.expect_error(422, reason);
    }
    assert_eq!(describe(&gateway, PATH).await["consumers"], json!([]));
    assert_eq!((endpoint.connections(), broker.connections()), (0, 0));
}

#[tokio::test]
async fn set_changes_fields_that_have_no_option() {
    let (gateway, _) = start_gateway("").await;
    let broker = MockBroker::start().await;
    let uri = format!("mqtt://{}/t", broker.addr);
    let push = json!({"uri": uri, "maxInFlight": 5});
    let request = json!({"subscription": "Sub1", "subscriber": "cloud", "paused": true, "push": push});
    gateway.post(PATH, &request).await.expect(201);
    std::fs::write(gateway.path("payload"), "0\n").unwrap();
    let update = |assignments: &[&str]| {
        let mut command = gateway.cli_command(&["output", "update", "cloud"], "");
        command.args(assignments.iter().flat_map(|assignment| ["--set", *assignment]));
        String::from_utf8(command.output().unwrap().stderr).unwrap()
    };

    assert_eq!(update(&["keepAliveSeconds=60", "maxInFlight=null", "clientId=\"42\""]), "");
    assert_eq!(update(&["will.topic=state=gone", "will.payload=@payload"]), "");
    let too_deep = format!("{}a=1", "a.".repeat(16));
    for (assignment, expected) in [
        ("qos", "--set needs FIELD=VALUE"),
        ("will.=1", "1 to 16 names"),
        (&too_deep, "1 to 16 names"),
        ("password=@missing", "cannot read missing"),
        ("keepAlive=1", "push.keepAlive: is not a known field"),
    ] {
        let error = update(&["qos=0", assignment]);
        assert!(error.contains(expected), "{assignment}: {error}");
    }
    let expected = json!({
        "uri": uri, "headers": {}, "mqttVersion": "mqtt5.0", "qos": 1, "keepAliveSeconds": 60, "clientId": "42",
        "will": {"topic": "state=gone", "payload": "0"},
    });
    assert_eq!(describe(&gateway, PATH).await["consumers"][0]["push"], expected);
}
