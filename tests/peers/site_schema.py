"""Checks the output of `tidegate schema` with an independent validator. Arguments: the schema and the repository."""

import json
import re
import sys
import tomllib
from pathlib import Path

import jsonschema_rs

schema = json.loads(Path(sys.argv[1]).read_text())
jsonschema_rs.meta.validate(schema)
validator = jsonschema_rs.validator_for(schema)

root = Path(sys.argv[2])
examples = 0
for page in [root / "README.md", *root.glob("docs/**/*.md")]:
    for block in re.findall(r"```toml\n(.*?)```", page.read_text(), re.DOTALL):
        if block.startswith("# telegraf.conf"):
            continue
        if re.search(r"^\[+(inputs|outputs|subscriptions|topics|mqtt\.permissions)\.", block, re.MULTILINE):
            errors = [error.message for error in validator.iter_errors(tomllib.loads(block))]
            assert not errors, f"{page}: {errors}"
            examples += 1
assert examples >= 5, examples

for site, right, wrong in [
    ("inputs.a = { topic = 'a', decoder.plugin = 'json' }", "inputs", "input"),
    ("inputs.a = { topic = 'a', decoder.plugin = 'json', maxDevices = 1 }", "maxDevices", "maxDevice"),
    ("inputs.a = { webhook.secret.env = 'A', decoder = { plugin = 'json', settingsJson = '{}' } }", "env", "var"),
    ("outputs.a = { uri = 'mqtt://a/b', qos = 2 }", "2", "3"),
    ("outputs.a = { uri = 'mqtt://a/b', qos = 2 }", "mqtt", "https"),
    ("outputs.a = [{ uri.file = 'a', apis = ['events'] }]", "events", "event"),
    ("subscriptions.a.filters = [{ plugin = 'a', version = 1 }]", "version", "release"),
    ("outputs.a = { uri = '${host}/a', qos = '${qos}', format = '${format}' }", "${qos}", "qos"),
    ("outputs.a = { uri = 'http://a/b', apis = '${apis}', paused = '${p}', tags.site = 'a' }", "${p}", "not ${p}"),
    ("site = { name = '${name}', latitude = '${latitude}' }", "${latitude}", "52"),
    ("variables = { a = 1, b = { type = 'string', env = 'B', secret = true } }", "string", "text"),
    ("topics.a.onFull = 'park'", "park", "wait"),
    ("streams.a.partitions = 4", "4", "0"),
    ("plugins.a.file = 'a.js'", "file", "path"),
    ("mqtt.permissions.a.publish = ['#']", "publish", "write"),
]:
    assert validator.is_valid(tomllib.loads(site)), site
    assert not validator.is_valid(tomllib.loads(site.replace(right, wrong))), f"{site} with {wrong}"
