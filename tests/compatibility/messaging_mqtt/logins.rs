//! The packets that KPN's SDK and Mosquitto bridges send when they connect.

use super::*;

// From `mqtt_example` of dsh_sdk 0.8.3 with rumqttc 0.25.1. Its user name is empty, so the user name flag is not set.
#[tokio::test]
async fn the_connect_of_dsh_sdk_is_accepted() {
    let fixture = MqttFixture::start().await;
    let token = fixture.token("sdk_example_client").await;
    let after_length = b"\x00\x04MQTT\x04\x42\x00\x3c\x00\x12sdk_example_client";
    let length = after_length.len() + 2 + token.len();
    let header = [0x10, length as u8 | 0x80, u8::try_from(length >> 7).unwrap()];
    let token_length = u16::try_from(token.len()).unwrap().to_be_bytes();
    let connect = [&header[..], after_length, &token_length, token.as_bytes()].concat();

    let mut client = MqttClient::connect_with_bytes(fixture.gateway.listener_addr("mqtt"), &connect).await.unwrap();
    assert_eq!(client.subscribe("/tt/s/#", 0).await, 0);
    publish(&mut fixture.client("other").await, "/tt/s/a", "1", false).await;
    assert_eq!(next_message(&mut client).await, message("/tt/s/a", "1", false));
}

#[tokio::test]
async fn token_login_allows_empty_client_id_and_trailing_newline() {
    let fixture = MqttFixture::start().await;
    let token = fixture.token("one").await + "\n";
    let without_clean_session = MqttClient::connect_packet(("MQTT", 4), 0xC0, &["", "x", &token]);
    let mut client =
        MqttClient::connect_with_bytes(fixture.gateway.listener_addr("mqtt"), &without_clean_session).await.unwrap();
    publish(&mut client, "/tt/s/a", "1", false).await;
}

#[tokio::test]
async fn bridge_state_is_acknowledged_in_order_and_ignored() {
    const STATE: &str = "$SYS/broker/connection/box.edge/state";
    let fixture = MqttFixture::start().await;
    let mut bridge = fixture.client("bridge").await;
    for topic in [STATE, "/tt/s/a", STATE, STATE, "/tt/s/b"] {
        bridge.publish(topic, 1, "1").await;
    }
    for id in 1..=5 {
        assert!(matches!(bridge.next().await, Some(MqttPacket::PubAck3(ack)) if ack.message_id == id), "{id}");
    }
    let records = fixture.gateway.get("/tidegate/v1/streams/s/records?origin=dsh").await.expect(200).json();
    assert_eq!(records["records"].as_array().unwrap().len(), 2);
}
