//! Looking at messages without consuming them: `/tidegate/v1/live`, the last messages of MQTT topics, and backlogs.

use std::collections::BTreeMap;

use flowsdk::mqtt_serde::mqttv5::Property;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::TcpStream;

use crate::harness::{
    Gateway, Mqtt5Client, Mqtt5Login, PASSWORD, USER, basic_auth, eventually, measurement, measurement_subscription,
    publication, value_of, with_timeout,
};

const LIVE: &str = "/tidegate/v1/live";
const MQTT: &str = "/tidegate/v1/mqtt";
const BACKLOG: &str = "/tidegate/v1/topics/persistent/Sub1/messages";

pub(crate) struct LiveStream(Lines<BufReader<TcpStream>>);

impl LiveStream {
    pub(crate) async fn open(gateway: &Gateway, user: &str, query: &str) -> Self {
        Self::try_open(gateway, &basic_auth(user, PASSWORD).1, query).await.unwrap()
    }

    /// Returns the status line if the request is refused. HTTP/1.0 keeps chunk lengths out of the response.
    pub(crate) async fn try_open(gateway: &Gateway, authorization: &str, query: &str) -> Result<Self, String> {
        let mut socket = TcpStream::connect(gateway.addr).await.unwrap();
        let request = format!("GET {LIVE}?{query} HTTP/1.0\r\nAuthorization: {authorization}\r\n\r\n");
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut stream = Self(BufReader::new(socket).lines());
        let status = stream.next_text().await.unwrap();
        if !status.contains(" 200 ") {
            return Err(status);
        }
        while !stream.next_text().await.unwrap().is_empty() {}
        assert_eq!(stream.next().await, json!({"type": "ready"}));
        Ok(stream)
    }

    async fn next_text(&mut self) -> Option<String> {
        with_timeout("a line", self.0.next_line()).await.unwrap()
    }

    /// The next line that is not a heartbeat.
    pub(crate) async fn next(&mut self) -> Value {
        let next = async {
            loop {
                let line: Value = serde_json::from_str(&self.next_text().await.unwrap()).unwrap();
                if line["type"] != "heartbeat" {
                    return line;
                }
            }
        };
        with_timeout("a line with data", next).await
    }

    /// Reads until `count` messages have been shown or skipped, and returns those that were shown.
    pub(crate) async fn sample_of(&mut self, count: u64) -> Vec<Value> {
        let (mut shown, mut skipped) = (Vec::new(), 0);
        while shown.len() as u64 + skipped < count {
            match self.next().await {
                line if line["type"] == "skipped" => skipped += line["count"].as_u64().unwrap(),
                line => shown.push(line),
            }
        }
        assert_eq!(shown.len() as u64 + skipped, count);
        shown
    }

    pub(crate) async fn wait_for_end(mut self) {
        with_timeout("the end of the stream", async { while self.next_text().await.is_some() {} }).await;
    }
}

async fn publisher(gateway: &Gateway, user: &str) -> Mqtt5Client {
    Mqtt5Login::new("plug").user(user, PASSWORD).connect(gateway.listener_addr("mqtt")).await
}

/// Publishes with QoS 0, and waits until the broker has processed all of it.
async fn publish_all(client: &mut Mqtt5Client, topics: impl IntoIterator<Item = String>, retain: bool) {
    for (index, topic) in topics.into_iter().enumerate() {
        let mut message = publication(&topic, 0, index.to_string());
        message.retain = retain;
        client.start_publishing(message).await;
    }
    client.ping().await;
}

async fn get(gateway: &Gateway, path: &str) -> Value {
    gateway.get(path).await.expect(200).json()
}

fn column(list: &Value, pointer: &str) -> Value {
    list.as_array().unwrap().iter().map(|element| element.pointer(pointer).cloned().unwrap_or_default()).collect()
}

/// Follows `next` through all pages of `/mqtt/topics`.
async fn list_topics(gateway: &Gateway, query: &str) -> Value {
    let (mut topics, mut after) = (Vec::new(), String::new());
    loop {
        let mut page = get(gateway, &format!("{MQTT}/topics?{query}{after}")).await;
        topics.append(page["topics"].as_array_mut().unwrap());
        let Some(next) = page["next"].as_str() else { return topics.into() };
        after = format!("&after={next}");
    }
}

async fn backlog_values(gateway: &Gateway, path: &str) -> Vec<u64> {
    let listed = get(gateway, path).await;
    listed["messages"].as_array().unwrap().iter().map(|message| value_of(&message["body"])).collect()
}

#[tokio::test]
async fn topic_tree_merges_retained_and_recent_messages() {
    let mut gateway = Gateway::start().await;
    let mut client = publisher(&gateway, USER).await;
    for topic in ["/lead", "a", "a/b/c", "a-b", "a/old", "a/both", "z/Plug"] {
        client.retain(topic, "stored").await;
    }
    gateway.restart().await;
    let mut client = publisher(&gateway, USER).await;
    for topic in ["a/both", "a/", "a/new/x", "m/plug", "a-b/c"] {
        client.publish(topic, 1, "recent").await;
    }
    client.retain("a/deleted", "x").await;
    client.retain("a/deleted", "").await;
    for limit in [1, 2, 100] {
        let root = list_topics(&gateway, &format!("limit={limit}")).await;
        assert_eq!(column(&root, "/topic"), json!(["", "a", "a-b", "m", "z"]));
        assert_eq!(column(&root, "/hasChildren"), json!([true, true, true, true, true]));
        let level = list_topics(&gateway, &format!("prefix=a/&limit={limit}")).await;
        assert_eq!(column(&level, "/topic"), json!(["a/", "a/b", "a/both", "a/new", "a/old"]));
        assert_eq!(column(&level, "/hasChildren"), json!([false, true, false, true, false]));
        assert_eq!(column(&level, "/message/payload"), json!(["recent", null, "recent", null, "stored"]));
        assert_eq!(column(&level, "/message/clientId"), json!(["plug", null, "plug", null, null]));
        let found = list_topics(&gateway, &format!("search=PLUG&limit={limit}")).await;
        assert_eq!(column(&found, "/topic"), json!(["m/plug", "z/Plug"]));
        let found = list_topics(&gateway, &format!("prefix=a/&search=o&limit={limit}")).await;
        assert_eq!(column(&found, "/message/payload"), json!(["recent", "stored"]));
    }
    let last = get(&gateway, &format!("{MQTT}/messages?filter=a/%2B")).await["messages"].take();
    assert_eq!(column(&last, "/topic"), json!(["a/", "a/both", "a/old"]));
    assert_eq!(column(&last, "/retained"), json!([false, false, true]));

    // The cut falls within a character.
    client.publish("long", 1, format!("x{}", "ä".repeat(5_000))).await;
    client.publish("binary", 1, [1, 255]).await;
    let last = get(&gateway, &format!("{MQTT}/messages?limit=2")).await["messages"].take();
    assert_eq!((&last[0]["payloadBase64"], &last[0]["truncated"]), (&json!("Af8="), &json!(false)));
    assert_eq!((&last[1]["bytes"], &last[1]["truncated"]), (&json!(10_001), &json!(true)));
    assert_eq!(last[1]["payload"].as_str().unwrap().len(), 4_095);

    let mut brief = publication("brief", 1, "x");
    brief.properties.push(Property::MessageExpiryInterval(1));
    client.publish_packet(brief).await;
    let is_gone = async || (list_topics(&gateway, "search=brief").await == json!([])).then_some(());
    eventually("the message has expired", is_gone).await;
}

#[tokio::test]
async fn recent_topics_are_limited_and_shared_among_tenants() {
    let gateway = Gateway::with_config("[limits]\nprofile = 'small'").await;
    let mut client = publisher(&gateway, USER).await;
    publish_all(&mut client, (0..1_200).map(|number| format!("t{number:04}")), false).await;
    let kept = list_topics(&gateway, "limit=1000").await;
    assert_eq!((kept.as_array().unwrap().len(), &kept[0]["topic"]), (1_000, &json!("t0200")));
    for tenant in ["north", "south"] {
        let user = gateway.tenant(tenant).await;
        publisher(&gateway, &user).await.publish(tenant, 1, "x").await;
        let own = gateway.get(&format!("{MQTT}/topics")).user(&user, PASSWORD).await.expect(200).json();
        assert_eq!(column(&own["topics"], "/topic"), json!([tenant]));
    }
    assert_eq!(list_topics(&gateway, "limit=1000").await.as_array().unwrap().len(), 666);

    // Retained topics are found across the steps of a scan, although few of them are still recent.
    publish_all(&mut client, (0..1_200).map(|number| format!("r/{number:04}")), true).await;
    for (query, count) in [("prefix=r/&limit=500", 1_200), ("search=r/&limit=500", 1_200), ("search=00&prefix=r/", 120)]
    {
        assert_eq!(list_topics(&gateway, query).await.as_array().unwrap().len(), count, "{query}");
    }
    let newest = get(&gateway, &format!("{MQTT}/messages?limit=2")).await;
    assert_eq!(column(&newest["messages"], "/topic"), json!(["r/1199", "r/1198"]));

    for number in 0..600 {
        let mut message = publication(&format!("large/{number}"), 0, vec![b'x'; 4_096]);
        message.retain = true;
        client.start_publishing(message).await;
    }
    client.ping().await;
    let page = get(&gateway, &format!("{MQTT}/topics?prefix=large/&limit=1000")).await;
    assert!(page["topics"].as_array().unwrap().len() <= 512 && page["next"].is_string(), "a page ends at 2 MiB");
}

#[tokio::test]
async fn nothing_recent_is_kept_without_the_console() {
    let gateway = Gateway::with_config("[console]\nenabled = false").await;
    let mut client = publisher(&gateway, USER).await;
    client.publish("recent", 1, "x").await;
    client.retain("retained", "x").await;
    assert_eq!(column(&list_topics(&gateway, "").await, "/topic"), json!(["retained"]));
    assert_eq!(get(&gateway, "/tidegate/v1/overview").await["mqtt"]["published"], 2, "publications are still counted");
}

#[tokio::test]
async fn mqtt_messages_are_sampled_and_the_rest_is_counted() {
    let gateway = Gateway::start().await;
    let mut client = publisher(&gateway, USER).await;
    let mut stranger = publisher(&gateway, &gateway.tenant("north").await).await;
    client.publish("hall/0", 1, "before").await;
    let mut all = LiveStream::open(&gateway, USER, "mqtt=%23").await;
    let mut hall = LiveStream::open(&gateway, USER, "mqtt=hall/%2B").await;
    stranger.publish("hall/0", 1, "of another tenant").await;
    client.publish("yard", 1, "1").await;
    client.publish("hall/0", 1, "2").await;
    assert_eq!(column(&all.sample_of(2).await.into(), "/payload"), json!(["1", "2"]));
    let line = hall.next().await;
    assert_eq!([&line["type"], &line["topic"], &line["payload"], &line["clientId"]], ["mqtt", "hall/0", "2", "plug"]);

    publish_all(&mut client, (0..3_000).map(|number| format!("hall/{}", number % 300)), false).await;
    for stream in [&mut all, &mut hall] {
        let shown = stream.sample_of(3_000).await;
        assert!(shown.len() < 3_000);
        assert_eq!(shown.last().unwrap()["payload"], "2999", "the newest message is never skipped");
    }
}

#[tokio::test]
async fn watching_a_topic_changes_nothing() {
    let gateway = Gateway::with_config("[limits]\nfan_out_messages = 500").await;
    let device = gateway.device("pump").await;
    let mut subscription = measurement_subscription("Sub1", &device);
    let settings = json!({"value": "/c8y_Reading/R/value", "above": 10});
    subscription["tidegate"] = json!({"filters": [{"plugin": "threshold", "settings": settings}]});
    gateway.subscribe(&subscription).await;
    gateway.add_user("edge", "reader", "ROLE_TIDEGATE_NOTIFICATION_READ").await;
    let mut stream = LiveStream::open(&gateway, "edge/reader", "topic=Sub1").await;
    let mut stranger = LiveStream::open(&gateway, &gateway.tenant("north").await, "topic=Sub1").await;

    gateway.measure(&device, "t", 5).await;
    let body = gateway.measure(&device, "t", 20).await;
    let path = format!("/edge/measurements/{device}");
    assert_eq!(stream.next().await, json!({"type": "message", "path": path, "action": "CREATE", "body": body}));

    // This request would exceed the limit on fan-out if the watcher counted as a consumer.
    let bulk: Vec<_> = (101..=700).map(|value| measurement(&device, "t", value)).collect();
    let request = gateway.post("/measurement/measurements", &json!({"measurements": bulk}));
    request.await.expect(201);
    let shown = stream.sample_of(600).await;
    assert_eq!((shown.len(), value_of(&shown[99]["body"])), (100, 700));
    let topic = get(&gateway, "/tidegate/v1/topics/persistent/Sub1").await;
    assert_eq!((&topic["consumers"], &topic["figures"]["messages"]), (&json!([]), &json!(0)));

    let mut consumer = gateway.consumer("Sub1", "subA").await;
    gateway.measure(&device, "t", 30).await;
    let frame = consumer.receive().await;
    assert_eq!(value_of(&frame.json()), 30);
    assert_eq!(stream.next().await["messageId"], frame.message_id().to_string());
    gateway.wait_for_backlog("Sub1", "subA", 0).await;
    assert_eq!(backlog_values(&gateway, BACKLOG).await, [0; 0], "the watcher holds nothing back");

    gateway.delete("/tidegate/v1/tenants/north").await.expect(204);
    while let Some(line) = stranger.next_text().await {
        assert!(line.contains("heartbeat"), "another tenant received {line}");
    }
}

#[tokio::test]
async fn backlog_is_listed_without_consuming_it() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let mut subscription = measurement_subscription("Sub1", &device);
    gateway.subscribe(&subscription).await;
    subscription["nonPersistent"] = true.into();
    gateway.subscribe(&subscription).await;
    let token = gateway.request_token(&json!({"subscription": "Sub1", "subscriber": "a", "nonPersistent": true})).await;
    let mut consumers = [gateway.consumer("Sub1", "a").await, gateway.consumer_with_token(&token).await.unwrap()];
    gateway.consumer("Sub1", "idle").await.close().await;
    let mut stream = LiveStream::open(&gateway, USER, "topic=Sub1&persistence=non-persistent").await;
    for value in 1..=5 {
        gateway.measure(&device, "t", value).await;
    }
    let mut ids = BTreeMap::new();
    for (consumer, persistence) in consumers.iter_mut().zip(["persistent", "non-persistent"]) {
        let frames = consumer.take(5).await;
        ids.insert(persistence, frames[0].message_id().to_string());
        consumer.ack(&frames[0]).await;
        consumer.ack(&frames[2]).await;
        let path = BACKLOG.replace("persistent", persistence);
        let waiting = async || backlog_values(&gateway, &format!("{path}?subscriber=a")).await;
        eventually("the acknowledged messages are gone", async || (waiting().await == [2, 4, 5]).then_some(())).await;
        assert_eq!(backlog_values(&gateway, &format!("{path}?subscriber=a&limit=2")).await, [2, 4]);
        assert_eq!(backlog_values(&gateway, &format!("{path}?limit=2")).await, [4, 5]);
        gateway.get(&format!("{path}?subscriber=nobody")).await.expect_error(404, "no such consumer");
    }
    assert_eq!(stream.sample_of(5).await[0]["messageId"], ids["non-persistent"]);
    let oldest = get(&gateway, &format!("{BACKLOG}?subscriber=idle&limit=1")).await;
    assert_eq!(column(&oldest["messages"], "/messageId"), json!([ids["persistent"]]));
    assert_eq!(gateway.reconnect("Sub1", "idle").await.take(5).await[0].message_id().to_string(), ids["persistent"]);
    let other_tenant = gateway.get(BACKLOG).user(&gateway.tenant("north").await, PASSWORD).await;
    assert_eq!(other_tenant.expect(200).json(), json!({"messages": []}));
}

#[tokio::test]
async fn backlog_listing_ends_at_4_mib() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.consumer("Sub1", "idle").await.close().await;
    for value in 1..=10 {
        let mut large = measurement(&device, "t", value);
        large["padding"] = "x".repeat(512 << 10).into();
        gateway.post("/measurement/measurements", &large).await.expect(201);
    }
    for query in ["", "?subscriber=idle"] {
        let listed = get(&gateway, &format!("{BACKLOG}{query}")).await;
        assert_eq!(column(&listed["messages"], "/truncated"), json!(vec![true; 8]), "{query}");
    }
}

#[tokio::test]
async fn stream_ends_with_the_login_the_role_or_the_gateway() {
    let mut gateway = Gateway::start().await;
    for name in ["ann", "bob"] {
        gateway.add_user("edge", name, "ROLE_TIDEGATE_MQTT_ADMIN,ROLE_NOTIFICATION_2_ADMIN").await;
    }
    let token = gateway.call("POST", "/tidegate/v1/login").await.expect(200).json()["token"].take();
    let token = token.as_str().unwrap();
    let ending = [
        LiveStream::try_open(&gateway, &format!("Bearer {token}"), "mqtt=a").await.unwrap(),
        LiveStream::open(&gateway, "edge/ann", "mqtt=a").await,
        LiveStream::open(&gateway, "edge/ann", "topic=Sub1").await,
        LiveStream::open(&gateway, "edge/bob", "mqtt=a").await,
    ];
    let mut overview = LiveStream::open(&gateway, "edge/ann", "overview=true").await;
    gateway.delete("/tidegate/v1/login").bearer(token).await.expect(204);
    gateway.put("/user/edge/users/ann", &json!({"roles": []})).await.expect(200);
    gateway.put("/user/edge/users/bob", &json!({"password": "another password"})).await.expect(200);
    for stream in ending {
        stream.wait_for_end().await;
    }
    for _ in 0..2 {
        assert!(overview.next().await["overview"].is_object(), "the overview needs no role");
    }
    gateway.stop().await;
    overview.wait_for_end().await;
}

#[tokio::test]
async fn streams_are_limited_per_user_and_tenant() {
    let gateway = Gateway::start().await;
    let mut streams = Vec::new();
    for name in ["a", "b", "c", "d"] {
        gateway.add_user("edge", name, "ROLE_TIDEGATE_MQTT_ADMIN").await;
        for _ in 0..8 {
            streams.push(LiveStream::open(&gateway, name, "mqtt=a").await);
        }
        gateway.get(&format!("{LIVE}?mqtt=a")).user(name, PASSWORD).await.expect_error(429, "user may have at most 8");
    }
    gateway.get(&format!("{LIVE}?mqtt=a")).await.expect_error(429, "tenant may have at most 32");
    LiveStream::open(&gateway, &gateway.tenant("north").await, "mqtt=a").await;
    streams.pop();
    let login = basic_auth("d", PASSWORD).1;
    eventually("the closed stream is released", async || LiveStream::try_open(&gateway, &login, "mqtt=a").await.ok())
        .await;
}

#[tokio::test]
async fn bad_requests_are_explained() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "norole", "").await;
    for path in [format!("{LIVE}?mqtt=a"), format!("{LIVE}?topic=a"), format!("{MQTT}/topics"), BACKLOG.to_owned()] {
        gateway.get(&path).user("norole", PASSWORD).await.expect(403);
    }
    for (path, expected) in [
        (LIVE.to_owned(), "overview=true"),
        (format!("{LIVE}?overview=yes"), "true or false"),
        (format!("{LIVE}?mqtt=a/%23/b"), "not a valid topic filter"),
        (format!("{LIVE}?topic=a&persistence=disk"), "persistent or non-persistent"),
        (format!("{LIVE}?topic=a&tenant=north"), "tenant"),
        // The mirror's topic has the messages of all tenants.
        (format!("{LIVE}?topic=ngsi-ld:mirror"), "letters"),
        (BACKLOG.replace("Sub1", "ngsi-ld:mirror"), "letters"),
        (format!("{BACKLOG}?limit=1001"), "1 to 1000"),
        (format!("{MQTT}/topics?prefix=a"), "end with a slash"),
        (format!("{MQTT}/topics?prefix=%2B/"), "no wildcards"),
        (format!("{MQTT}/topics?prefix=a/&after=b"), "start with the prefix"),
        (format!("{MQTT}/topics?search={}", "x".repeat(257)), "256 bytes"),
        (format!("{MQTT}/messages?filter=a%2B"), "not a valid topic filter"),
    ] {
        gateway.get(&path).await.expect_error(422, expected);
    }
}

#[tokio::test]
async fn watching_a_queue_without_consumers_uses_up_no_crossing() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let mut subscription = measurement_subscription("Sub1", &device);
    let settings = json!({"value": "c8y_Reading.R", "above": 80, "pass": "crossings"});
    subscription["tidegate"] = json!({"filters": [{"plugin": "threshold", "settings": settings}]});
    gateway.subscribe(&subscription).await;
    let mut stream = LiveStream::open(&gateway, USER, "topic=Sub1").await;
    gateway.measure(&device, "t", 90).await;
    assert_eq!(value_of(&stream.next().await["body"]), 90);

    let mut consumer = gateway.consumer("Sub1", "subA").await;
    for value in [91, 20] {
        gateway.measure(&device, "t", value).await;
    }
    assert_eq!(value_of(&consumer.receive().await.json()), 91);
}
