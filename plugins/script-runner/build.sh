#!/usr/bin/env bash
# Builds gateway/components/script-runner.wasm and updates its line in DIGESTS. Needs Node.js and npm.
set -euo pipefail

# This package includes QuickJS.
readonly componentize_qjs=componentize-qjs@0.4.5

cd "$(dirname "${BASH_SOURCE[0]}")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/wit/deps"
cp ../../wit/script-runner/runner.wit "$work/wit/"
cp ../../wit/plugin.wit "$work/wit/deps/"
npm install --prefix "$work" --ignore-scripts --no-audit --no-fund --silent "$componentize_qjs"
"$work/node_modules/.bin/componentize-qjs" --wit "$work/wit" --world script-runner --js main.js \
  --sync --stub-wasi --minify --output ../../gateway/components/script-runner.wasm

cd ../../gateway/components
digest=$(sha256sum script-runner.wasm)
sed -i "s/^.*  script-runner.wasm$/$digest/" DIGESTS
