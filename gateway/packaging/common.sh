# shellcheck shell=bash
# What build.sh, cross.sh and release.sh share. A target is a Rust target triple, or empty for this machine.

target_dir=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
readonly target_dir

step() { printf -- '--- %s (%d s)\n' "$*" "$SECONDS"; }
fail() { printf '%s\n' "$@" >&2 && exit 1; }

cpu_of() { if [[ -n $1 ]]; then echo "${1%%-*}"; else uname -m; fi; }
is_foreign() { [[ $(cpu_of "$1") != "$(uname -m)" ]]; }
includes_kafka() { [[ $(cpu_of "$1") =~ ^(x86_64|aarch64)$ ]]; }
has_standard_library() { [[ -z $1 || -d $(rustc --print sysroot)/lib/rustlib/$1 ]]; }
# Debian's rustc includes the source of the standard library.
can_build_standard_library() { [[ -x /usr/bin/rustc && -d /usr/lib/rustlib/src/rust ]]; }

# Prints the prefix of Debian's cross tools for the target $1, such as arm-linux-gnueabihf.
tool_prefix() {
  local -r without_vendor=${1/-unknown/}
  echo "${without_vendor/#armv7/arm}"
}

# Prints the program that runs binaries for the target $1, or nothing if they run natively.
emulator_for() {
  if is_foreign "$1"; then echo "qemu-$(cpu_of "$(tool_prefix "$1")")-static"; fi
}

# Prints the path of the binary for the profile $1 and the target $2.
binary_path() { echo "$target_dir/${2:+$2/}${1/#dev/debug}/tidegate"; }

# Prepares the environment for cross-compiling the Kafka client for the target $1.
prepare_kafka_build() {
  local -r prefix=$(tool_prefix "$1")
  # librdkafka's configure script is not told the target, and reads only these variables.
  export CC=$prefix-gcc CXX=$prefix-g++ AR=$prefix-ar RANLIB=$prefix-ranlib
  export LD=$prefix-ld NM=$prefix-nm OBJDUMP=$prefix-objdump STRIP=$prefix-strip
  # C code for build scripts must still be compiled for this machine.
  export HOST_CC=cc HOST_CXX=c++ HOST_AR=ar HOST_RANLIB=ranlib
  # Find the target's OpenSSL, and none of this machine's libraries.
  export PKG_CONFIG_ALLOW_CROSS=1 PKG_CONFIG_LIBDIR=/usr/lib/$prefix/pkgconfig
}

# Builds the gateway with the profile $1 for the target $2. Further arguments replace the features of the packages.
build_gateway() (
  local profile=$1 target=$2
  local options=("${@:3}")
  if ((${#options[@]} == 0)) && includes_kafka "$target"; then
    options+=(--features kafka)
    if is_foreign "$target"; then prepare_kafka_build "$target"; fi
  fi
  if is_foreign "$target"; then
    local -r linker=CARGO_TARGET_$(tr a-z- A-Z_ <<<"$target")_LINKER
    export "$linker=${!linker:-$(tool_prefix "$target")-gcc}"
  fi
  if ! has_standard_library "$target"; then
    can_build_standard_library || fail "no compiler: 'rustup target add $target' gets one"
    export RUSTC=/usr/bin/rustc RUSTC_BOOTSTRAP=1
    options+=(-Zbuild-std)
  fi
  cargo build --locked --profile "$profile" ${target:+--target "$target"} --bin tidegate "${options[@]}"
)
