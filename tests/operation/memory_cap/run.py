"""Sends each request of `largest_requests.py` from eight senders at once, to a gateway under a memory limit.

    python3 tests/operation/memory_cap/run.py target/release/tidegate small [REQUEST...]

It needs Linux, and the right to create a memory cgroup below its own, or below the one given with `--cgroup`. Each
request gets a new gateway. Meanwhile a rule of another tenant switches ten times a second. The run fails if the kernel
kills the gateway, a sender gets no response, or the rule takes more than a second.
"""

import argparse
import base64
import collections
import contextlib
import http.client
import json
import multiprocessing
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import largest_requests
from largest_requests import MIB, WEBHOOK_SECRET, Request, Sender

# The second is `MemoryMax` of the Debian package, without what that adds for compiling large components.
CAPS = {"small": 256_000_000, "standard": 512 * MIB}
SENDERS = 8
PASSWORD = "memory-cap-password"
RESPONSE_SECONDS = 120
SWITCH_SECONDS = 1.0
# Inputs decode after they have acknowledged a message.
SETTLE_SECONDS = 2
CONNACK, PUBLISH, PUBACK, SUBACK = 2, 3, 4, 9


class MemoryCgroup:
    def __init__(self, parent, limit):
        self.path = parent / f"tidegate-{os.getpid()}"
        self.path.mkdir()
        self.is_v1 = (self.path / "memory.limit_in_bytes").exists()
        (self.path / ("memory.limit_in_bytes" if self.is_v1 else "memory.max")).write_text(str(limit))
        (self.path / ("memory.swappiness" if self.is_v1 else "memory.swap.max")).write_text("0")

    def command(self, arguments):
        return ["sh", "-c", 'echo $$ > "$0" && exec "$@"', self.path / "cgroup.procs", *arguments]

    def anonymous_bytes(self):
        statistics = dict(line.split() for line in (self.path / "memory.stat").read_text().splitlines())
        return int(statistics["rss" if self.is_v1 else "anon"])

    def remove(self):
        # A compiler process can outlive the gateway for a moment.
        while (self.path / "cgroup.procs").read_text():
            time.sleep(0.1)
        self.path.rmdir()


def own_cgroup():
    paths = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    return Path(f"/sys/fs/cgroup/memory{paths['memory']}" if "memory" in paths else f"/sys/fs/cgroup{paths['']}")


class MqttClient:
    def __init__(self, address, client_id, user):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), RESPONSE_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")
        self.send(0x10, encode("MQTT") + b"\x04\xc2\0\0" + encode(client_id) + encode(user) + encode(PASSWORD))
        assert self.receive(CONNACK)[1] == 0

    def send(self, header, body):
        length = bytearray()
        remaining = len(body)
        while remaining > 127:
            remaining, digit = divmod(remaining, 128)
            length.append(digit | 128)
        self.socket.sendall(bytes([header, *length, remaining]) + body)

    def receive(self, kind):
        while header := self.reader.read(1):
            length = 0
            for shift in range(0, 28, 7):
                digit = self.reader.read(1)[0]
                length |= (digit & 127) << shift
                if digit < 128:
                    break
            body = self.reader.read(length)
            if header[0] >> 4 == kind:
                return body
        raise ConnectionResetError

    def publish(self, topic, payload):
        self.send(0x32, encode(topic) + b"\0\1" + payload)


def encode(text):
    return len(text).to_bytes(2, "big") + text.encode()


class Gateway:
    def __init__(self, binary, profile, directory, cgroup, settings):
        config = directory / "tidegate.toml"
        config.write_text(f'[limits]\nprofile = "{profile}"\n{settings}')
        ready = directory / "ready.json"
        ready.unlink(missing_ok=True)
        arguments = [binary, "serve", "--config", config, "--data", directory / "data", "--ready-file", ready]
        self.process = subprocess.Popen(
            cgroup.command([*arguments, "--http", "127.0.0.1:0", "--mqtt", "127.0.0.1:0"]),
            env={"TIDEGATE_ADMIN_PASSWORD": PASSWORD},
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        while not ready.exists():
            assert self.process.poll() is None, "the gateway does not start"
            time.sleep(0.05)
        self.addresses = {name: str(text).split("//")[-1] for name, text in json.loads(ready.read_text()).items()}

    def send(self, request, user="edge/admin", password=PASSWORD):
        login = base64.b64encode(f"{user}:{password}".encode()).decode()
        with contextlib.closing(http.client.HTTPConnection(self.addresses["http"], timeout=RESPONSE_SECONDS)) as client:
            headers = {"Authorization": f"Basic {login}", "Accept": "application/json", **request.headers}
            # The gateway can refuse a request before it has read the body.
            with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                client.request(request.method, request.path, request.body, headers)
            response = client.getresponse()
            body = response.read(MIB)
            while response.read(MIB):
                pass
            return response, body

    def call(self, method, path, value, user="edge/admin"):
        response, body = self.send(largest_requests.post(path, json.dumps(value), method), user)
        assert response.status < 300, f"{path}: {body}"
        return json.loads(body or "null")


def set_up(gateway):
    """Returns the id of a device, and the key of a site, for each sender."""
    gateway.call("POST", "/tidegate/v1/tenants", {"id": "plant", "adminName": "keeper", "adminPassword": PASSWORD})
    decoder = {"plugin": "json", "settings": {"device": "{1}"}}
    switch = {"values": {"n": "room/n"}, "on": "n", "then": [{"publish": "heater", "payload": "{n}"}]}
    plant = {"inputs": {"room": {"topic": "sensors/+", "decoder": decoder}}, "rules": {"heat": switch}}
    gateway.call("PUT", "/tidegate/v1/site", plant, "plant/keeper")

    script = "export function onMessage(message) { JSON.parse(new TextDecoder().decode(message.payload)); return []; }"
    mappings = {f"copy{number}": {"fromInflux": "load:mapped/mapped.v"} for number in range(1000)}
    gateway.send(Request("POST", "/influx/query?q=CREATE+DATABASE+load", b""))
    gateway.send(Request("POST", "/influx/write?db=load", b"mapped v=1"))
    site = {
        "plugins": {
            "parse": {"file": "a.js", "world": "decoder", "contentBase64": base64.b64encode(script.encode()).decode()}
        },
        "inputs": {
            "json": {"topic": "json/+", "decoder": decoder},
            "script": {"topic": "script/+", "decoder": {"plugin": "parse"}},
            "hook": {"webhook": {"secret": WEBHOOK_SECRET}, "decoder": {"plugin": "json", "settings": {"device": "w"}}},
        },
        "streams": {"load": {}},
        "outputs": {"away": {"uri": "https://away.example", "paused": True}},
        "devices": {"copies": {"values": mappings}},
    }
    gateway.call("PUT", "/tidegate/v1/site", site)
    roles = [role["id"] for role in gateway.call("GET", "/user/roles?pageSize=100", None)["roles"]]
    senders = []
    for number in range(SENDERS):
        gateway.call("POST", "/user/edge/users", {"userName": f"sender{number}", "password": PASSWORD, "roles": roles})
        device = gateway.call("POST", "/inventory/managedObjects", {"c8y_IsDevice": {}}, f"edge/sender{number}")
        senders.append((device["id"], gateway.call("POST", "/tidegate/v1/sites", {"name": f"site{number}"})["key"]))
    return senders


def watch_rule(address, is_ready, must_stop, slowest):
    client = MqttClient(address, "room", "plant/keeper")
    client.send(0x82, b"\0\1" + encode("heater") + b"\0")
    client.receive(SUBACK)
    for number in range(sys.maxsize):
        started = time.monotonic()
        with contextlib.suppress(OSError):
            client.publish("sensors/room", json.dumps({"n": number}).encode())
            client.receive(PUBLISH)
        # The first switch loads the JavaScript engine.
        if number > 0:
            slowest.value = max(slowest.value, time.monotonic() - started)
        is_ready.set()
        if must_stop.wait(0.1):
            return


def deliver(gateway, number, key, request):
    """Returns the status, the beginning of an error, and the duration."""
    started = time.monotonic()
    try:
        if request.method == "PUBLISH":
            prefix = "d:" if request.path == "s/us" else ""
            client = MqttClient(gateway.addresses["mqtt"], f"{prefix}sender{number}", f"edge/sender{number}")
            client.publish(request.path, request.body)
            client.receive(PUBACK)
            return "PUBACK", "", time.monotonic() - started
        login = (f"edge/sender{number}", PASSWORD)
        if request.method == "LINK":
            login = (f"site{number}", key)
            greeting, _ = gateway.send(largest_requests.post(request.path, '{"results":[]}'), *login)
            headers = {**request.headers, "tidegate-link": greeting.headers["tidegate-link"]}
            request = Request("POST", request.path, request.body, headers)
        response, body = gateway.send(request, *login)
        reason = body[:240].decode(errors="replace").strip() if response.status >= 300 else ""
        return str(response.status), reason, time.monotonic() - started
    except (OSError, http.client.HTTPException) as error:
        return "none", repr(error), time.monotonic() - started


def try_request(gateway, cgroup, senders, requests):
    """Prints a row of results, and returns whether the gateway has passed."""
    is_ready = multiprocessing.Event()
    must_stop = multiprocessing.Event()
    slowest_switch = multiprocessing.Value("d")
    arguments = (gateway.addresses["mqtt"], is_ready, must_stop, slowest_switch)
    watcher = multiprocessing.Process(target=watch_rule, args=arguments, daemon=True)
    watcher.start()
    assert is_ready.wait(RESPONSE_SECONDS), "the rule does not switch"
    peak_bytes = 0
    with ThreadPoolExecutor(SENDERS) as pool:
        sent = [pool.submit(deliver, gateway, n, senders[n][1], requests[n]) for n in range(SENDERS)]
        busy_at = time.monotonic()
        while time.monotonic() < busy_at + SETTLE_SECONDS:
            peak_bytes = max(peak_bytes, cgroup.anonymous_bytes())
            time.sleep(0.01)
            if not all(future.done() for future in sent):
                busy_at = time.monotonic()
    must_stop.set()
    watcher.join()
    statuses, reasons, seconds = zip(*(future.result() for future in sent), strict=True)
    is_alive = gateway.process.poll() is None
    has_passed = is_alive and "none" not in statuses and slowest_switch.value <= SWITCH_SECONDS
    counts = ", ".join(f"{count} x {status}" for status, count in collections.Counter(statuses).items())
    verdict = "" if has_passed else "FAILED" if is_alive else "KILLED"
    print(f"{peak_bytes / 1e6:5.0f} MB {max(seconds):7.1f} s {slowest_switch.value:7.2f} s  {counts} {verdict}")
    for reason in dict(zip(statuses, reasons, strict=True)).values():
        if reason:
            print(f"    {reason}")
    return has_passed


@contextlib.contextmanager
def running_gateway(options, directory, settings=""):
    cgroup = MemoryCgroup(options.cgroup, CAPS[options.profile])
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(cgroup.remove)
        gateway = Gateway(options.binary.resolve(), options.profile, directory, cgroup, settings)
        cleanup.callback(gateway.process.wait)
        cleanup.callback(gateway.process.kill)
        yield gateway, cgroup


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("profile", choices=CAPS)
    parser.add_argument("requests", nargs="*", help="functions of largest_requests.py (default: all)")
    parser.add_argument("--cgroup", type=Path, default=own_cgroup())
    options = parser.parse_args()
    failed = []
    with tempfile.TemporaryDirectory() as temporary:
        template = Path(temporary) / "template"
        template.mkdir()
        with running_gateway(options, template) as (gateway, _):
            senders = set_up(gateway)
            gateway.process.terminate()
            gateway.process.wait()
        print(f"{'request':26} {'memory':>8} {'response':>9} {'rule':>9}  statuses")
        for build in [getattr(largest_requests, name) for name in options.requests] or largest_requests.ALL:
            print(f"{build.__name__:26} ", end="", flush=True)
            limits = largest_requests.PROFILES[options.profile]
            requests = [build(Sender(number, device, limits)) for number, (device, _) in enumerate(senders)]
            directory = shutil.copytree(template, Path(temporary) / "run")
            with running_gateway(options, directory) as (gateway, cgroup):
                if not try_request(gateway, cgroup, senders, requests):
                    failed.append(build.__name__)
            shutil.rmtree(directory)
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
