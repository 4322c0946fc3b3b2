#!/usr/bin/env python3
"""Compares the rate of `deadband` with 100,000 devices against 1,000, and checks every result.

Usage: many_devices.py BINARY [ROUNDS]

Two gateways with default settings run in turn. Only the queue's quota is raised, because the consumer reads between the
rounds, so that this script takes no CPU time from them. In each round, four connections post 100,000 readings in
requests of 100, of which half must pass. A first round gives each device its state, and is not timed.
"""

import base64
import contextlib
import http.client
import json
import os
import secrets
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

DEVICE_COUNTS = (1_000, 100_000)
READINGS_PER_ROUND = 100_000
READINGS_PER_REQUEST = 100
DEVICES_PER_REQUEST = 50
CONNECTIONS = 4
TARGET_RATIO = 0.5
TIMEOUT_SECONDS = 120
PASSWORD = secrets.token_urlsafe()
HEADERS = {
    "Authorization": "Basic " + base64.b64encode(f"admin:{PASSWORD}".encode()).decode(),
    "Content-Type": "application/json",
}


@contextlib.contextmanager
def run_gateway(binary: str) -> Iterator[int]:
    """Yields the HTTP port of a new gateway."""
    with tempfile.TemporaryDirectory() as directory:
        ready = Path(directory, "ready")
        environment = {name: value for name, value in os.environ.items() if not name.startswith("TIDEGATE_")}
        environment |= {"TIDEGATE_ADMIN_PASSWORD": PASSWORD, "TIDEGATE_BACKLOG__QUOTA_BYTES": str(1 << 30)}
        command = [binary, "serve", "--http", "127.0.0.1:0", "--data", f"{directory}/data", "--ready-file", str(ready)]
        process = subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while not (ready.exists() and ready.stat().st_size):
                if process.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"{binary} did not start")
                time.sleep(0.05)
            yield int(json.loads(ready.read_text())["http"].rpartition(":")[2])
        finally:
            process.kill()
            process.wait()


def post_all(port: int, path: str, bodies: list[bytes], accept: str | None = None) -> list[bytes]:
    """Posts the bodies in order, on one connection. Without `accept`, the responses are empty."""
    headers = HEADERS | ({"Accept": accept} if accept else {})
    responses = []
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)) as connection:
        for body in bodies:
            connection.request("POST", path, body, headers)
            response = connection.getresponse()
            responses.append(response.read())
            if response.status >= http.HTTPStatus.BAD_REQUEST:
                sys.exit(f"POST {path}: {response.status} {responses[-1].decode()}")
    return responses


def create(port: int, path: str, body: object) -> Any:
    return json.loads(post_all(port, path, [json.dumps(body).encode()], "application/json")[0])


class Consumer:
    """A WebSocket that acknowledges what it reads."""

    def __init__(self, port: int, token: str) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS)
        self.reader = self.socket.makefile("rb")
        self.socket.sendall(
            f"GET /notification2/consumer/?token={token} HTTP/1.1\r\nHost: localhost\r\n"
            "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
            "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n".encode()
        )
        while self.reader.readline().strip():
            pass

    def send(self, first_byte: int, payload: bytes) -> None:
        self.socket.sendall(bytes([first_byte, 0x80 | len(payload), 0, 0, 0, 0]) + payload)

    def receive(self) -> Any:
        text, ping, pong = 0x81, 0x89, 0x8A
        has_long_length = 126
        while True:
            first_byte, length = self.reader.read(2)
            if length == has_long_length:
                length = int.from_bytes(self.reader.read(2))
            payload = self.reader.read(length)
            if first_byte == ping:
                self.send(pong, payload)
            elif first_byte == text:
                self.send(text, payload.partition(b"\n")[0])
                return json.loads(payload.partition(b"\n\n")[2])
            else:
                sys.exit(f"the gateway has closed the WebSocket: {payload!r}")


class Subject:
    """A gateway with its devices, and a subscription with `deadband`."""

    def __init__(self, port: int, device_count: int) -> None:
        self.port = port
        objects = [{"name": "Meter", "c8y_IsDevice": {}}] * DEVICES_PER_REQUEST
        bodies = [json.dumps({"managedObjects": objects}).encode()] * (device_count // DEVICES_PER_REQUEST)
        created = post_all(port, "/inventory/managedObjects", bodies, "application/json")
        self.devices: list[str] = [device["id"] for text in created for device in json.loads(text)["managedObjects"]]
        subscription = {
            "context": "tenant",
            "subscription": "bands",
            "subscriptionFilter": {"apis": ["measurements"]},
            "tidegate": {"filters": [{"plugin": "deadband", "settings": {"value": "level", "band": 1.5}}]},
        }
        create(port, "/notification2/subscriptions", subscription)
        token = create(port, "/notification2/token", {"subscription": "bands", "subscriber": "bench"})["token"]
        self.consumer = Consumer(port, token)
        self.reading_count = 0
        self.last_passed: dict[str, int] = {}

    def run_round(self) -> float:
        """Returns the readings per second. Exits if a result differs from the model."""
        bodies: list[list[bytes]] = [[] for _ in range(CONNECTIONS)]
        expected = set()
        now = datetime.now(UTC).isoformat(timespec="milliseconds")
        for request in range(READINGS_PER_ROUND // READINGS_PER_REQUEST):
            readings = []
            for _ in range(READINGS_PER_REQUEST):
                turn, index = divmod(self.reading_count, len(self.devices))
                self.reading_count += 1
                device = self.devices[index]
                # Odd and even devices pass in alternate turns.
                level = 10 * index + (turn + index % 2) // 2 * 3 + (turn + index) % 2
                if device not in self.last_passed or abs(level - self.last_passed[device]) > 1:
                    self.last_passed[device] = level
                    expected.add((device, level))
                series = {"level": {"value": level, "unit": "m"}}
                readings.append({"source": {"id": device}, "type": "level", "time": now, "level": series})
            # Each device keeps its connection, and so its order.
            connection = request % (len(self.devices) // READINGS_PER_REQUEST) % CONNECTIONS
            bodies[connection].append(json.dumps({"measurements": readings}).encode())
        started = time.monotonic()
        with ThreadPoolExecutor(CONNECTIONS) as pool:
            list(pool.map(lambda own: post_all(self.port, "/measurement/measurements", own), bodies))
        rate = READINGS_PER_ROUND / (time.monotonic() - started)
        self.check(expected, now)
        return rate

    def check(self, expected: set[tuple[str, int]], now: str) -> None:
        # A reading that passes in any case marks the end.
        marker = self.devices[0]
        self.last_passed[marker] = -100
        series = {"level": {"value": -100, "unit": "m"}}
        create(
            self.port,
            "/measurement/measurements",
            {"source": {"id": marker}, "type": "end", "time": now, "level": series},
        )
        received = []
        while (message := self.consumer.receive())["type"] != "end":
            received.append((message["source"]["id"], message["level"]["level"]["value"]))
        if sorted(received) != sorted(expected):
            sys.exit(f"NOT EXACT with {len(self.devices)} devices: {len(received)} passed, {len(expected)} expected")


def main() -> None:
    if not sys.argv[1:]:
        sys.exit(__doc__)
    binary, *rest = sys.argv[1:]
    with contextlib.ExitStack() as stack:
        few, many = (Subject(stack.enter_context(run_gateway(binary)), count) for count in DEVICE_COUNTS)
        few.run_round()
        many.run_round()
        ratios = []
        for _ in range(int(rest[0]) if rest else 3):
            few_rate = few.run_round()
            many_rate = many.run_round()
            ratios.append(many_rate / few_rate)
            print(f"{few_rate:.0f}/s with 1,000 devices, {many_rate:.0f}/s with 100,000", flush=True)
    ratio = statistics.median(ratios)
    print(f"All results are exact. The median ratio is {ratio:.2f}, and the target at least {TARGET_RATIO}.")
    sys.exit(ratio < TARGET_RATIO)


if __name__ == "__main__":
    main()
