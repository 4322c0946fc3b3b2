# Checks the dependencies against the RustSec database. .ci/run leaves this out, because it must work without internet access.
name: Advisories

on:
  pull_request:
  # The release workflow calls this one.
  workflow_call:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install cargo-deny
        run: cargo install --locked --debug cargo-deny --version "$(sed -n 's/^readonly deny_version=//p' .ci/install-tools)"
      - name: Check the advisories
        run: cargo deny --locked check --config .ci/deny.toml advisories
