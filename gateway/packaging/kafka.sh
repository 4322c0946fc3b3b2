# shellcheck shell=bash
# Sourced by build.sh and cross.sh.

# Prepares the environment for building the Kafka client for the target triple $1 (empty: this machine). Fails for CPU
# architectures whose packages do not include the client.
prepare_kafka_build() {
  local -r machine=$(uname -m)
  local -r triple=${1:-$machine}
  local -r cpu=${triple%%-*}
  [[ $cpu == x86_64 || $cpu == aarch64 ]] || return 1
  [[ $cpu != "$machine" ]] || return 0
  local -r prefix=$cpu-linux-gnu
  # librdkafka's configure script is not told the target, and reads only these variables.
  export CC=$prefix-gcc CXX=$prefix-g++ AR=$prefix-ar RANLIB=$prefix-ranlib
  export LD=$prefix-ld NM=$prefix-nm OBJDUMP=$prefix-objdump STRIP=$prefix-strip
  # C code for build scripts must still be compiled for this machine.
  export HOST_CC=cc HOST_CXX=c++ HOST_AR=ar HOST_RANLIB=ranlib
  # Find the target's OpenSSL, and none of this machine's libraries.
  export PKG_CONFIG_ALLOW_CROSS=1 PKG_CONFIG_LIBDIR=/usr/lib/$prefix/pkgconfig
}
