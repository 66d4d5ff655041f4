#!/bin/sh
# Builds DIRECTORY/violet with profile-guided optimisation: pgo.sh DIRECTORY TRIPLE TESTCLIENT PORT [CARGO_FLAG...]
#
# It builds an instrumented node with CARGO and RUSTFLAGS, runs the training load on it, and builds again with that
# profile. The profile is reused until the instrumented node or the load changes.
# Exit status 3 means that a tool is missing.
set -eu

mkdir -p "$1"
directory=$(cd "$1" && pwd) triple=$2 testclient=$3 port=$4
shift 4
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
instrumented=$directory/instrumented/$triple/release/violet
profile=$directory/violet.profdata

# Each major version of LLVM has its own format of raw profiles.
find_profdata() {
  for profdata in "$(rustc --print target-libdir)/../bin/llvm-profdata" "llvm-profdata-$llvm" llvm-profdata \
    "$directory/llvm/bin/llvm-profdata"; do
    "$profdata" --version 2>/dev/null | grep -q "LLVM version $llvm\\." && return
  done
  return 1
}

install_profdata() {
  if command -v micromamba >/dev/null; then
    micromamba create --yes --quiet --prefix "$directory/llvm" --override-channels --channel conda-forge "llvm-tools=$llvm" && return
  fi
  command -v rustup >/dev/null && rustup component add llvm-tools
}

# build NAME RUSTC_FLAGS [CARGO_FLAG...]
build() {
  name=$1 flags=$2
  shift 2
  # shellcheck disable=SC2086 # CARGO may name a toolchain too.
  RUSTFLAGS="${RUSTFLAGS:-} $flags" ${CARGO:-cargo} build --release --locked --bin violet --target "$triple" --target-dir "$directory/$name" "$@"
}

command -v python3 >/dev/null || { echo "pgo: needs python3" >&2; exit 3; }
find_profdata || { install_profdata && find_profdata; } || {
  echo "pgo: needs llvm-profdata of LLVM $llvm on PATH, or rustup or micromamba to install it" >&2
  exit 3
}

build instrumented '-C profile-generate -C debuginfo=0' "$@"
if [ ! -f "$profile" ] || [ -n "$(find "$instrumented" testclient/training.py -newer "$profile")" ]; then
  rm -rf "$directory/raw" "$profile"
  PYTHONPATH=client/python python3 -B testclient/training.py --violet "$instrumented" --testclient "$testclient" \
    --profiles "$directory/raw" --port "$port"
  "$profdata" merge --output "$profile.new" "$directory"/raw/*.profraw
  # Cargo does not notice a new profile in the dependencies.
  rm -rf "${directory:?}/optimised/$triple"
  mv "$profile.new" "$profile"
fi
# Thin LTO is a flag and no Cargo setting, which would change the symbols that the profile names.
# The linker keeps the hot functions together.
build optimised "-C profile-use=$profile -C embed-bitcode=yes -C lto=thin -C link-arg=-Wl,-z,keep-text-section-prefix" "$@"
install "$directory/optimised/$triple/release/violet" "$directory/violet"
