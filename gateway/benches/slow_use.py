#!/usr/bin/env python3
"""Measures how much one slow use of a plugin delays another subscription and a rule, and checks the use's results.

Usage: slow_use.py BINARY

One gateway runs with default settings, except that a rule may fire more often. Two probes each post a reading, wait for
its effect, and pause for 5 ms. One waits for the consumer of a subscription with `threshold`, and the other for the
MQTT command of a rule. Their usual latency is the median of five quiet seconds.

Then 400 readings in one request go through a filter, a processor, a rule's plugin and a rule's expression in turn. Each
takes 13 ms for a reading, and is new, so the probes also see the moment at which the gateway finds it to be slow.
"""

import contextlib
import itertools
import json
import socket
import statistics
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

from gateway_process import PASSWORD, TIMEOUT_SECONDS, Consumer, Ports, connect, create, run_gateway, send, subscribe

READINGS = 400
COST_MS = 13
CALIBRATION_READINGS = 40
QUIET_SECONDS = 5
PAUSE_SECONDS = 0.005
SETTINGS = {"TIDEGATE_RULES__FIRINGS_PER_MINUTE": "100000"}
MEASUREMENTS = "/measurement/measurements"
COMMAND_TOPIC = "probe/command"

# Sets up a use with a name, for the readings of a device, that does so many units of work for each reading.
# Returns a function that waits for the use's next result.
type SetUp = Callable[[int, str, str, int], Callable[[], int]]


def create_device(port: int) -> str:
    return str(create(port, "/inventory/managedObjects", {"name": "Meter", "c8y_IsDevice": {}})["id"])


def encode_readings(device: str, numbers: Iterable[int]) -> bytes:
    now = datetime.now(UTC).isoformat(timespec="milliseconds")
    readings = [{"source": {"id": device}, "type": "n", "time": now, "n": {"n": {"value": n}}} for n in numbers]
    return json.dumps({"measurements": readings}).encode()


def subscribe_to(port: int, name: str, device: str, api: str, plugins: object) -> Consumer:
    scope = {"context": "mo", "source": {"id": device}, "subscriptionFilter": {"apis": [api]}}
    return subscribe(port, {"subscription": name, "tidegate": plugins, **scope})


def subscribe_to_readings(port: int, name: str, device: str, plugins: object) -> Callable[[], int]:
    consumer = subscribe_to(port, name, device, "measurements", plugins)
    return lambda: int(consumer.receive()["n"]["n"]["value"])


def put_rule(port: int, name: str, device: str, fields: dict[str, object]) -> None:
    rule = {"values": {"n": f"id:{device}/n"}, **fields}
    with connect(port) as connection:
        send(connection, "PUT", f"/tidegate/v1/rules/{name}", json.dumps(rule).encode(), {})


def put_rule_with_events(port: int, name: str, device: str, fields: dict[str, object]) -> Callable[[], int]:
    put_rule(port, name, device, fields)
    consumer = subscribe_to(port, name, device, "events", {})
    return lambda: int(consumer.receive()["text"])


def upload(port: int, name: str, signature: str, work: int, result: str) -> dict[str, str]:
    script = f"export {signature} {{ for (let i = 0; i < {work}; i++); return {result}; }}"
    with connect(port) as connection:
        path = f"/tidegate/v1/plugins?name={name}"
        send(connection, "POST", path, script.encode(), {"Content-Type": "text/javascript"})
    return {"plugin": name}


def set_up_filter(port: int, name: str, device: str, work: int) -> Callable[[], int]:
    plugin = upload(port, name, "default function filter({ body })", work, "body.n.n.value > 0")
    return subscribe_to_readings(port, name, device, {"filters": [plugin]})


def set_up_processor(port: int, name: str, device: str, work: int) -> Callable[[], int]:
    timer = "const intervalSeconds = 60; export function onInterval() { return []; }"
    plugin = upload(port, name, f"{timer} export function onMessage({{ body }})", work, "body")
    return subscribe_to_readings(port, name, device, {"transforms": [plugin]})


def set_up_rule_plugin(port: int, name: str, device: str, work: int) -> Callable[[], int]:
    plugin = upload(port, name, "function decide({ n })", work, "{ show: `${n}` }")
    return put_rule_with_events(port, name, device, {"plugin": plugin, "actions": {"show": {"event": "n"}}})


def set_up_expression(port: int, name: str, device: str, work: int) -> Callable[[], int]:
    # An expression has no loops, so this one halves its work recursively.
    when = f"(f => f(f, {work}))((f, k) => k > 1 ? f(f, Math.floor(k / 2)) + f(f, Math.ceil(k / 2)) : 0) < n"
    return put_rule_with_events(port, name, device, {"on": "n", "when": when, "then": [{"event": "{n}"}]})


class CommandReceiver:
    """An MQTT 3.1.1 client that subscribes to the commands with QoS 0. All its packets are shorter than 128 bytes."""

    def __init__(self, port: int) -> None:
        connect_packet, subscribe_packet = 0x10, 0x82
        version, clean_session_with_login, no_keep_alive = b"\x04", b"\xc2", b"\0\0"
        packet_id, qos = b"\0\x01", b"\0"
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS)
        self.reader = self.socket.makefile("rb")
        header = self.encode("MQTT") + version + clean_session_with_login + no_keep_alive
        self.request(connect_packet, header + self.encode("bench") + self.encode("admin") + self.encode(PASSWORD))
        self.request(subscribe_packet, packet_id + self.encode(COMMAND_TOPIC) + qos)

    @staticmethod
    def encode(text: str) -> bytes:
        return len(text).to_bytes(2) + text.encode()

    def request(self, first_byte: int, body: bytes) -> None:
        self.socket.sendall(bytes([first_byte, len(body)]) + body)
        if code := self.read_body()[-1]:
            sys.exit(f"the gateway has refused the MQTT packet {first_byte:#x} with the code {code}")

    def read_body(self) -> bytes:
        _, length = self.reader.read(2)
        return self.reader.read(length)

    def receive(self) -> int:
        return int(self.read_body().removeprefix(self.encode(COMMAND_TOPIC)))


class Probe:
    """Measures the time from posting a reading to its effect."""

    def __init__(self, name: str, port: int, device: str, receive: Callable[[], int]) -> None:
        self.name = name
        self.port = port
        self.device = device
        self.receive = receive
        self.numbers = itertools.count(1)

    def run(self, stop: threading.Event) -> list[float]:
        """Returns the latencies in milliseconds."""
        latencies = []
        with connect(self.port) as connection:
            while not stop.wait(PAUSE_SECONDS):
                number = next(self.numbers)
                body = encode_readings(self.device, [number])
                started = time.perf_counter()
                send(connection, "POST", MEASUREMENTS, body, {})
                if (received := self.receive()) != number:
                    sys.exit(f"the {self.name} has got {received} instead of {number}")
                latencies.append(1000 * (time.perf_counter() - started))
        return latencies


def create_probes(ports: Ports) -> list[Probe]:
    meter = create_device(ports.http)
    quick_filter = {"plugin": "threshold", "settings": {"value": "/n/n/value", "above": 0}}
    receive = subscribe_to_readings(ports.http, "probe", meter, {"filters": [quick_filter]})
    sensor = create_device(ports.http)
    command = {"publish": COMMAND_TOPIC, "payload": "{n}"}
    put_rule(ports.http, "probe", sensor, {"on": "n", "when": "n > 0", "then": [command]})
    return [
        Probe("subscription", ports.http, meter, receive),
        Probe("rule", ports.http, sensor, CommandReceiver(ports.mqtt).receive),
    ]


@contextlib.contextmanager
def probing(probes: list[Probe]) -> Iterator[list[list[float]]]:
    """Runs the probes during the block. Afterwards, the list has the latencies of each."""
    latencies: list[list[float]] = []
    stop = threading.Event()
    with ThreadPoolExecutor(len(probes)) as pool:
        runs = [pool.submit(probe.run, stop) for probe in probes]
        try:
            yield latencies
        finally:
            stop.set()
        latencies.extend(run.result() for run in runs)


class Use:
    """A new use with a device of its own."""

    names = (f"use{number}" for number in itertools.count())

    def __init__(self, port: int, set_up: SetUp, work: int) -> None:
        self.port = port
        self.device = create_device(port)
        self.receive = set_up(port, next(self.names), self.device, work)

    def run(self, count: int) -> float:
        """Posts readings in one request, and returns the milliseconds for each. Exits if a result is wrong."""
        numbers = range(1, count + 1)
        body = encode_readings(self.device, numbers)
        started = time.perf_counter()
        with connect(self.port) as connection:
            send(connection, "POST", MEASUREMENTS, body, {})
        for number in numbers:
            if (received := self.receive()) != number:
                sys.exit(f"the slow use has given {received} instead of {number}")
        return 1000 * (time.perf_counter() - started) / count


def calibrate(port: int, set_up: SetUp, work: int) -> int:
    """Returns the units of work that take COST_MS, starting with an amount that takes less."""
    overhead_ms = min(Use(port, set_up, 1).run(CALIBRATION_READINGS) for _ in range(2))
    for _ in range(3):
        cost_ms = Use(port, set_up, work).run(CALIBRATION_READINGS) - overhead_ms
        work = round(work * COST_MS / max(cost_ms, 1))
    return work


def print_row(phase: str, probe: Probe, latencies: list[float], limit: float) -> None:
    figures = f"{statistics.median(latencies):8.1f} {max(latencies):8.1f} {limit:8.1f} {len(latencies):8}"
    print(f"{phase:34} {probe.name:12} {figures}", flush=True)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with run_gateway(sys.argv[1], SETTINGS) as ports:
        loops = calibrate(ports.http, set_up_filter, 100_000)
        calls = calibrate(ports.http, set_up_expression, 4_000)
        probes = create_probes(ports)
        with probing(probes) as usual:
            time.sleep(QUIET_SECONDS)
        limits = [2 * statistics.median(latencies) + 50 for latencies in usual]
        print(f"{'Latency in ms':34} {'of the':12} {'median':>8} {'maximum':>8} {'limit':>8} {'samples':>8}")
        for probe, latencies, limit in zip(probes, usual, limits, strict=True):
            print_row("usually", probe, latencies, limit)
        is_missed = False
        for name, set_up, work in [
            ("filter", set_up_filter, loops),
            ("processor", set_up_processor, loops),
            ("rule plugin", set_up_rule_plugin, loops),
            ("expression", set_up_expression, calls),
        ]:
            use = Use(ports.http, set_up, work)
            with probing(probes) as loaded:
                time.sleep(10 * PAUSE_SECONDS)
                cost_ms = use.run(READINGS)
            for probe, latencies, limit in zip(probes, loaded, limits, strict=True):
                print_row(f"slow {name}, {cost_ms:.1f} ms each", probe, latencies, limit)
                is_missed |= max(latencies) >= limit
    verdict = "A maximum is above its limit" if is_missed else "Every maximum is below its limit"
    print(f"All {READINGS} results of each use have arrived in order. {verdict}.")
    sys.exit(is_missed)


if __name__ == "__main__":
    main()
