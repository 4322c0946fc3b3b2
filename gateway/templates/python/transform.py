"""Corrects the temperature by an offset. Settings: {"offset": -0.5}."""

import json

from componentize_py_types import Err, Ok
from wit.exports.tidegate.plugin_v1 import Transforming, transforming
from wit.exports.tidegate.plugin_v1.transforming import Interest, NewBody_Text, NewBody_Unchanged
from wit.imports.tidegate.plugin_v1.types import BodyForm, MetaFields, State

# Each call gets a new object, so the settings are kept in a global variable.
offset = None


@transforming.guest
class Plugin(Transforming):
    def configure(self, settings):
        global offset
        try:
            offset = float(json.loads(settings)["offset"])
        except (ValueError, TypeError, KeyError):
            raise Err('settings must be like {"offset": -0.5}')
        # Request only the data that you read. The gateway skips the rest, which saves time.
        return Interest(MetaFields(0), BodyForm.TEXT, State.NONE)

    def apply(self, batch):
        return [new_body(message) for message in batch]


def new_body(message):
    try:
        body = json.loads(message.body.value)
        # The body keeps the form of a measurement, so that every output format still finds its values.
        body["temperature"]["temperature"]["value"] += offset
        return Ok(NewBody_Text(json.dumps(body, ensure_ascii=False, separators=(",", ":"))))
    except (KeyError, TypeError):
        # The message has no temperature.
        return Ok(NewBody_Unchanged())
    except ValueError as error:
        # An error affects only this message. An uncaught exception restarts the plugin.
        return Err(str(error))
