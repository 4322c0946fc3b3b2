"""What the scripts tell the test: one JSON object a line."""

import json
import threading

# Clients call back from threads of their own, and `print` writes the text and its line break separately.
_printing = threading.Lock()


def say(event, **members):
    with _printing:
        print(json.dumps({"event": event, **members}), flush=True)


def found(what, value):
    """Something that the gateway has answered."""
    say("found", what=what, value=value)
