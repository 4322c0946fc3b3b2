"""A Kafka client and administrator, built on confluent-kafka. It answers each JSON line on stdin with one on stdout.

The argument is the broker's address. A request has the name of a function in "call", and its arguments in the other
fields. Raw bytes are written as Latin-1 text. `envelopes_pb2` must be generated from
docs/compatibility/dsh/envelopes.proto.
"""

import json
import subprocess
import sys
import tempfile
import time

from confluent_kafka import (
    OFFSET_BEGINNING,
    OFFSET_END,
    Consumer,
    KafkaError,
    Producer,
    TopicCollection,
    TopicPartition,
    admin,
)
from envelopes_pb2 import DataEnvelope, KeyEnvelope

TIMEOUT = 50
CONNECTION = {"bootstrap.servers": sys.argv[1]}
cluster = admin.AdminClient(CONNECTION)


def results(futures):
    return [future.result(TIMEOUT) for future in futures.values()]


def wait_until(condition):
    """The broker applies a change shortly after the controller has confirmed it."""
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "the broker did not apply the change"
        time.sleep(0.02)


def topics():
    """The number of partitions of each topic. Asking for a single topic would create it."""
    return {name: len(topic.partitions) for name, topic in cluster.list_topics(timeout=TIMEOUT).topics.items()}


def create(topic, partitions, config):
    results(cluster.create_topics([admin.NewTopic(topic, partitions, config=config)]))
    wait_until(lambda: topic in topics())


def topic_id(topic):
    [future] = cluster.describe_topics(TopicCollection([topic])).values()
    return None if future.exception(TIMEOUT) else str(future.result().topic_id)


def delete(topic):
    old_id = topic_id(topic)
    results(cluster.delete_topics([topic]))
    # A gateway may create the topic again at once.
    wait_until(lambda: topic_id(topic) != old_id)


def add_partitions(topic, total):
    results(cluster.create_partitions([admin.NewPartitions(topic, total)]))


def settings(topic):
    [entries] = results(cluster.describe_configs([admin.ConfigResource("topic", topic)]))
    return {name: entry.value for name, entry in entries.items()}


def truncate(topic):
    results(cluster.delete_records([TopicPartition(topic, number, OFFSET_END) for number in range(topics()[topic])]))


def add_user(user, password):
    for mechanism in (admin.ScramMechanism.SCRAM_SHA_256, admin.ScramMechanism.SCRAM_SHA_512):
        change = admin.UserScramCredentialUpsertion(user, admin.ScramCredentialInfo(mechanism, 4096), password.encode())
        results(cluster.alter_user_scram_credentials([change]))


def grant(user, prefix, operations):
    resource = (admin.ResourceType.TOPIC, prefix, admin.ResourcePatternType.PREFIXED)
    for operation in operations:
        permission = (f"User:{user}", "*", admin.AclOperation[operation], admin.AclPermissionType.ALLOW)
        results(cluster.create_acls([admin.AclBinding(*resource, *permission)]))


def to_bytes(text):
    return None if text is None else text.encode("latin-1")


def to_text(data):
    return None if data is None else data.decode("latin-1")


def encode(topic, record):
    key, value = KeyEnvelope(key=record.get("key", "")), DataEnvelope(tracing=record.get("tracing"))
    key.header.identifier.tenant = record.get("tenant", topic.rsplit(".", 1)[-1])
    key.header.identifier.publisher = "confluent-kafka"
    key.header.retained = record.get("retained", False)
    key.header.qos = record.get("qos", 1)
    if record.get("payload") is not None:
        value.payload = record["payload"].encode()
    return {
        "key": to_bytes(record["rawKey"]) if "rawKey" in record else key.SerializeToString(),
        "value": to_bytes(record["rawValue"]) if "rawValue" in record else value.SerializeToString(),
        "headers": {name: to_bytes(text) for name, text in record.get("headers", {}).items()},
        "partition": record.get("partition", 0),
        "timestamp": record.get("timestamp", 0),
    }


def write_with_kcat(topic, fields):
    """confluent-kafka cannot write a header name that is not UTF-8."""
    command = ["kcat", "-P", "-b", sys.argv[1], "-t", topic, "-p", str(fields["partition"]), "-k", fields["key"]]
    for name, data in fields["headers"].items():
        command += ["-H", to_bytes(name) + b"=" + data]
    with tempfile.NamedTemporaryFile(buffering=0) as value:
        value.write(fields["value"])
        subprocess.run([*command, value.name], check=True, timeout=TIMEOUT)


def write(topic, records, compression="none", transaction=None):
    """`transaction` is "commit" or "abort"."""
    config = {**CONNECTION, "compression.type": compression, "max.in.flight": 1}
    producer = Producer({**config, "transactional.id": topic} if transaction else config)
    if transaction:
        producer.init_transactions(TIMEOUT)
        producer.begin_transaction()
    # Without this request, the producer can take a second to look the topic up.
    producer.list_topics(topic, TIMEOUT)
    errors = []
    for record in records:
        fields = encode(topic, record)
        if all(name.isascii() for name in fields["headers"]):
            producer.produce(topic, **fields, on_delivery=lambda error, _: errors.append(error))
        else:
            producer.flush(TIMEOUT)
            write_with_kcat(topic, fields)
    assert producer.flush(TIMEOUT) == 0 and not any(errors), errors
    if transaction:
        getattr(producer, f"{transaction}_transaction")(TIMEOUT)


def decode(message):
    record = {
        "rawKey": to_text(message.key()),
        "rawValue": to_text(message.value()),
        "headers": {name: to_text(data) for name, data in message.headers() or []},
        "partition": message.partition(),
    }
    if message.topic().startswith("stream."):
        key, value = KeyEnvelope.FromString(message.key()), DataEnvelope.FromString(message.value())
        record |= {
            "key": key.key,
            "tenant": key.header.identifier.tenant,
            "publisher": key.header.identifier.publisher,
            "retained": key.header.retained,
            "qos": key.header.qos,
            "payload": value.payload.decode() if value.HasField("payload") else None,
            "tracing": dict(value.tracing),
        }
    return record


def read(topic):
    """All records, ordered by partition and offset. A topic that does not exist has none."""
    unfinished, records = set(range(topics().get(topic, 0))), []
    options = {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 10}
    consumer = Consumer(CONNECTION | options)
    consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in unfinished])
    while unfinished:
        message = consumer.poll(TIMEOUT)
        if message.error():
            assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
            unfinished.discard(message.partition())
        else:
            records.append(decode(message))
    consumer.close()
    return sorted(records, key=lambda record: record["partition"])


for line in sys.stdin:
    request = json.loads(line)
    print(json.dumps(globals()[request.pop("call")](**request)), flush=True)
