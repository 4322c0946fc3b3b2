"""Uses one of InfluxDB's Python clients: influx_clients.py CLIENT URL PASSWORD PREFIX DATABASE."""

import sys
import time
from unittest import TestCase
from urllib.parse import urlsplit

import influxdb
from influxdb.exceptions import InfluxDBClientError

client_name, url, password, prefix, database = sys.argv[1:]
check = TestCase()
USER = "admin"
SECOND = 10**9
START = (int(time.time()) // 3600 - 1) * 3600 * SECOND
TAGS = {"room": "Küche, 1=a"}
FIELDS = {"count": 2**63 - 1, "on": True, "text": 'a "b" \\ c', "value": 21.5}
POINT = {"measurement": "°C x", "tags": TAGS, "fields": FIELDS, "time": START + 123_456_789}


def connect_v1(password=password, **options):
    address = urlsplit(url)
    return influxdb.InfluxDBClient(address.hostname, address.port, USER, password, database, path=prefix, **options)


def select(client, statement, **options):
    return list(client.query(statement, epoch="ns", **options).get_points())


def check_point(client):
    check.assertEqual(select(client, 'SELECT * FROM "°C x"'), [{"time": POINT["time"], **TAGS, **FIELDS}])


def use_v1():
    client = connect_v1()
    check.assertRegex(client.ping(), r"^1\.")
    client.create_database(database)
    check.assertIn({"name": database}, client.get_list_database())
    check.assertEqual([policy["name"] for policy in client.get_list_retention_policies()], ["autogen"])
    for writer in [client, connect_v1(gzip=True)]:
        writer.write_points([POINT])
        check_point(writer)

    lines = [f"load,host={host} value={n} {START // SECOND + n}" for host in "ab" for n in range(120)]
    client.write_points(lines, time_precision="s", protocol="line", batch_size=100, retention_policy="autogen")
    check.assertEqual(client.get_list_measurements(), [{"name": "load"}, {"name": "°C x"}])
    check.assertEqual(client.get_list_series(measurement="load"), ["load,host=a", "load,host=b"])
    statement = "SELECT sum(value) FROM load WHERE host = $host AND time >= $start GROUP BY time(1m) fill(none)"
    sums = select(client, statement, bind_params={"host": "a", "start": START}, method="POST")
    check.assertEqual(sums, [{"time": START, "sum": 1770}, {"time": START + 60 * SECOND, "sum": 5370}])
    chunks = client.query("SELECT value FROM load", chunked=True, chunk_size=100)
    check.assertEqual([len(list(chunk.get_points())) for chunk in chunks], [100, 100, 40])

    with check.assertRaisesRegex(InfluxDBClientError, "^400.*field type conflict"):
        client.write_points(['load value="text"'], protocol="line")
    with check.assertRaisesRegex(InfluxDBClientError, "^400.*error parsing query"):
        client.query("SELECT FROM")
    with check.assertRaisesRegex(InfluxDBClientError, "^401"):
        connect_v1("wrong").get_list_database()


def use_v2():
    from influxdb_client import InfluxDBClient, Point, WriteOptions
    from influxdb_client.client.write_api import SYNCHRONOUS
    from influxdb_client.rest import ApiException

    # This client queries only with Flux.
    reader = connect_v1()
    reader.create_database(database)
    client = InfluxDBClient(url + prefix, token=f"{USER}:{password}", org="-", enable_gzip=True)
    check.assertTrue(client.ping())
    check.assertRegex(client.version(), r"^1\.")
    check.assertEqual(client.health().status, "pass")
    writer = client.write_api(SYNCHRONOUS)
    for bucket in [database, f"{database}/autogen"]:
        writer.write(bucket, record=POINT)
        check_point(reader)

    for precision, unit in [("s", SECOND), ("ms", 10**6), ("us", 10**3), ("ns", 1)]:
        writer.write(database, record=Point(precision).field("value", 1).time(START // unit + 1, precision))
        check.assertEqual(select(reader, f"SELECT value FROM {precision}"), [{"time": START + unit, "value": 1}])
    with client.write_api(WriteOptions(batch_size=100, max_retries=0)) as batching:
        batching.write(database, record=[f"load value={n} {START + n}" for n in range(250)])
    check.assertEqual(select(reader, "SELECT count(value) FROM load"), [{"time": 0, "count": 250}])

    with check.assertRaisesRegex(ApiException, r"(?s)^\(400\).*field type conflict"):
        writer.write(database, record='load value="text"')
    with check.assertRaisesRegex(ApiException, r"(?s)^\(404\).*not found"):
        writer.write("missing", record=POINT)
    with check.assertRaisesRegex(ApiException, "Flux is not supported"):
        client.query_api().query("buckets()")
    stranger = InfluxDBClient(url + prefix, token=f"{USER}:wrong", org="-")
    with check.assertRaisesRegex(ApiException, r"^\(401\)"):
        stranger.write_api(SYNCHRONOUS).write(database, record=POINT)


{"influxdb": use_v1, "influxdb-client": use_v2}[client_name]()
