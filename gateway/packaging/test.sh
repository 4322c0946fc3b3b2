#!/usr/bin/env bash
# Packages a tidegate binary, then installs, upgrades and removes the package in a throwaway Debian system. It uses the
# commands from docs/compatibility/cumulocity/first-steps.md.
#
#   gateway/packaging/test.sh BINARY
#
# The Debian system runs on a tmpfs, in its own network and PID namespaces, so the script needs root or sudo. A tarball
# of it is kept in the cache of .ci/run.
set -euo pipefail
[[ ${1:?missing path of the tidegate binary} == --inside ]] || set -- "$(realpath "$1")"
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

as_root() { if [[ $EUID -eq 0 ]]; then "$@"; else sudo "$@"; fi; }
step() { printf -- '--- %s (%d s)\n' "$*" "$SECONDS"; }
fail() { echo "$*" >&2 && exit 1; }

# Runs a command in the Debian system.
debian() { chroot "$root" env -i HOME=/root PATH=/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive "$@"; }

# Starts and stops the gateway as systemd would.
start() {
  local -r unit=$root/usr/lib/systemd/system/tidegate.service
  local command environment
  read -r -a command < <(sed -n 's/^ExecStart=//p' "$unit")
  mapfile -t environment < <(sed -n 's/^Environment=//p' "$unit")
  env -i PATH="$PATH" "${environment[@]}" chroot --userspec=tidegate:tidegate "$root" "${command[@]}" >>"$root/journal" 2>&1 &
  gateway=$!
  until curl --silent --fail --max-time 5 http://127.0.0.1:8080/health/ready >/dev/null; do
    kill -0 "$gateway" || fail "the gateway exited: $(cat "$root/journal")"
    sleep 0.1
  done
}
stop() { kill "$gateway" && wait "$gateway"; }

# The test itself. It runs in new namespaces, which are removed when it exits.
inside() {
  local -r package=$1 packed=$2
  local lines said page link
  root=$(dirname "$packed")/debian
  mkdir -p "$root"
  mount -t tmpfs tmpfs "$root"
  tar --extract --file "$packed" --directory "$root"
  mount -t proc proc "$root/proc"
  ip link set lo up
  # Stands in for the address on a LAN.
  ip address add 192.168.7.2/32 dev lo
  echo "127.0.0.1 localhost $(uname --nodename)" >"$root/etc/hosts"
  cp "$package" "$root/"

  step "install and receive a notification, with the commands from docs/compatibility/cumulocity/first-steps.md"
  # shellcheck disable=SC2016 # The backticks are Markdown code fences.
  mapfile -t lines < <(sed -n '/^```sh$/,/^```$/{/^```$/q;/^```/!p}' docs/compatibility/cumulocity/first-steps.md)
  [[ ${#lines[@]} -eq 6 && ${lines[0]} == 'sudo apt install '* ]] || fail "expected six commands in docs/compatibility/cumulocity/first-steps.md, starting with apt install: ${lines[*]}"
  debian bash -c "${lines[0]}"
  while IFS=: read -r page link; do
    [[ -e ${page%/*}/$link ]] || fail "${page#"$root"} links to $link, which is not in the package"
  done < <(grep --recursive --include='*.md' --only-matching --perl-regexp '\]\(\K[^)#:]+(?=[)#])' "$root/usr/share/doc/tidegate")
  systemd-analyze --root="$root" --man=no verify tidegate.service
  systemd-analyze --root="$root" --offline=true --no-pager security tidegate.service | tail -n 1
  start
  printf '%s\n' "${lines[@]:1}" >"$root/lines"
  said=$(debian bash -e /lines)
  echo "$said"
  [[ $said == *'"c8y_Temperature"'* && $said != *'"c8y_Pressure"'* ]] || fail "expected only the temperature measurement"
  if grep --quiet "$(sed -n 's/^TIDEGATE_PASSWORD=//p' "$root/var/lib/tidegate/admin.env")" "$root/journal"; then
    fail "the password appears in the log"
  fi
  if grep --quiet 'plugin compiled' "$root/journal"; then fail "the package's precompiled plugins were not used"; fi

  step "upgrade with a queued message and a changed setting"
  # shellcheck disable=SC2016 # The shell in the Debian system expands this.
  local -r login='export $(cat /var/lib/tidegate/admin.env);'
  # The commands above removed their subscription and consumer, so create them again.
  debian bash -c "$login ${lines[2]}"
  debian bash -c "$login tidegate device send pump1 200,c8y_Temperature,T,99.5,C"
  sed -i 's/^#format = .*/format = "json"/' "$root/etc/tidegate/tidegate.toml"
  dpkg-deb --raw-extract "$package" "$root/newer"
  sed -i 's/^Version: .*/&.1/' "$root/newer/DEBIAN/control"
  dpkg-deb --build -Znone "$root/newer" "$root/newer.deb"
  debian dpkg --install /newer.deb
  stop
  start
  grep --quiet '^format = "json"' "$root/etc/tidegate/tidegate.toml" || fail "the upgrade lost the changed setting"
  said=$(debian bash -c "$login ${lines[4]}")
  echo "$said"
  [[ $said == *99.5* ]] || fail "the upgrade lost the queued message"

  step "remove, then purge"
  stop
  chown root: "$root/var/lib/tidegate/tidegate.db"
  said=$(debian timeout 60 runuser -u tidegate -- tidegate serve --data /var/lib/tidegate 2>&1 || true)
  [[ $said == *chown* ]] || fail "no chown hint for a database that is owned by root: $said"
  debian dpkg --remove tidegate
  [[ -e $root/var/lib/tidegate/tidegate.db && ! -e $root/usr/bin/tidegate ]] || fail "removing the package must keep the data and delete the binary"
  debian dpkg --purge tidegate
  [[ ! -e $root/var/lib/tidegate && ! -e $root/etc/tidegate ]] || fail "purging the package left files behind"

  step "run the same commands under systemd, with the service sandboxed"
  cp tests/plugins/contract-1.0.0/threshold.wasm "$root/other.wasm"
  {
    printf '%s\n' '#!/bin/bash -ex' "${lines[@]}"
    cat <<'END'
tidegate plugin upload /other.wasm --name other
systemctl show --property Environment tidegate | grep "TIDEGATE_BOOT_ID=$(tr -d - </proc/sys/kernel/random/boot_id)"
systemctl reload tidegate
before=$(systemctl show --property MainPID tidegate)
dpkg --install /newer.deb
[[ $(systemctl show --property MainPID tidegate) != "$before" ]]
tidegate status
if journalctl --unit tidegate --grep 'WARN|ERROR'; then exit 1; fi
systemd-run --unit other-broker --socket-property ListenStream=192.168.7.2:1883 true
if tidegate-lan on; then exit 1; fi
tidegate status
systemctl stop other-broker.socket
tidegate-lan on
TIDEGATE_URL=http://192.168.7.2:8080 tidegate status
is_open() { (: <"/dev/tcp/192.168.7.2/$1") 2>/dev/null; }
tidegate-lan on --tls
tidegate ca >/ca.pem
if is_open 8080 || is_open 1883; then exit 1; fi
is_open 8883
tidegate-lan on --tls --plain-mqtt
if is_open 8080; then exit 1; fi
is_open 1883
TIDEGATE_URL=https://192.168.7.2:8443 TIDEGATE_CA=/ca.pem tidegate status
tidegate-lan off
if is_open 8443; then exit 1; fi
if TIDEGATE_URL=http://192.168.7.2:8080 tidegate status; then exit 1; fi
wait_for() { until tidegate input "$1" "$2" | grep --quiet "$3"; do sleep 0.2; done; }
tidegate input create box --host --seconds 1
for value in cpu memory disk uptime; do wait_for samples box "\"$value\""; done
# A pseudo-terminal stands in for a serial port, which the service may use only with the lines in its unit file's comment.
systemd-run script --command 'chown :dialout $(tty); chmod 660 $(tty); ln -s $(tty) /dev/ttyTEST; sleep 300' /dev/null
until [[ -e /dev/ttyTEST ]]; do sleep 0.2; done
tidegate input create meter --connect 'serial:///dev/ttyTEST?baud=115200' --driver p1
wait_for show meter connectionError
mkdir -p /etc/systemd/system/tidegate.service.d
sed -n 's/^#   //p' /usr/lib/systemd/system/tidegate.service >/etc/systemd/system/tidegate.service.d/serial.conf
systemctl daemon-reload
systemctl restart tidegate
wait_for show meter 'isConnected: true'
# A daily backup replaces a destroyed machine, whose new disk then becomes read-only for a while.
wait_for_status() { until tidegate status 2>&1 | grep --quiet "$1"; do sleep 0.5; done; }
install -d -m 700 -o tidegate -g tidegate /srv/backups
printf '%s\n' '[Service]' ReadWritePaths=-/srv/backups >/etc/systemd/system/tidegate.service.d/backup.conf
cp /etc/tidegate/tidegate.toml /packaged.toml
sed -i 's|^#directory = .*|directory = "/srv/backups"|' /etc/tidegate/tidegate.toml
systemctl daemon-reload
systemctl restart tidegate
wait_for_status 'the last backup was'
systemctl stop tidegate
mount -t tmpfs -o "mode=700,uid=$(id -u tidegate),gid=$(id -g tidegate)" tmpfs /var/lib/tidegate
cp /packaged.toml /etc/tidegate/tidegate.toml
systemctl start tidegate
tidegate restore /srv/backups/*.tar --data /var/lib/tidegate --config-dir /etc/tidegate --force
wait_for show meter 'isConnected: true'
wait_for_status 'the last backup was'
systemctl stop tidegate
# As after a disk error, the file system is read-only, but its mount point is not.
mount -o remount,ro /var/lib/tidegate
mount -o remount,bind,rw /var/lib/tidegate
systemctl start tidegate
wait_for_status 'degraded mode'
before=$(systemctl show --property MainPID tidegate)
mount -o remount,rw /var/lib/tidegate
wait_for_status 'accepting requests'
[[ $(systemctl show --property MainPID tidegate) == "$before" && $(systemctl is-active tidegate) == active ]]
echo all checks passed
END
  } >"$root/check"
  chmod +x "$root/check"
  printf '%s\n' '[Service]' Type=oneshot Environment=HOME=/root ExecStart=/check 'ExecStopPost=systemctl poweroff --force' \
    StandardOutput=file:/said StandardError=inherit >"$root/etc/systemd/system/check.service"
  umount "$root/proc"
  # On a real machine, systemd has CAP_NET_ADMIN. Without it, new kernels hide the addresses from a sandboxed service.
  timeout 300 systemd-nspawn --capability=CAP_NET_ADMIN --quiet --register=no --keep-unit --directory "$root" --boot \
    systemd.unit=check.service >"$root/console" 2>&1 || fail "$(cat "$root/console")"
  cat "$root/said"
  [[ $(tail --lines 1 "$root/said") == 'all checks passed' ]] || fail "the checks under systemd failed"
  grep --quiet 'accepting requests: http 127.0.0.1:8080, mqtt 127.0.0.1:1883;' "$root/said" || fail "tidegate status does not show the expected listeners"
  for said in 'disable --now mosquitto' mqtt://192.168.7.2:1883 'NOT ENCRYPTED' 'https://[^ ]*\.local:8443'; do
    grep --quiet "$said" "$root/said" || fail "tidegate-lan did not print '$said'"
  done
  step "done"
}

if [[ $1 == --inside ]]; then
  inside "${@:2}"
  exit
fi

step "build the package"
package=$(gateway/packaging/build.sh --binary "$1" -- --strip --fast)

# shellcheck disable=SC1091 # The file only provides the name of the host's Debian release.
release=$(. /etc/os-release && echo "$VERSION_CODENAME")
# Packages that every Debian system has, except for minimal containers.
readonly packages=adduser,ca-certificates,procps,sudo,systemd
readonly packed=${TIDEGATE_CI_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/tidegate-ci}/debian-$release-$packages.tar
if [[ ! -e $packed ]]; then
  step "bootstrap a Debian system"
  as_root mmdebstrap --quiet --format=tar --variant=apt --include="$packages" "$release" "$packed.new"
  as_root mv "$packed.new" "$packed"
fi
as_root unshare --mount --net --pid --fork --kill-child --mount-proc -- gateway/packaging/test.sh --inside "$package" "$packed"
