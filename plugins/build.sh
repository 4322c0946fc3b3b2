#!/usr/bin/env bash
# Builds the components from source.
#
#   build.sh            rebuilds gateway/components/, its DIGESTS, and the bindings in gateway/templates/c
#   build.sh --check    builds and compares with the committed files, without changing them
#   build.sh --install  first installs Debian's toolchain, for machines without rustup's target; works with --check
#
# See README.md in this directory.
set -euo pipefail

# Incremental compilation gives other bytes.
export CARGO_INCREMENTAL=0
cd "$(dirname "${BASH_SOURCE[0]}")"
readonly root=$PWD
readonly components=${root%/*}/gateway/components
readonly target=wasm32-unknown-unknown
# Apart from the gateway's artifacts, so that both can be built at the same time.
readonly target_dir=${CARGO_TARGET_DIR:-$root/target}/components
readonly modules=$target_dir/$target/release
readonly tools=$target_dir/debug
readonly bindings=../gateway/templates/c/bindings

readonly guests=(
  type-filter fragments-to-copy
  threshold deadband rate-limit sampling geofence dedup unit-conversion lookup
  ngsi-metadata
  json senml window discovery sparkplug
  modbus sunspec p1 opcua
)
# Built by script-runner/build.sh. That build is not reproducible, so the committed file is copied unchanged.
readonly prebuilt=script-runner.wasm
readonly faulty=(
  loop loop-start keeper memory wrong-length trap-third garbage huge shape-trap-third first-alone pointers
  hostile-decoder source-name rule-template driver-template hostile-driver slow wasi-probe
)

# Debian's rustc-web can be installed alongside rustup. It ships the source of std instead of a prebuilt library.
readonly debian_rustc=/usr/bin/rustc
readonly debian_linker=wasm-ld-22
readonly debian_source=/usr/lib/rustlib/src/rust

fail() {
  echo "build.sh: $*" >&2
  exit 1
}

# Skips the recommended packages, which would install a second cargo.
install_debian() {
  apt-get update
  DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends rustc-web rust-web-src rust-web-llvm lld-22
}

# Sets `environment` and `flags` for cargo, and `toolchain` to the compiler and linker versions that affect the output.
choose_toolchain() {
  local rustc linker sources
  environment=()
  flags=(--locked --quiet --release --target "$target" --target-dir "$target_dir")
  if [[ -x $debian_rustc && -d $debian_source ]] && command -v "$debian_linker" >/dev/null; then
    rustc=$debian_rustc
    sources=$debian_source
    linker=$("$debian_linker" --version)
    # Stable cargo accepts -Z flags only with RUSTC_BOOTSTRAP.
    environment+=("RUSTC=$rustc" RUSTC_BOOTSTRAP=1 "CARGO_TARGET_WASM32_UNKNOWN_UNKNOWN_LINKER=$debian_linker")
    flags+=(-Zbuild-std=std,panic_abort)
  elif [[ -d $(rustc --print sysroot)/lib/rustlib/$target ]]; then
    rustc=rustc
    sources=$(rustc --print sysroot)/lib/rustlib/src/rust
    linker="the compiler's own"
  else
    fail "no compiler for $target: 'rustup target add $target' or 'plugins/build.sh --install' installs one"
  fi
  toolchain=$(
    "$rustc" -vV | grep -E '^(rustc |commit-hash:|release:|LLVM version:)'
    echo "linker: $linker"
  )
  environment+=("CARGO_ENCODED_RUSTFLAGS=$(remap_flags "$sources")")
}

# Prints the flags that make the source paths in panic messages the same on every machine.
# $1: directory with the compiler's sources
remap_flags() {
  local registry
  printf -- '--remap-path-prefix=%s=/rust\x1f--remap-path-prefix=%s=/plugins' "$1" "$root"
  for registry in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*; do
    printf -- '\x1f--remap-path-prefix=%s=/registry' "$registry"
  done
}

# $1: output directory for the components
build() {
  local guest
  mkdir -p "$1/faulty"
  for guest in "${guests[@]}"; do
    env "${environment[@]}" cargo rustc "${flags[@]}" --package "$guest" --crate-type cdylib
    "$tools/componentize" "$modules/${guest//-/_}.wasm" "$1/$guest.wasm"
  done
  env "${environment[@]}" cargo build "${flags[@]}" --package faulty --examples
  for guest in "${faulty[@]}"; do
    "$tools/componentize" "$modules/examples/${guest//-/_}.wasm" "$1/faulty/$guest.wasm"
  done
  cp "$components/$prebuilt" "$1/"
}

# $1: output directory for the C template's bindings
generate_bindings() {
  local world
  mkdir -p "$1"
  for world in filter transform; do
    "$tools/c-bindings" ../wit "$world" "$1"
  done
}

# $1: directory with components
digests() {
  (cd "$1" && find . -name '*.wasm' -printf '%P\n' | LC_ALL=C sort | xargs sha256sum)
}

# Records the toolchain in comment lines, so that sha256sum can still check the file.
write_digests() {
  sed 's/^/# /' <<<"$toolchain"
  digests "$components"
}

recorded_toolchain() {
  sed -n 's/^# //p' "$components/DIGESTS"
}

recorded_digests() {
  sed '/^#/d' "$components/DIGESTS"
}

# Runs the gateway's tests of the built-in plugins against a set of components.
# $1: directory with components
run_vectors() {
  local report
  report=$(TIDEGATE_COMPONENTS=$1 cargo test --manifest-path "$root/../Cargo.toml" \
    --package tidegate --package tidegate-plugin --lib its_vectors) &&
    [[ $report == *"test result: ok. 4 passed"* ]] || fail "$1 fails the test vectors: $report"
}

# $1: directory with the newly built components
check() {
  if [[ $toolchain == "$(recorded_toolchain)" ]]; then
    diff <(recorded_digests) <(digests "$1") || fail "the build differs from components/; run plugins/build.sh"
    echo "components/ is identical to a fresh build"
  else
    diff <(recorded_toolchain) - <<<"$toolchain" || true
    diff <(recorded_digests) <(digests "$1") || true
    run_vectors "$components"
    run_vectors "$1"
    echo "the toolchain is not the recorded one: the components above differ, but both sets pass the test vectors"
  fi
}

main() {
  local checking=false argument
  for argument in "$@"; do
    case $argument in
      --check) checking=true ;;
      --install) install_debian ;;
      *) fail "unknown argument $argument" ;;
    esac
  done
  if $checking; then
    diff <(recorded_digests) <(digests "$components") || fail "components/ does not match its DIGESTS"
  fi

  # Unpack the dependencies first, because remap_flags needs their directory.
  cargo fetch --locked --quiet
  choose_toolchain
  cargo build --locked --quiet --package componentize --target-dir "$target_dir"
  local built=$target_dir/components new_bindings=$target_dir/bindings
  rm -rf "$built" "$new_bindings"
  generate_bindings "$new_bindings"
  if $checking; then
    diff -r "$bindings" "$new_bindings" || fail "$bindings does not match ../wit; run plugins/build.sh"
  fi
  build "$built"
  if $checking; then
    check "$built"
  else
    rm -rf "$components" "$bindings"
    cp -r "$built" "$components"
    cp -r "$new_bindings" "$bindings"
    write_digests >"$components.new"
    mv "$components.new" "$components/DIGESTS"
  fi
}

main "$@"
