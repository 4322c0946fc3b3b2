"""Starts a gateway on loopback, and talks to it, for the benchmarks that are written in Python."""

import base64
import contextlib
import http.client
import json
import os
import secrets
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

TIMEOUT_SECONDS = 120
PASSWORD = secrets.token_urlsafe()
HEADERS = {
    "Authorization": "Basic " + base64.b64encode(f"admin:{PASSWORD}".encode()).decode(),
    "Content-Type": "application/json",
}


class Ports(NamedTuple):
    http: int
    mqtt: int


@contextlib.contextmanager
def run_gateway(binary: str, settings: Mapping[str, str]) -> Iterator[Ports]:
    """Runs a new gateway with these environment variables."""
    with tempfile.TemporaryDirectory() as directory:
        ready = Path(directory, "ready")
        environment = {name: value for name, value in os.environ.items() if not name.startswith("TIDEGATE_")}
        environment |= {"TIDEGATE_ADMIN_PASSWORD": PASSWORD, **settings}
        listeners = ["--http", "127.0.0.1:0", "--mqtt", "127.0.0.1:0"]
        command = [binary, "serve", *listeners, "--data", f"{directory}/data", "--ready-file", str(ready)]
        process = subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while not (ready.exists() and ready.stat().st_size):
                if process.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"{binary} did not start")
                time.sleep(0.05)
            addresses = json.loads(ready.read_text())
            yield Ports(*(int(addresses[name].rpartition(":")[2]) for name in Ports._fields))
        finally:
            process.kill()
            process.wait()


def connect(port: int) -> contextlib.closing[http.client.HTTPConnection]:
    return contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS))


def send(
    connection: http.client.HTTPConnection, method: str, path: str, body: bytes, headers: Mapping[str, str]
) -> bytes:
    """Returns the body of the response. Exits if the gateway refuses the request."""
    connection.request(method, path, body, {**HEADERS, **headers})
    response = connection.getresponse()
    text = response.read()
    if response.status >= http.HTTPStatus.BAD_REQUEST:
        sys.exit(f"{method} {path}: {response.status} {text.decode()}")
    return text


def post_all(port: int, path: str, bodies: list[bytes], accept: str | None = None) -> list[bytes]:
    """Posts the bodies in order, on one connection. Without `accept`, the responses are empty."""
    with connect(port) as connection:
        return [send(connection, "POST", path, body, {"Accept": accept} if accept else {}) for body in bodies]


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
        # Pings keep the socket from timing out.
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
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
        sys.exit("an expected message has not arrived")


def subscribe(port: int, subscription: Mapping[str, object]) -> Consumer:
    """Creates a subscription, and connects its consumer."""
    create(port, "/notification2/subscriptions", subscription)
    request = {"subscription": subscription["subscription"], "subscriber": "bench"}
    return Consumer(port, create(port, "/notification2/token", request)["token"])
