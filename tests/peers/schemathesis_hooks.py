"""How schemathesis sends plugins, and what it must not ask for: another password than the one that it has, and answers without an end.

The hook `filter_failure` also accepts documented responses that a schema cannot express.
"""

from urllib.parse import parse_qs, urlsplit

import schemathesis
from schemathesis.core.failures import AcceptedNegativeData

schemathesis.serializer.alias("application/wasm", "application/octet-stream")
schemathesis.serializer.alias("text/javascript", "text/plain")


def without_addresses(value):
    """Makes the address of each driver or poller invalid, so that the input is refused and connects nowhere."""
    if not isinstance(value, dict):
        return value
    value = {name: without_addresses(field) for name, field in value.items()}
    if isinstance(value.get("connect"), str):
        value["connect"] = value["connect"].replace(":", "-")
    if isinstance(value.get("poll"), dict) and isinstance(value["poll"].get("url"), str):
        value["poll"]["url"] = value["poll"]["url"].replace(":", "-")
    return value


@schemathesis.hook
def before_call(context, case, kwargs):
    body = case.body
    if case.operation.path.startswith("/user/") and case.method == "PUT" and isinstance(body, dict):
        password = body.get("password")
        if isinstance(password, str) and len(password) >= 8:
            case.body = {name: value for name, value in body.items() if name != "password"}
    if case.operation.path.endswith("/records") and case.query:
        case.query = {name: value for name, value in case.query.items() if name != "follow"}
    # An output with its own queue would send the test's measurements to a generated host name.
    if case.operation.path == "/tidegate/v1/consumers" and isinstance(body, dict):
        if body.get("paused") is None or body.get("paused") is False:
            case.body = {**body, "paused": True}
    # A bridge would connect to a generated host name.
    if case.operation.path == "/tidegate/v1/bridges/{name}" and isinstance(body, dict):
        if body.get("enabled") is None or body.get("enabled") is True:
            case.body = {**body, "enabled": False}
    if case.operation.path in ("/tidegate/v1/inputs/{name}", "/tidegate/v1/site") and without_addresses(body) != body:
        case.body = without_addresses(body)


def is_ignored_in_read(name, url):
    """Whether the manual says that a read ignores this query parameter, which a schema cannot express."""
    query = parse_qs(url.query, keep_blank_values=True)
    if set(query.get(name, [])) == {""}:
        return True
    has_expression = url.path.startswith("/inventory/managedObjects") and ("query" in query or "q" in query)
    return has_expression and name in ("ids", "childDeviceId", "childAssetId", "childAdditionId")


@schemathesis.hook
def filter_failure(context, failure, case, response):
    """Keeps a failure, unless it is a 414 for a URL above 64 KiB, or a read that has ignored a parameter as documented."""
    if response.status_code == 414:
        return len(response.request.url) <= 64 * 1024
    if not isinstance(failure, AcceptedNegativeData) or case.method != "GET":
        return True
    data = case.meta.phase.data
    names = [data.parameter] if data.parameter else [mutation.parameter for mutation in data.mutations]
    url = urlsplit(response.request.url)
    return data.parameter_location != "query" or not names or not all(is_ignored_in_read(name, url) for name in names)
