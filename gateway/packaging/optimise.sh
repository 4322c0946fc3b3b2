#!/usr/bin/env bash
# Builds the gateway with profile-guided optimisation, and prints the name of the program. A first build counts what runs under the
# benchmarks; the second makes that quick, and the rest small.
#
#   gateway/packaging/optimise.sh
#
# It needs llvm-profdata (rustup component add llvm-tools) and Mosquitto.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

target_dir=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
readonly place=$target_dir/optimised

step() { printf -- '--- %s (%d s)\n' "$*" "$SECONDS" >&2; }
fail() { echo "$*" >&2 && exit 1; }

(($# == 0)) || fail "$(sed -n '2,/^set/{/^#/s/^# \{0,1\}//p}' gateway/packaging/optimise.sh)"
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
profdata=$(command -v "$(rustc --print target-libdir)/../bin/llvm-profdata" || command -v "llvm-profdata-$llvm") ||
  fail "llvm-profdata $llvm is missing: 'rustup component add llvm-tools' gets it"
PATH=$PATH:/usr/sbin
command -v mosquitto >/dev/null || fail "Mosquitto is missing: 'apt-get install mosquitto' gets it"

# What works on every message. The other crates are built only once.
readonly crates=(tidegate bytes flowsdk http httparse hyper mio prost tokio tokio-util tungstenite)

# Cargo does not see with which options they were built, neither here nor in a later build.
forget() { cargo clean --quiet --locked --profile dist "${crates[@]/#/--package=}"; }
trap forget EXIT

# $1: the name of the program; $2: options for those crates; $3: more for the link.
build() {
  cat >"$place/rustc" <<END
#!/bin/sh
case "\$CARGO_PKG_NAME \$*" in
  *"--crate-name tidegate "*"--crate-type bin"*) exec "\$@" $2 $3 ;;
$(for crate in "${crates[@]}"; do echo "  '$crate '*'--crate-type lib'*) exec \"\$@\" $2 ;;"; done)
  *) exec "\$@" ;;
esac
END
  chmod +x "$place/rustc"
  forget
  RUSTC_WRAPPER=$place/rustc cargo build --locked --profile dist --bin tidegate
  cp "$target_dir/dist/tidegate" "$place/$1"
}

rm -rf "$place"
mkdir -p "$place"

step "a program that counts"
# To optimise at the link would take minutes, and change no count.
build counting "'-Cprofile-generate=$place/counts'" -Copt-level=0

step "the benchmarks"
(
  export BENCH_BINARY=$place/counting LLVM_PROFILE_FILE=$place/counts/%p.profraw
  cargo bench --locked --profile dev --bench suite -- --quick posts devices entities lists
  for part in --only-mqtt --only-fanout; do
    cargo run --locked --release --manifest-path gateway/benches/compare/Cargo.toml -- --quick "$part"
  done
) >&2
"$profdata" merge --output "$place/counts.profdata" "$place/counts"

step "the optimised program"
# `main` was not optimised when it was counted, so its counts do not fit.
# The linker is to keep together what runs often.
build tidegate "'-Cprofile-use=$place/counts.profdata'" "-Cllvm-args=-no-pgo-warn-mismatch -Clink-arg=-Wl,-z,keep-text-section-prefix"
echo "$place/tidegate"
