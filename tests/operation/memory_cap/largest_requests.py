"""The widest and the deepest request of each route and protocol that takes data.

A function returns the request of one sender. It is as large as the gateway's limits allow, or slightly smaller.
"""

import base64
import gzip
import itertools
import json
import re
import time
from dataclasses import dataclass, field

MIB = 1 << 20
# These stay just below `limits.body_bytes`, `limits.json_depth` and `limits.bulk_count`.
BODY_BYTES = MIB - 4096
DEPTH = 56
BULK_COUNT = 10_000
WEBHOOK_SECRET = "sixteen-letters-1"


@dataclass
class Limits:
    bulk_bytes: int
    json_nodes: int
    rules: int
    table_bytes: int
    plugin_bytes: int
    site_file_bytes: int
    revision_bytes: int


PROFILES = {
    "small": Limits(2 * MIB - 4096, 190_000, 1900, 16 * MIB, 4 * MIB, 24 * MIB, 9 * MIB),
    "standard": Limits(16 * MIB - 4096, 1_450_000, 19_000, 32 * MIB, 32 * MIB, 60 * MIB, 23 * MIB),
}


@dataclass
class Sender:
    number: int
    device: str
    limits: Limits


@dataclass
class Request:
    """With the method `PUBLISH`, `path` is an MQTT topic. With `LINK`, a site sends it to its centre."""

    method: str
    path: str
    body: bytes
    headers: dict = field(default_factory=dict)


def dump(value):
    return json.dumps(value, separators=(",", ":"))


def fill(pattern, max_bytes, separator=",", max_count=None):
    """Joins as many copies of `pattern` as fit. Each has its own number in place of `#`."""
    parts = []
    size = 0
    for number in itertools.islice(itertools.count(), max_count):
        part = pattern.replace("#", str(number))
        size += len(part.encode()) + len(separator)
        if size > max_bytes:
            break
        parts.append(part)
    return separator.join(parts)


def nested(depth=DEPTH):
    return '{"a":' * depth + "1" + "}" * depth


def wide_fields(max_bytes):
    """An object can have 1,000 fields."""
    series = fill('"s#":{"value":1}', max_bytes - 320, ",", 990)
    return fill('"f#":{' + series + "}", max_bytes - 300)


def deep_fields(max_bytes):
    return '"f":[' + fill(nested(), max_bytes - 300) + "]"


def now():
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


def of_device(sender, fields):
    return f'{{"source":{{"id":"{sender.device}"}},"type":"t","text":"t","severity":"MINOR","time":"{now()}",{fields}}}'


def post(path, text, method="POST", **headers):
    return Request(method, path, text.encode(), {"Content-Type": "application/json", **headers})


def measurements(sender, fields):
    body = '{"measurements":[' + fill(of_device(sender, fields), sender.limits.bulk_bytes - 30, ",", BULK_COUNT) + "]}"
    return post("/measurement/measurements", body)


def many_measurements(sender):
    return measurements(sender, wide_fields(sender.limits.bulk_bytes // BULK_COUNT + 200))


def wide_measurements(sender):
    return measurements(sender, wide_fields(BODY_BYTES))


def deep_measurements(sender):
    return measurements(sender, deep_fields(BODY_BYTES))


def wide_event(sender):
    return post("/event/events", of_device(sender, wide_fields(BODY_BYTES)))


def deep_alarm(sender):
    return post("/alarm/alarms", of_device(sender, deep_fields(BODY_BYTES)))


def wide_object(_):
    return post("/inventory/managedObjects", "{" + wide_fields(BODY_BYTES) + "}")


def deep_object_update(sender):
    return post(f"/inventory/managedObjects/{sender.device}", "{" + deep_fields(BODY_BYTES) + "}", "PUT")


def file_upload(_):
    head = '--x\r\nContent-Disposition: form-data; name="object"\r\n\r\n{"name":"a","type":"text/plain"}\r\n'
    head += '--x\r\nContent-Disposition: form-data; name="file"; filename="a"\r\n\r\n'
    body = head.encode() + b"a" * (50 * MIB) + b"\r\n--x--\r\n"
    return Request("POST", "/inventory/binaries", body, {"Content-Type": "multipart/form-data; boundary=x"})


def smartrest_rows(sender):
    return Request("PUBLISH", "s/us", fill(f"200,f{sender.number},s#,1", BODY_BYTES, "\n").encode())


def decodable(pattern, count):
    """The decoder `json` takes 990 numbers, 32 levels and 25,000 JSON values."""
    return "{" + fill(pattern, BODY_BYTES, ",", count) + "}"


def wide_publication(sender):
    return Request("PUBLISH", f"json/d{sender.number}", decodable(f'"{"v" * 200}#":1', 990).encode())


def deep_publication(sender):
    return Request("PUBLISH", f"json/d{sender.number}", decodable('"v#":' + nested(30), 380).encode())


def publication_for_a_script(sender):
    return Request("PUBLISH", f"script/d{sender.number}", ("[" + fill("[]", BODY_BYTES) + "]").encode())


def wide_webhook(_):
    body = decodable('"v#":true', 990)
    return post("/tidegate/v1/webhooks/edge/hook", body, Authorization=f"Bearer {WEBHOOK_SECRET}")


# With a digit, it is as long as a time in milliseconds.
TIME_MARK = "@" * 12


def points(text):
    """Replaces each `TIME_MARK` and the number after it with a time of its own."""
    now_ms = int(time.time() * 1000)
    text = re.sub(TIME_MARK + r"(\d+)", lambda match: str(now_ms - int(match[1])), text)
    body = gzip.compress(text.encode(), 1)
    return Request("POST", "/influx/write?db=load&precision=ms", body, {"Content-Encoding": "gzip"})


def wide_points(sender):
    line = f"{'名' * 255},s={sender.number} " + ",".join(f"f{number}=t" for number in range(1000))
    return points(fill(f"{line} {TIME_MARK}#", sender.limits.bulk_bytes, "\n"))


def points_of_one_time(sender):
    lines = "\n".join(f"plc,s={sender.number} tag{number}=true" for number in range(1000))
    return points(fill(lines, sender.limits.bulk_bytes, "\n"))


def points_of_new_series(sender):
    return points(fill(f"m,s={sender.number}-# v=1", sender.limits.bulk_bytes, "\n"))


def mapped_points(_):
    return points(fill(f"mapped v=1 {TIME_MARK}#", 120_000, "\n"))


def wide_query(_):
    columns = fill("mean(v) AS c#", 200_000, ",", 4000)
    query = f"q=SELECT {columns} FROM mapped WHERE time > now() - 11d GROUP BY time(1s)"
    return Request(
        "POST", "/influx/query?db=load", query.encode(), {"Content-Type": "application/x-www-form-urlencoded"}
    )


def imported_points(sender):
    rows = fill(f"[{int(time.time())}000#,1.5]".replace("#", "1#"), 2 * MIB - 4096)
    series = f'"measurement":"old","tags":{{"s":"{sender.number}"}},"fields":[{{"name":"f","type":"float"}}]'
    return post("/tidegate/v1/import/influx", f'{{"database":"load","series":[{{{series},"points":[{rows}]}}]}}')


def imported_readings(sender):
    readings = fill(f"[{int(time.time()) - 60}00#,1]", BODY_BYTES, ",", 5)
    values = fill(f'{{"name":"v#","readings":[{readings}]}}', BODY_BYTES, ",", 990)
    return post("/tidegate/v1/import/readings", f'{{"device":"id:{sender.device}","values":[{values}]}}')


def stream_records(sender):
    padding = "x" * (sender.limits.bulk_bytes // BULK_COUNT - 50)
    records = fill(f'{{"key":"a/#","qos":1,"payload":"{padding}"}}', sender.limits.bulk_bytes, ",", BULK_COUNT)
    return post("/tidegate/v1/streams/load/records", f"[{records}]")


def entities(sender, attributes, nodes):
    entity = f'{{"id":"urn:s{sender.number}:#","type":"T",{attributes}}}'
    batch = fill(entity, sender.limits.bulk_bytes, ",", min(1000, sender.limits.json_nodes // nodes))
    return post("/ngsi-ld/v1/entityOperations/upsert", f"[{batch}]")


def wide_entities(sender):
    return entities(sender, fill('"a#":1', BODY_BYTES, ",", 900), 900 * 40)


def deep_entities(sender):
    return entities(sender, fill('"a#":{"type":"Property","value":' + nested() + "}", BODY_BYTES, ",", 20), 20 * 600)


def site_with_many_rules(sender):
    rule = f'"r#":{{"values":{{"t":"d#/t"}},"when":"t>{sender.number}","then":[{{"event":"a"}}]}}'
    count = min(sender.limits.rules * 3 // 4, sender.limits.json_nodes // 40)
    return post("/tidegate/v1/site", '{"rules":{' + fill(rule, sender.limits.bulk_bytes - 20, ",", count) + "}}", "PUT")


def script(sender, size):
    return f"export default function filter() {{ return true; }} // {sender.number}" + "x" * (size - 100)


def site_with_large_plugins(sender):
    content = base64.b64encode(script(sender, 250_000).encode()).decode()
    count = sender.limits.site_file_bytes // 251_000
    plugins = {f"p{number}": {"file": "a.js", "contentBase64": content} for number in range(count)}
    return post("/tidegate/v1/site", dump({"plugins": plugins}), "PUT")


def plugin_upload(sender):
    body = b"\0asm\x0d\0\x01\0" + bytes([sender.number]) * (sender.limits.plugin_bytes - 100)
    return Request("POST", "/tidegate/v1/plugins?name=large", body, {"Content-Type": "application/wasm"})


def table_upload(sender):
    # In memory, a short row takes up to four times its text.
    rows = fill(f"#,{sender.number}", sender.limits.table_bytes // 4, "\n")
    return Request("PUT", "/tidegate/v1/tables/large", f"id,a\n{rows}".encode(), {"Content-Type": "text/csv"})


def revision_with_a_large_plugin(sender):
    content = base64.b64encode(script(sender, sender.limits.revision_bytes).encode()).decode()
    source = "[plugins.a]\nfile = 'a.js'\n[outputs.central]\nformat = 'tidegate'"
    return post("/tidegate/v1/revisions", dump({"name": "site.toml", "source": source, "files": {"a.js": content}}))


def batch_of_a_site(_):
    body = '{"type":"t",' + wide_fields(BODY_BYTES // 1000 + 200) + "}"
    item = f'{{"id":1#,"device":"d#","api":"measurements","waitedSeconds":0,"body":{body}}}'
    items = fill(item, BODY_BYTES, ",", 1000)
    return post("/tidegate/v1/link", f'{{"data":{{"output":1,"items":[{items}]}}}}', "LINK")


ALL = [
    many_measurements,
    wide_measurements,
    deep_measurements,
    wide_event,
    deep_alarm,
    wide_object,
    deep_object_update,
    file_upload,
    smartrest_rows,
    wide_publication,
    deep_publication,
    publication_for_a_script,
    wide_webhook,
    wide_points,
    points_of_one_time,
    points_of_new_series,
    mapped_points,
    wide_query,
    imported_points,
    imported_readings,
    stream_records,
    wide_entities,
    deep_entities,
    site_with_many_rules,
    site_with_large_plugins,
    plugin_upload,
    table_upload,
    revision_with_a_large_plugin,
    batch_of_a_site,
]
