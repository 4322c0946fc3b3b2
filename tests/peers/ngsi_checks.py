"""Arguments and assertions that the scripts for NGSI-LD clients share."""

import sys
import time
from contextlib import contextmanager

URL, PASSWORD, ENDPOINT = sys.argv[1:]
LOGIN = ("edge/admin", PASSWORD) if PASSWORD else None
TENANT = None if PASSWORD else "farm"


def equal(actual, expected):
    assert actual == expected, f"{actual!r} != {expected!r}"


def numbers(rooms):
    """The numbers at the ends of the entities' ids, sorted."""
    return sorted(int(room.id.rsplit(":", 1)[1]) for room in rooms)


def wait_until(condition):
    """Polls without a deadline; the test that runs the script has one."""
    while not condition():
        time.sleep(0.02)


@contextmanager
def raises(kind, text=""):
    """Expects an exception of this class, with `text` in its message or in the response that caused it."""
    try:
        yield
    except kind as error:
        response = getattr(error, "response", None)
        message = f"{error} {getattr(response, 'text', '')}"
        assert text in message, message
    else:
        raise AssertionError(f"no {kind.__name__} was raised")
