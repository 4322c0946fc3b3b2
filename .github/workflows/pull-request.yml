# Runs .ci/run for each pull request, and `.ci/run release` if it changes the packaging or a manifest.
name: Pull request

on: pull_request

permissions:
  contents: read

concurrency:
  group: pull-request-${{ github.event.pull_request.number }}
  cancel-in-progress: true

jobs:
  check:
    runs-on: ubuntu-24.04
    container:
      # .ci/run installs Debian's packages.
      image: rust:1.100-bookworm
      # Tests mount small file systems, and create namespaces.
      options: --init --privileged
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The merge commit and its parents, to list the changed files.
          fetch-depth: 2
      # Debian's Node.js is too old for the peers and linters.
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
      - name: Run the checks
        run: .ci/run
      - name: Check the packages
        run: |
          if ! git diff --quiet HEAD^ HEAD -- '*Cargo.toml' Cargo.lock .cargo .ci gateway/packaging; then
            .ci/run release
          fi
