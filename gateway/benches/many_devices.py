#!/usr/bin/env python3
"""Compares the rate of `deadband` with 100,000 devices against 1,000, and checks every result.

Usage: many_devices.py BINARY [ROUNDS]

Two gateways with default settings run in turn. Only the queue's quota is raised, because the consumer reads between the
rounds, so that this script takes no CPU time from them. In each round, four connections post 100,000 readings in
requests of 100, of which half must pass. A first round gives each device its state, and is not timed.
"""

import contextlib
import json
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

from gateway_process import create, post_all, run_gateway, subscribe

DEVICE_COUNTS = (1_000, 100_000)
READINGS_PER_ROUND = 100_000
READINGS_PER_REQUEST = 100
DEVICES_PER_REQUEST = 50
CONNECTIONS = 4
TARGET_RATIO = 0.5
SETTINGS = {"TIDEGATE_BACKLOG__QUOTA_BYTES": str(1 << 30)}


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
        self.consumer = subscribe(port, subscription)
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
        few, many = (Subject(stack.enter_context(run_gateway(binary, SETTINGS)).http, count) for count in DEVICE_COUNTS)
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
