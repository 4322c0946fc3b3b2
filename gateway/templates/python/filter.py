"""Passes the messages whose temperature is above a limit. Settings: {"limit": 20}."""

import json

from componentize_py_types import Err, Ok
from wit.exports.tidegate.plugin_v1 import Filtering, filtering
from wit.exports.tidegate.plugin_v1.filtering import Interest
from wit.imports.tidegate.plugin_v1.types import BodyForm, MetaFields, State, Value_Number

# Each call gets a new object, so the settings are kept in a global variable.
limit = None


@filtering.guest
class Plugin(Filtering):
    def configure(self, settings):
        global limit
        try:
            limit = float(json.loads(settings)["limit"])
        except (ValueError, TypeError, KeyError):
            raise Err('settings must be like {"limit": 20}')
        # Request only the data that you read. The gateway skips the rest, which saves time.
        return Interest(MetaFields(0), BodyForm.NONE, ["/temperature/temperature/value"], State.NONE)

    def evaluate(self, batch):
        return [Ok(passes(message)) for message in batch]


def passes(message):
    # There is one value for each of the pointers.
    [temperature] = message.values
    return isinstance(temperature, Value_Number) and temperature.value > limit
