//! The fields of a target: invalid ones are refused, and the command line can set each of them.

use super::*;
use crate::harness::MockBroker;

#[tokio::test]
async fn invalid_targets_are_refused_with_the_field() {
    const SECRET: &str = "s3cret!";
    let (gateway, _) = start_gateway("").await;
    gateway.put("/tidegate/v1/streams/weather", &json!({})).await.expect(201);
    let (endpoint, broker) = (MockEndpoint::start().await, MockBroker::start().await);
    let (http, https) = (endpoint.url("/in"), format!("https://{}/in", endpoint.addr));
    let (mqtt, mqtts) = (format!("mqtt://{}/t", broker.addr), format!("mqtts://{}/t", broker.addr));
    let stream = "stream:weather/t".to_owned();
    let ca = TestCa::new();
    let pem = |name| std::fs::read_to_string(ca.file(name)).unwrap();
    let uplink = |without: &str| {
        let mut push = json!({"format": "cumulocity", "gatewayId": "box1", "user": "t1/box", "password": SECRET});
        push.as_object_mut().unwrap().remove(without);
        push
    };
    let proxy = |url: String| json!({"proxy": {"url": url}});

    let mut cases = vec![
        (&http, json!({"format": "xml"}), "push.format"),
        (&http, json!({"formats": "raw"}), "formats"),
        (&mqtt, json!({"format": "influx"}), "push.format"),
        (&stream, json!({"format": "influx"}), "push.format"),
        (&mqtt, uplink(""), "push.format"),
        (&http, uplink("gatewayId"), "gatewayId"),
        (&http, uplink("user"), "user"),
        (&http, uplink("password"), "password"),
        (&http, json!({"gatewayId": "box1"}), "push.gatewayId"),
        (&http, json!({"contentType": "text/plain"}), "push.contentType"),
        (&http, json!({"format": "raw", "contentType": "a/b\r\nX-Other: 1"}), "push.contentType"),
        (&mqtt, json!({"batch": {}}), "push.batch"),
        (&mqtt, json!({"gzip": true}), "push.gzip"),
        (&http, json!({"batch": {"maxMessages": 0}}), "push.batch.maxMessages"),
        (&http, json!({"batch": {"maxMessages": 1001}}), "push.batch.maxMessages"),
        (&http, json!({"batch": {"maxBytes": 0}}), "push.batch.maxBytes"),
        (&http, json!({"batch": {"maxDelayMs": -1}}), "push.batch.maxDelayMs"),
        (&http, json!({"batch": {"encoding": "csv"}}), "push.batch.encoding"),
        (&http, json!({"batch": {"size": 1}}), "size"),
        (&http, json!({"maxPerSecond": 0}), "push.maxPerSecond"),
        (&http, json!({"maxMessageBytes": 0}), "push.maxMessageBytes"),
        (&http, json!({"maxInFlight": 2}), "push.maxInFlight"),
        (&mqtt, json!({"maxInFlight": 0}), "push.maxInFlight"),
        (&http, json!({"deadLetters": "yes"}), "push.deadLetters"),
        (&http, json!({"password": SECRET}), "user"),
        (&http, json!({"retained": true}), "push.retained"),
        (&http, json!({"clientId": "box"}), "push.clientId"),
        (&http, json!({"webSocket": "/mqtt"}), "push.webSocket"),
        (&mqtt, json!({"webSocket": "mqtt"}), "push.webSocket"),
        (&mqtt, json!({"keepAliveSeconds": 65_536}), "push.keepAliveSeconds"),
        (&mqtt, json!({"will": {"topic": "a/#", "payload": "gone"}}), "push.will.topic"),
        (&mqtt, json!({"will": {"topic": "a", "payload": "gone", "qos": 3}}), "push.will.qos"),
        (&mqtts, json!({"clientId": "box", "sasKey": SECRET}), "push.sasKey"),
        (&http, json!({"tls": {"ca": pem("ca.pem")}}), "push.tls"),
        (&https, json!({"tls": {"ca": "not PEM"}}), "push.tls.ca"),
        (&https, json!({"tls": {"alpn": ["h2"]}}), "alpn"),
        (&mqtts, json!({"tls": {"certificate": pem("ca.pem")}}), "key"),
        (&mqtts, json!({"tls": {"certificate": pem("ca.pem"), "key": SECRET}}), "push.tls.key"),
        (&http, proxy(format!("socks5://{}", endpoint.addr)), "push.proxy.url"),
        (&http, proxy(format!("http://box:{SECRET}@{}", endpoint.addr)), "push.proxy.url"),
        (&stream, json!({"user": "box"}), "push.user: is for endpoints with https://, http://, mqtt:// or mqtts://"),
        (&stream, json!({"qos": 2}), "push.qos: must be 0 or 1 for a stream"),
        (&mqtt, json!({"gatewayId": "box1"}), "push.gatewayId: is for the format cumulocity only"),
        (&mqtt, json!({"password": "ä".repeat(32_768)}), "push.password: must have at most 65535 bytes"),
        (&mqtt, json!({"clientId": "box", "sasKey": [SECRET]}), "push.sasKey: must be a string"),
        (&http, json!({"format": "influx", "batch": {"encoding": "lines"}}), "push.batch.encoding: is determined"),
        (&stream, proxy(endpoint.url("")), "push.proxy"),
    ];
    let uris = [&http, &mqtt, &stream].map(|uri| ["/{serial}", "/{api}{Device}"].map(|rest| format!("{uri}{rest}")));
    cases.extend(uris.iter().flatten().map(|uri| (uri, json!({}), "placeholder")));
    let (query, precision) = (format!("{http}?a={{serial}}"), format!("{http}?precision=h"));
    cases.extend([(&query, json!({}), "placeholder"), (&precision, json!({"format": "influx"}), "precision")]);

    let mut mismatches = Vec::new();
    for (index, (uri, mut push, expected)) in cases.into_iter().enumerate() {
        push["uri"] = uri.as_str().into();
        let request = json!({"subscription": "Sub1", "subscriber": format!("sub{index}"), "push": push});
        let response = gateway.post(PATH, &request).await;
        let text = response.text();
        if response.status != 422 || !text.contains(expected) || text.contains(SECRET) {
            mismatches.push(format!("{push}: expected {expected}, got {} {text}", response.status));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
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
