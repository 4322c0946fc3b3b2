#!/usr/bin/env bash
# Builds the gateway for other processors and without a compiler, and tries each program: it starts, filters what devices send over
# HTTP and MQTT, is killed, and delivers it after a restart.
#
#   gateway/packaging/cross.sh [--profile PROFILE] [--measure] [native|without-compiler|aarch64|armv7]...
#
# The programs are left in target/programs. Unless a profile is named, they are those that are published: `native` comes from optimise.sh,
# `without-compiler` has the profile small, the others dist. --measure also prints what each takes on a box.
#
# Takes an hour for all on two cores, and so is no part of .ci/run. On Debian and its relatives it needs these packages, of
# which qemu runs the programs as if the machine had their processor:
#   dpkg --add-architecture arm64 && dpkg --add-architecture armhf && apt-get update
#   apt-get install gcc-aarch64-linux-gnu gcc-arm-linux-gnueabihf qemu-user-static binfmt-support \
#     libc6:arm64 libgcc-s1:arm64 libc6:armhf libgcc-s1:armhf curl mosquitto mosquitto-clients
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

target_dir=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
profile='' measure=false target='' builds=()
while (($#)); do
  case $1 in
    --profile) profile=${2:?} && shift ;;
    --measure) measure=true ;;
    *) builds+=("$1") ;;
  esac
  shift
done
((${#builds[@]})) || builds=(native without-compiler aarch64 armv7)
readonly programs=$target_dir/programs

step() { printf -- '--- %s (%d s)\n' "$*" "$SECONDS"; }
fail() { echo "$*" >&2 && exit 1; }
trap 'jobs -p | xargs --no-run-if-empty kill' EXIT

# Builds the program $name for $target, by default this machine. Arguments go to cargo.
build() (
  local -r chosen=${profile:-dist}
  if [[ -n $target && ! -d $(rustc --print sysroot)/lib/rustlib/$target ]]; then
    # Debian's compiler brings the source of the standard library.
    [[ -x /usr/bin/rustc && -d /usr/lib/rustlib/src/rust ]] || fail "no compiler: 'rustup target add $target' gets one"
    export RUSTC=/usr/bin/rustc RUSTC_BOOTSTRAP=1
    set -- -Zbuild-std "$@"
  fi
  cargo build --locked --profile "$chosen" ${target:+--target "$target"} --bin tidegate "$@"
  install -D "$target_dir/$target/${chosen/#dev/debug}/tidegate" "$programs/$name/tidegate"
)

build_native() {
  local optimised
  if [[ -n $profile ]]; then
    name=native build
  else
    optimised=$(gateway/packaging/optimise.sh)
    install -D "$optimised" "$programs/native/tidegate"
  fi
}

# $1: a folder with a program, and with compiled code if it needs that.
try_out() {
  local -r program=$1/tidegate place=$(mktemp -d) password=correct-horse-battery
  local url mqtt device kind said compiled=()
  [[ ! -d $1/compiled ]] || compiled=("TIDEGATE_PLUGINS__COMPILED_DIR=$1/compiled")
  start() {
    rm -f "$place/ready"
    env TIDEGATE_ADMIN_PASSWORD="$password" "${compiled[@]}" "$program" serve --data "$place/data" --http 127.0.0.1:0 --mqtt 127.0.0.1:0 --ready-file "$place/ready" >>"$place/log" 2>&1 &
    gateway=$!
    until [[ -e $place/ready ]]; do
      kill -0 "$gateway" 2>/dev/null || fail "it has ended: $(cat "$place/log")"
      sleep 0.2
    done
    url=http://$(sed 's/.*"http":"\([^"]*\)".*/\1/' "$place/ready")
    mqtt=$(sed 's/.*"mqtt":"[^"]*:\([0-9]*\)".*/\1/' "$place/ready")
  }
  post() { curl --silent --show-error --fail --user "edge/admin:$password" --json "$2" "$url$1"; }

  start
  device=$(post /inventory/managedObjects '{"name":"pump","c8y_IsDevice":{}}' | sed 's/.*"id":"\([0-9]*\)".*/\1/')
  post /notification2/subscriptions '{"context":"tenant","subscription":"pumps",
    "subscriptionFilter":{"apis":["measurements"],"typeFilter":"'"'hot'"'"}}' >/dev/null
  # The consumer is there from its first subscription on.
  mosquitto_sub -p "$mqtt" -u edge/admin -P "$password" -i me -q 1 -t notification2/pumps -E
  for kind in cold hot; do
    post /measurement/measurements '{"source":{"id":"'"$device"'"},"type":"'$kind'","time":"2026-01-01T00:00:00Z",
      "t":{"T":{"value":1}}}' >/dev/null
    mosquitto_pub -p "$mqtt" -u edge/admin -P "$password" -i d:pump2 -q 1 -t measurement/measurements/create \
      -m '{"type":"'$kind'","time":"2026-01-01T00:00:00Z","t":{"T":{"value":2}}}'
  done
  kill -9 "$gateway"
  wait "$gateway" 2>/dev/null || true
  start
  said=$(mosquitto_sub -p "$mqtt" -u edge/admin -P "$password" -i me -q 1 -t notification2/pumps -C 2 -W 60)
  grep '^{' <<<"$said"
  [[ $said == *'"hot"'*'"value":1'*'"hot"'*'"value":2'* ]] || fail "not the hot measurements that came over HTTP and MQTT"
  kill "$gateway"
  wait "$gateway"
  step "it works: $(stat --format %s "$program") bytes"
  rm -r "$place"
}

measured=()
for name in "${builds[@]}"; do
  step "$name"
  emulator=''
  case $name in
    native) build_native ;;
    without-compiler)
      [[ -x $programs/native/tidegate ]] || name=native build
      profile=${profile:-small} build --no-default-features
      said=$(timeout 60 "$programs/$name/tidegate" serve --data "$programs/$name/data" --http 127.0.0.1:0 --mqtt off 2>&1) || true
      rm -r "$programs/$name/data"
      [[ $said == *'plugin compile --built-in'* ]] || fail "without compiled code, it does not say how to get it: $said"
      "$programs/native/tidegate" plugin compile --built-in --out "$programs/$name/compiled" >/dev/null
      ;;
    aarch64)
      CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc target=aarch64-unknown-linux-gnu build
      emulator=qemu-aarch64-static
      ;;
    armv7)
      CARGO_TARGET_ARMV7_UNKNOWN_LINUX_GNUEABIHF_LINKER=arm-linux-gnueabihf-gcc target=armv7-unknown-linux-gnueabihf build
      emulator=qemu-arm-static
      ;;
    *) fail "'$name' is none of native, without-compiler, aarch64, armv7" ;;
  esac
  try_out "$programs/$name"
  measured+=("$name=$emulator $programs/$name/tidegate")
done

if $measure; then
  step "what each takes"
  BENCH_BINARIES=$(IFS=, && echo "${measured[*]}") BENCH_BINARY=$programs/${builds[0]}/tidegate \
    cargo bench --locked --profile dev --bench suite -- box
fi
