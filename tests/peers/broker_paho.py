"""Connects with paho-mqtt, subscribes and publishes as a JSON file specifies, and reports what it receives."""

import json
import sys
from pathlib import Path
from urllib.parse import urlsplit

import paho.mqtt.client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from say import say

URL, PASSWORD, PORT, SPEC_FILE = sys.argv[1:]
SPEC = json.loads(Path(SPEC_FILE).read_text(encoding="utf-8"))
IS_V5 = SPEC["version"] == 5
PERSISTENT = SPEC.get("persistent", False)
filters = list(enumerate(SPEC.get("subscribe", []), start=1))


def properties(packet_type, **values):
    if not IS_V5:
        return None
    result = Properties(packet_type)
    for name, value in values.items():
        setattr(result, name, value)
    return result


def subscribe_or_publish():
    """Sends one SUBSCRIBE at a time, because each has its own identifier. Publishes after the last SUBACK."""
    if filters:
        identifier, (topic_filter, qos) = filters.pop(0)
        client.subscribe(
            topic_filter, qos, properties=properties(PacketTypes.SUBSCRIBE, SubscriptionIdentifier=identifier)
        )
        return
    sender = properties(PacketTypes.PUBLISH, UserProperty=("sender", SPEC["clientId"]))
    for message in SPEC.get("publish", []):
        client.publish(message["topic"], message["payload"], message["qos"], message["retain"], sender)


def on_connect(_client, _data, flags, reason, _properties):
    assert not reason.is_failure, reason
    say("connected", sessionPresent=flags.session_present)
    subscribe_or_publish()


def on_subscribe(_client, _data, _id, reasons, _properties):
    say("subscribed", granted=reasons[0].value)
    subscribe_or_publish()


def on_publish(_client, _data, _id, reason, _properties):
    assert not reason.is_failure, reason
    say("published")


def on_message(_client, _data, message):
    say(
        "message",
        topic=message.topic,
        payload=message.payload.decode(),
        qos=message.qos,
        retain=bool(message.retain),
        subscriptionId=getattr(message.properties, "SubscriptionIdentifier", [None])[0],
        sender=dict(getattr(message.properties, "UserProperty", [])).get("sender"),
    )


client = paho.Client(
    paho.CallbackAPIVersion.VERSION2,
    client_id=SPEC["clientId"],
    protocol=paho.MQTTv5 if IS_V5 else paho.MQTTv311,
    clean_session=None if IS_V5 else not PERSISTENT,
    # Reconnecting would hide that the broker has closed the connection.
    reconnect_on_failure=False,
)
client.on_connect, client.on_subscribe = on_connect, on_subscribe
client.on_publish, client.on_message = on_publish, on_message
if "user" in SPEC:
    client.username_pw_set(SPEC["user"], PASSWORD)
if will := SPEC.get("will"):
    client.will_set(will["topic"], will["payload"], will["qos"], will["retain"])
session = {}
if IS_V5 and PERSISTENT:
    session = {"clean_start": False, "properties": properties(PacketTypes.CONNECT, SessionExpiryInterval=3600)}
client.connect(urlsplit(URL).hostname, int(PORT), **session)
client.loop_forever()
