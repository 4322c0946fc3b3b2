//! The differences between MQTT 3.1 and 3.1.1.

use futures_util::{SinkExt as _, StreamExt as _};

use super::*;
use crate::harness::own_admin;

async fn connect(gateway: &Gateway, id: &str) -> MqttClient {
    let connect = MqttClient::connect_packet(V3_1, 0xC2, &[id, own_admin(), PASSWORD]);
    MqttClient::connect_with_bytes(gateway.listener_addr("mqtt"), &connect).await.unwrap()
}

#[tokio::test]
async fn the_websocket_subprotocol_of_3_1_is_accepted() {
    let gateway = Gateway::shared().await;
    let mut request = format!("ws://{}/mqtt", gateway.addr).into_client_request().unwrap();
    request.headers_mut().insert("Sec-WebSocket-Protocol", "mqttv3.1".parse().unwrap());
    let stream = TcpStream::connect(gateway.addr).await.unwrap();
    let (mut socket, response) = client_async(request, stream).await.unwrap();
    assert_eq!(response.headers()["Sec-WebSocket-Protocol"], "mqttv3.1");
    // Connect without a clean session. MQTT 3.1 has no session-present flag, so that byte is still 0.
    socket.send(Message::binary(MqttClient::connect_packet(V3_1, 0xC0, &["me", own_admin(), PASSWORD]))).await.unwrap();
    assert_eq!(socket.next().await.unwrap().unwrap(), Message::binary(vec![0x20, 2, 0, 0]));
}

#[tokio::test]
async fn a_refused_subscription_gets_no_failure_code() {
    let (gateway, device) = set_up_topic(Gateway::start().await).await;
    let mut client = connect(&gateway, "me").await;
    assert_eq!(client.subscribe("notification2/#", 1).await, 0);
    wait_for_log(&gateway, "an MQTT subscription was refused").await;
    assert_eq!(client.subscribe("notification2/pumps", 1).await, 1);
    gateway.measure(&device, "t", 1).await;
    assert_eq!(client.receive().await.json()["type"], "t");
}

#[tokio::test]
async fn repeated_packets_may_have_the_dup_flag() {
    let gateway = Gateway::shared().await;
    let mut client = connect(&gateway, "pump1").await;
    let subscribe = b"\x8a\x08\x00\x01\x00\x03s/e\x01";
    client.send_bytes(subscribe).await;
    assert!(matches!(client.next().await, Some(MqttPacket::SubAck3(ack)) if ack.return_codes == [1]));
    client.send_bytes(b"\x38\x09\x00\x04s/us999").await;
    assert_eq!(client.message().await.topic_name, "s/e");
    client.send_bytes(b"\xaa\x07\x00\x02\x00\x03s/e").await;
    assert!(matches!(client.next().await, Some(MqttPacket::UnsubAck3(_))));
    client.send_bytes(b"\x6a\x02\x00\x03").await;
    assert!(matches!(client.next().await, Some(MqttPacket::PubComp3(_))));

    let mut newer = connect_as_admin(&gateway, "pump2").await;
    newer.send_bytes(subscribe).await;
    assert_eq!(newer.next().await, None, "3.1.1 forbids it");
}

#[tokio::test]
async fn connect_may_have_unused_flags_and_omit_flagged_fields() {
    let gateway = Gateway::shared().await;
    let addr = gateway.listener_addr("mqtt");
    let mut unused =
        MqttClient::connect_packet(V3_1, 0xC3, &["an-id-of-more-than-23-characters", own_admin(), PASSWORD]);
    unused[0] |= 0x02;
    MqttClient::connect_with_bytes(addr, &unused).await.unwrap();
    let omitted = MqttClient::connect_packet(V3_1, 0xC2, &["me"]);
    assert_eq!(
        MqttClient::connect_with_bytes(addr, &omitted).await.err(),
        Some(4),
        "the CONNECT is treated as having no credentials"
    );
}
