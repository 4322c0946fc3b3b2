#!/usr/bin/env bash
# Builds a Debian package and an archive for each architecture, and their checksums, into target/packages.
#
#   gateway/packaging/release.sh [--profile PROFILE] [--install-tools] [amd64|arm64|armhf]...
#
# The default is all three architectures, with the profile dist. The script runs on Debian and its derivatives. If tools
# are missing, it prints the commands that install them, and builds nothing; --install-tools runs them instead. The
# results of an earlier run are replaced once all builds have succeeded.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=gateway/packaging/common.sh
source gateway/packaging/common.sh

profile=dist installs_tools=false architectures=()
while (($#)); do
  case $1 in
    --profile) profile=${2:?} && shift ;;
    --install-tools) installs_tools=true ;;
    amd64 | arm64 | armhf) architectures+=("$1") ;;
    *) fail "Usage: gateway/packaging/release.sh [--profile PROFILE] [--install-tools] [amd64|arm64|armhf]..." ;;
  esac
  shift
done
((${#architectures[@]})) || architectures=(amd64 arm64 armhf)

# Prints the target for the Debian architecture $1.
target_of() {
  case $1 in
    "$(dpkg --print-architecture)") ;;
    amd64) echo x86_64-unknown-linux-gnu ;;
    arm64) echo aarch64-unknown-linux-gnu ;;
    armhf) echo armv7-unknown-linux-gnueabihf ;;
  esac
}

# Prints the Debian packages that the build for the architecture $1 needs.
required_packages() {
  local -r target=$(target_of "$1")
  echo build-essential
  if includes_kafka "$target"; then echo pkg-config "libssl-dev:$1"; fi
  [[ -n $target ]] || return 0
  local -r prefix=$(tool_prefix "$target" | tr _ -)
  echo "gcc-$prefix" "libc6-dev-$1-cross" qemu-user-static "libc6:$1" "libgcc-s1:$1"
  if includes_kafka "$target"; then echo "g++-$prefix"; fi
}

is_installed() { [[ $(dpkg-query --show --showformat '${db:Status-Status}' "$1" 2>/dev/null) == installed ]]; }

check_tools() {
  command -v dpkg >/dev/null || fail "This script needs Debian or one of its derivatives."
  command -v cargo >/dev/null || fail "Rust is missing. Install it from https://rustup.rs."
  local commands=() architecture target package command sudo='sudo '
  ((EUID != 0)) || sudo=''
  local -A missing=()
  cargo deb --version &>/dev/null || commands+=("cargo install --locked cargo-deb")
  for architecture in "${architectures[@]}"; do
    target=$(target_of "$architecture")
    has_standard_library "$target" || can_build_standard_library || commands+=("rustup target add $target")
    if [[ -n $target && $(dpkg --print-foreign-architectures) != *"$architecture"* ]]; then
      commands+=("${sudo}dpkg --add-architecture $architecture")
    fi
    for package in $(required_packages "$architecture"); do
      is_installed "$package" || missing[$package]=1
    done
  done
  ((${#missing[@]} == 0)) || commands+=("${sudo}apt-get update" "${sudo}apt-get install --yes ${!missing[*]}")
  ((${#commands[@]} > 0)) || return 0
  $installs_tools || fail "Tools are missing. Add --install-tools, or run:" "${commands[@]/#/  }"
  for command in "${commands[@]}"; do
    step "$command"
    $command
  done
}

# Repacks the files of the Debian package $1 for systems without dpkg.
write_archive() {
  local -r name=$(basename "$1" .deb) files=$work/files
  dpkg-deb --extract "$1" "$files"
  mv "$files/usr/share/doc/tidegate" "$files/$name"
  mv "$files"/{usr/bin/tidegate,usr/lib/tidegate/compiled,etc/tidegate/tidegate.toml} "$files/$name"
  tar --create --gzip --sort=name --owner=0 --group=0 --file "$work/$name.tar.gz" --directory "$files" "$name"
  rm -r "$files"
}

check_tools
readonly results=$target_dir/packages
readonly work=$results.unfinished
rm -rf "$work"
mkdir -p "$work"
for index in "${!architectures[@]}"; do
  progress="${architectures[index]}, $((index + 1)) of ${#architectures[@]}"
  target=$(target_of "${architectures[index]}")
  step "$progress: build the program"
  build_gateway "$profile" "$target"
  step "$progress: compile the built-in plugins, and write the package and the archive"
  package=$(gateway/packaging/build.sh --binary "$(binary_path "$profile" "$target")" ${target:+--target "$target"})
  cp "$package" "$work"
  write_archive "$package"
done
(cd "$work" && sha256sum tidegate_* >SHA256SUMS)
rm -rf "$results"
mv "$work" "$results"
step "done"
du --human-readable "$results"/*
