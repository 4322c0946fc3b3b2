#!/usr/bin/env bash
# Builds the gateway for other CPU architectures and without a plugin compiler, and smoke-tests each binary: it must
# start, filter messages that arrive over HTTP and MQTT, and deliver them after a kill and a restart.
#
#   gateway/packaging/cross.sh [--profile PROFILE] [--measure] [native|without-compiler|aarch64|armv7]...
#
# The binaries are left in target/programs. The default profile is dist. --measure also prints each binary's size, start
# time and memory use. The builds native and aarch64 include the Kafka client.
#
# All four builds take an hour on two cores, so .ci/run does not run this script. On Debian and its derivatives it needs
# the tools that release.sh asks for, and the packages binfmt-support, curl and mosquitto-clients.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=gateway/packaging/common.sh
source gateway/packaging/common.sh

profile=dist measure=false builds=()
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

trap 'jobs -p | xargs --no-run-if-empty kill' EXIT

# Builds the binary $name for $target (default: this machine). Arguments are passed to cargo.
build() {
  build_gateway "$profile" "$target" "$@"
  install -D "$(binary_path "$profile" "$target")" "$programs/$name/tidegate"
}

# $1: a directory with a binary, and with precompiled plugins if the binary needs them.
smoke_test() {
  local -r program=$1/tidegate dir=$(mktemp -d) password=correct-horse-battery
  local url mqtt device kind output compiled=()
  [[ ! -d $1/compiled ]] || compiled=("TIDEGATE_PLUGINS__COMPILED_DIR=$1/compiled")
  start() {
    rm -f "$dir/ready"
    env TIDEGATE_ADMIN_PASSWORD="$password" "${compiled[@]}" "$program" serve --data "$dir/data" --http 127.0.0.1:0 --mqtt 127.0.0.1:0 --ready-file "$dir/ready" >>"$dir/log" 2>&1 &
    gateway=$!
    until [[ -e $dir/ready ]]; do
      kill -0 "$gateway" 2>/dev/null || fail "the gateway exited: $(cat "$dir/log")"
      sleep 0.2
    done
    url=http://$(sed 's/.*"http":"\([^"]*\)".*/\1/' "$dir/ready")
    mqtt=$(sed 's/.*"mqtt":"[^"]*:\([0-9]*\)".*/\1/' "$dir/ready")
  }
  post() { curl --silent --show-error --fail --user "edge/admin:$password" --json "$2" "$url$1"; }

  start
  device=$(post /inventory/managedObjects '{"name":"pump","c8y_IsDevice":{}}' | sed 's/.*"id":"\([0-9]*\)".*/\1/')
  post /notification2/subscriptions '{"context":"tenant","subscription":"pumps",
    "subscriptionFilter":{"apis":["measurements"],"typeFilter":"'"'hot'"'"}}' >/dev/null
  # The first MQTT subscription creates the consumer.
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
  output=$(mosquitto_sub -p "$mqtt" -u edge/admin -P "$password" -i me -q 1 -t notification2/pumps -C 2 -W 60)
  grep '^{' <<<"$output"
  [[ $output == *'"hot"'*'"value":1'*'"hot"'*'"value":2'* ]] || fail "expected the hot measurements from HTTP and MQTT"
  kill "$gateway"
  wait "$gateway"
  step "passed: $(stat --format %s "$program") bytes"
  rm -r "$dir"
}

measured=()
for name in "${builds[@]}"; do
  step "$name"
  target=''
  case $name in
    native) build ;;
    without-compiler)
      [[ -x $programs/native/tidegate ]] || name=native build
      build --no-default-features
      output=$(timeout 60 "$programs/$name/tidegate" serve --data "$programs/$name/data" --http 127.0.0.1:0 --mqtt off 2>&1) || true
      rm -r "$programs/$name/data"
      [[ $output == *'plugin compile --built-in'* ]] || fail "the error does not say how to precompile plugins: $output"
      "$programs/native/tidegate" plugin compile --built-in --output "$programs/$name/compiled" >/dev/null
      ;;
    aarch64) target=aarch64-unknown-linux-gnu && build ;;
    armv7) target=armv7-unknown-linux-gnueabihf && build ;;
    *) fail "'$name' is not one of native, without-compiler, aarch64, armv7" ;;
  esac
  smoke_test "$programs/$name"
  measured+=("$name=$(emulator_for "$target") $programs/$name/tidegate")
done

if $measure; then
  step "size, start time and memory"
  BENCH_BINARIES=$(IFS=, && echo "${measured[*]}") BENCH_BINARY=$programs/${builds[0]}/tidegate \
    cargo bench --locked --profile dev --bench suite -- box
fi
