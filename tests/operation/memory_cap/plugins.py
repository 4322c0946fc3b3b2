"""Creates the largest allowed number of the largest uses of plugins, in a gateway under a memory limit.

    python3 tests/operation/memory_cap/plugins.py target/release/tidegate small [LOAD...]

It needs the same rights as `run.py`. Each load gets a new gateway, and creates subscriptions until one is refused. The
run fails unless the refusal names a setting, each subscription that was accepted is served, and the same holds after
the gateway has been killed and started again. The last load also fills the lookup tables and the keys. Use a release
build. The progress goes to standard error.
"""

import argparse
import itertools
import json
import sys
import tempfile
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from largest_requests import Request, post
from run import CAPS, RESPONSE_SECONDS, own_cgroup, running_gateway

# Nearly `plugins.script_memory_bytes`.
LARGEST_MIB = {"small": 5, "standard": 28}
# Nearly the limits on one table, and on those of a tenant.
TABLE_MIB = {"small": [11, 11], "standard": [23, 23]}
INSTANCES = {"small": 100, "standard": 1000}
USES_PER_SITE_FILE = 100
FAULT_KINDS = ["trap", "deadline", "memory", "output", "refused", "state_full", "unavailable", "quarantined"]
# The loads `growing` and `pinned` fill their memory in one call, whose page faults can exceed the default time limit.
SETTINGS = "[plugins]\ncall_ms = 1000\n"
READINGS = 2
KEY_READINGS = 30
STARTED = time.monotonic()


@dataclass
class Load:
    script: str
    max_uses: int
    fills_state: bool = False
    # This many uses must fit. The others are created one by one, until one is refused.
    min_uses: int = 0


def loads(profile):
    table = f"new Uint8Array({LARGEST_MIB[profile]} << 20).fill(1)"
    counter = "export default (m, s, state) => (state.n = (state.n ?? 0) + 1) > 0"
    deep = f"""const descend = (depth) => depth === 0 || descend(depth - 1{", 0" * 2000});
    export default (m, s, state) => descend(40)"""
    instances = INSTANCES[profile]
    return {
        # Large from the start, so the budget refuses one.
        "large": Load(f"const table = {table}; export default () => table.length > 0", 40),
        # Small until the first message, so all are accepted.
        "growing": Load(f"let table; export default () => (table ??= {table}).length > 0", 24),
        # The gateway cannot store a function, so only the instance holds this state.
        "pinned": Load(f"export default (m, s, state) => !!(state.f ??= ((t) => () => t)({table}))", 24),
        "many": Load(counter, instances + 1, min_uses=instances),
        # Each instance writes to most of its stack, which is in its initial memory.
        "deep": Load(deep, instances // 2, min_uses=instances // 2),
        "everything": Load(f"const table = {table}; export default () => table.length > 0", 40, fills_state=True),
    }


def show_progress(text):
    print(f"    {time.monotonic() - STARTED:4.0f} s: {text}", file=sys.stderr, flush=True)


def upload(gateway, name, script):
    request = Request("POST", f"/tidegate/v1/plugins?name={name}&world=filter", script.encode())
    request.headers["Content-Type"] = "text/javascript"
    response, body = gateway.send(request)
    assert response.status < 300, body


def subscribe(gateway, device, plugin, numbers):
    """Returns the reason if the subscriptions are refused."""
    site = {"subscriptions": {}}
    for number in numbers:
        filters = [{"plugin": plugin, "settings": {"n": number}}]
        subscription = {"source": device, "apis": ["measurements"], "filters": filters, "onFault": "drop"}
        site["subscriptions"][f"{plugin}{number}"] = subscription
    response, body = gateway.send(post("/tidegate/v1/site", json.dumps(site), "PUT"))
    return None if response.status < 300 else json.loads(body)["message"]


def measure(gateway, device):
    reading = {"source": {"id": device}, "type": "t", "time": "2026-01-01T00:00:00Z", "t": {"t": {"value": 1}}}
    gateway.call("POST", "/measurement/measurements", reading)


def fill_state(gateway, profile):
    for number, mib in enumerate(TABLE_MIB[profile]):
        rows = "".join(f"{key},{'x' * 1000}\n" for key in range(mib * 1000))
        response, body = gateway.send(Request("PUT", f"/tidegate/v1/tables/t{number}", f"key,v\n{rows}".encode()))
        assert response.status < 300, body
    script = """import { keys } from "tidegate";
    export default () => {
      for (let i = 0; i < 30; i++) keys.set(`${Math.random()}`, "x".repeat(60000));
      return false;
    }"""
    upload(gateway, "hoard", script)
    device = gateway.call("POST", "/inventory/managedObjects", {"c8y_IsDevice": {}})["id"]
    assert subscribe(gateway, device, "hoard", range(4)) is None
    for _ in range(KEY_READINGS):
        measure(gateway, device)


def metric(gateway, name, *labels):
    lines = gateway.send(Request("GET", "/metrics", b""))[1].decode().splitlines()
    selected = [line for line in lines if line.startswith(name) and all(label in line for label in labels)]
    return sum(float(line.split()[-1]) for line in selected)


def serve(gateway, device, uses):
    """Sends readings, and waits until the plugin has been called for each of them and each use."""
    deadline = time.monotonic() + RESPONSE_SECONDS
    for reading in range(1, READINGS + 1):
        measure(gateway, device)
        while metric(gateway, "tidegate_plugin_messages_total", 'plugin="load"') < reading * uses:
            assert time.monotonic() < deadline, "not all uses are served"
            time.sleep(0.2)
        show_progress(f"reading {reading} has reached {uses} uses")
    for kind in FAULT_KINDS:
        assert not metric(gateway, "tidegate_plugin_faults_total", 'plugin="load"', f'kind="{kind}"'), kind


class PeakMeter:
    def __init__(self, cgroup):
        self.bytes = 0
        self.cgroup = cgroup
        self.must_stop = threading.Event()
        self.thread = threading.Thread(target=self.watch)

    def watch(self):
        while not self.must_stop.wait(0.01):
            self.bytes = max(self.bytes, self.cgroup.anonymous_bytes())

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.must_stop.set()
        self.thread.join()


def try_load(options, directory, load):
    """Returns the figures for the table, and below them the refusal."""
    with running_gateway(options, directory, SETTINGS) as (gateway, cgroup), PeakMeter(cgroup) as first:
        upload(gateway, "load", load.script)
        if load.fills_state:
            fill_state(gateway, options.profile)
        device = gateway.call("POST", "/inventory/managedObjects", {"c8y_IsDevice": {}})["id"]
        refusal = None
        uses = 0
        # Each site file is compared with all subscriptions, so one file for each use would take minutes.
        for numbers in itertools.batched(range(load.min_uses), USES_PER_SITE_FILE, strict=False):
            refusal = subscribe(gateway, device, "load", numbers)
            assert refusal is None, refusal
            uses += len(numbers)
            show_progress(f"{uses} uses exist")
        while uses < load.max_uses and not (refusal := subscribe(gateway, device, "load", [uses])):
            uses += 1
        assert refusal is None or "(plugins." in refusal, refusal
        serve(gateway, device, uses)
        counted_bytes = metric(gateway, "tidegate_plugin_budget_used_bytes")
    with running_gateway(options, directory, SETTINGS) as (gateway, cgroup), PeakMeter(cgroup) as second:
        serve(gateway, device, uses)
    figures = f"{uses:5} {counted_bytes / 1e6:5.0f} MB {first.bytes / 1e6:5.0f} MB {second.bytes / 1e6:5.0f} MB"
    return f"{figures}\n    {refusal}" if refusal else figures


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("profile", choices=CAPS)
    parser.add_argument("loads", nargs="*", help=f"{', '.join(loads('small'))} (default: all)")
    parser.add_argument("--cgroup", type=Path, default=own_cgroup())
    options = parser.parse_args()
    all_loads = loads(options.profile)
    failed = []
    print(f"{'load':12} {'uses':>5} {'counted':>8} {'peak':>8} {'restart':>8}")
    for name in options.loads or all_loads:
        show_progress(f"starting {name}")
        try:
            with tempfile.TemporaryDirectory() as directory:
                result = try_load(options, Path(directory), all_loads[name])
        except (AssertionError, OSError) as error:
            result = f"FAILED: {error!r}"
            failed.append(name)
        print(f"{name:12} {result}", flush=True)
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
