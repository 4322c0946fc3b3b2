#![allow(clippy::unwrap_used, reason = "tests")]
use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::parser::ParseOk;

use super::*;
use crate::log::{Qos, RecordLocation};

fn publication(key: &str, payload: Option<&str>, retained: bool) -> StreamPublication {
    let location = RecordLocation { origin: "dsh".into(), partition: 0, offset: 0 };
    let payload = payload.map(|payload| Bytes::from(payload.to_owned()));
    StreamPublication { key: key.into(), payload, retained, qos: Qos::Reliable, location, time_ms: 0 }
}

/// Drains the inbox and formats each message as `topic=payload`, with a `*` appended if it has the retain flag.
fn drain(live: &LiveStream, inbox: &SubscriberInbox) -> Vec<String> {
    let mut packets = Vec::new();
    while let Some(item) = inbox.pop_batch(usize::MAX, &mut packets) {
        let InboxItem::Latest(mut latest) = item else { panic!("unexpected missed ranges") };
        while live.next_latest(&mut latest, &mut packets) {}
    }
    let text = |packet: &Bytes| match MqttPacket::from_bytes_v3(packet).unwrap() {
        ParseOk::Packet(MqttPacket::Publish3(message), _) => {
            let payload = String::from_utf8(message.payload).unwrap();
            format!("{}={payload}{}", message.topic_name, if message.retain { "*" } else { "" })
        }
        other => panic!("expected a PUBLISH packet, got {other:?}"),
    };
    packets.iter().map(text).collect()
}

#[test]
fn subscriber_gets_latest_values_then_each_message_once() {
    let (live, inbox) = (LiveStream::new("s", usize::MAX), Arc::default());
    live.forward(publication("a", Some("1"), true));
    live.forward(publication("a/b", Some("2"), true));
    live.forward(publication("a/c", Some("never seen"), false));
    for filter in ["a/#", "+", "a/b"] {
        live.subscribe(filter, &inbox);
    }
    assert_eq!(drain(&live, &inbox), ["/tt/s/a=1*", "/tt/s/a/b=2*"]);
    live.forward(publication("a", Some("3"), false));
    live.forward(publication("a/b", None, true));
    live.forward(publication("a/b", Some(""), false));
    assert_eq!(drain(&live, &inbox), ["/tt/s/a=3", "/tt/s/a/b=", "/tt/s/a/b="]);

    // A value that changes while latest values are pending is delivered once, as a live message.
    live.forward(publication("a", Some("4"), true));
    assert_eq!(drain(&live, &inbox), ["/tt/s/a=4"]);
    live.subscribe("a/#", &inbox);
    live.forward(publication("a", Some("5"), true));
    assert_eq!(drain(&live, &inbox), ["/tt/s/a=5"]);

    live.unsubscribe("a/#", &inbox);
    live.forward(publication("a/x", Some("6"), false));
    live.forward(publication("a", Some("7"), false));
    assert_eq!(drain(&live, &inbox), ["/tt/s/a=7"]);
    live.unsubscribe("+", &inbox);
    live.unsubscribe("a/b", &inbox);
    assert!(live.state().subscribers.child("a").is_none() && live.state().subscribers.child("+").is_none());
}

#[test]
fn wildcard_publication_is_delivered_once_per_expanded_topic() {
    let (live, inbox) = (LiveStream::new("s", usize::MAX), Arc::default());
    live.forward(publication("a/#", Some("1"), true));
    live.forward(publication("a/x", Some("2"), true));
    // The filter `#` does not receive `a/#`, although it matches the topics on which the other filters do.
    for filter in ["#", "a/+", "+/y", "a/y/#", "a/x"] {
        live.subscribe(filter, &inbox);
    }
    assert_eq!(drain(&live, &inbox), ["/tt/s/a/x=2*", "/tt/s/a/=1*", "/tt/s/a/y=1*"]);
    live.forward(publication("a/#", Some("3"), false));
    assert_eq!(drain(&live, &inbox), ["/tt/s/a/=3", "/tt/s/a/x=3", "/tt/s/a/y=3"]);
}

#[test]
fn latest_values_have_full_topics() {
    let live = LiveStream::new("s", usize::MAX);
    for number in 0..1_000 {
        live.forward(publication(&format!("a/{number}"), Some("1"), true));
    }
    live.forward(publication("#", Some("2"), true));
    let latest = live.latest("#");
    assert_eq!((latest.len(), &*latest[0].0, &*latest[1].0), (1_001, "/tt/s", "/tt/s/a/0"));
    assert_eq!(live.latest("b/c")[0].0, "/tt/s/b/c");
    assert_eq!(&*live.latest("a/7")[0].1.payload, b"1");
    assert!(live.latest("a/#/b").is_empty(), "the filter is invalid");
}

#[test]
fn page_search_is_bounded_and_resumable() {
    let live = LiveStream::new("s", usize::MAX);
    for number in 0..MAX_PAGE_KEYS {
        live.forward(publication(&format!("{number:05}/common"), Some("1"), true));
    }
    live.forward(publication("last/rare", Some("2"), true));
    let (page, cursor) = live.latest_page("+/rare", None, 10);
    assert!(page.is_empty() && cursor.is_some());
    let (page, cursor) = live.latest_page("+/rare", cursor, 10);
    assert_eq!((&*page[0].0, cursor), ("/tt/s/last/rare", None));
}
