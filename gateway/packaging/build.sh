#!/usr/bin/env bash
# Builds the Debian package and prints its path. Requires cargo-deb: cargo install cargo-deb --locked
#
#   gateway/packaging/build.sh [--profile PROFILE] [--target TRIPLE] [--binary FILE] [--native FILE] [-- OPTION...]
#
# The binary is built first (default profile: dist), unless --binary names an existing one. A binary for another CPU
# runs in qemu to write its manual pages and compile its plugins. Instead, --native can name a tidegate that runs here
# and was built with --features all-processors. OPTIONs, such as --deb-version, are passed to cargo deb.
#
# For x86-64 and aarch64, the binary is built with --features kafka. That needs the Debian packages make, g++, pkg-config
# and libssl-dev. release.sh names the packages for cross-compiling.
set -euo pipefail

profile=dist target='' binary='' native=''
while (($#)); do
  case $1 in
    --profile) profile=${2:?} && shift 2 ;;
    --target) target=${2:?} && shift 2 ;;
    --binary) binary=$(realpath "${2:?}") && shift 2 ;;
    --native) native=$(realpath "${2:?}") && shift 2 ;;
    --) shift && break ;;
    *) sed -n '2,/^set/{/^#/s/^# \{0,1\}//p}' "${BASH_SOURCE[0]}" >&2 && exit 2 ;;
  esac
done
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=gateway/packaging/common.sh
source gateway/packaging/common.sh

if [[ -z $binary ]]; then
  build_gateway "$profile" "$target"
  binary=$(binary_path "$profile" "$target")
fi
emulator=''
[[ -n $native ]] || emulator=$(emulator_for "$target")
tidegate() { ${emulator:+"$emulator"} "${native:-$binary}" "$@"; }
if ! tidegate --version >/dev/null; then
  fail "${native:-$binary} cannot run on this machine: install qemu-user-static, or use --native"
fi
processor=${target%%-*}
processor=${processor/x86_64/x86-64}

# The directory in which cargo deb looks for build artifacts.
readonly stage=$target_dir/packaging
readonly made=$stage/${target:+$target/}release
rm -rf "$made"
mkdir -p "$made/completions"
cp "$binary" "$made/tidegate"
tidegate man-pages "$made/man"
gzip --best --no-name "$made"/man/*
for shell in bash zsh fish; do tidegate completions "$shell" >"$made/completions/$shell"; done

# Compiling the built-in plugins is slow, so the result is cached under a hash of its inputs.
sources=$(find Cargo.lock gateway/components gateway/crates/plugin -type f -print0 | sort --zero-terminated | xargs -0 cat | sha256sum)
readonly compiled=$stage/compiled-$processor-${sources:0:32}
if [[ ! -d $compiled ]]; then
  rm -rf "$stage"/compiled-"$processor"-*
  tidegate plugin compile --built-in ${processor:+--for "$processor"} --output "$compiled.unfinished" >/dev/null
  mv "$compiled.unfinished" "$compiled"
fi
cp -r "$compiled" "$made/compiled"

# Debian sorts 0.5.0-dev after 0.5.0, but 0.5.0~dev before it. cargo deb converts only suffixes that have a digit.
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
if [[ $version == *-* && $* != *--deb-version* ]]; then
  set -- --deb-version "${version%%-*}~${version#*-}-1" "$@"
fi

# cargo deb leaves a copy of the binary behind.
trap 'rm -rf "$stage/tidegate"' EXIT
CARGO_TARGET_DIR=$stage cargo deb --no-build --locked --quiet --output "$target_dir/debian/" \
  ${target:+--target "$target"} "$@"
