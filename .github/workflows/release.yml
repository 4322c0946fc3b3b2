# For a tag such as v0.5.0, builds the Debian packages and the archives, and attaches them to a draft release.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  advisories:
    uses: ./.github/workflows/advisories.yml

  build:
    runs-on: ubuntu-24.04
    # A package runs on the Debian release that it was built on, and on newer ones.
    container: rust:1.100-bookworm
    timeout-minutes: 180
    strategy:
      matrix:
        architecture: [amd64, arm64, armhf]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag names this version
        run: |
          if ! grep --quiet --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml; then
            echo "The tag $GITHUB_REF_NAME does not match the version in Cargo.toml." >&2
            exit 1
          fi
          if [ "${GITHUB_REF_NAME%-dev}" != "$GITHUB_REF_NAME" ]; then
            echo "Remove -dev from the version before you tag a release." >&2
            exit 1
          fi
      - name: Build the package and the archive
        run: gateway/packaging/release.sh --install-tools ${{ matrix.architecture }}
      - uses: actions/upload-artifact@v5
        with:
          name: ${{ matrix.architecture }}
          path: target/packages/tidegate_*
          if-no-files-found: error

  attach:
    needs: [advisories, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v6
        with:
          merge-multiple: true
      - name: Create the draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum tidegate_* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Tidegate ${GITHUB_REF_NAME#v}" \
            --notes "CHANGELOG.md has the changes and the upgrade steps." tidegate_* SHA256SUMS
