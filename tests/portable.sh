#!/bin/sh
# Type-checks Violet for other systems: portable.sh DIRECTORY TARGET...
#
# It compiles no C and links nothing, so it needs no cross toolchain. DIRECTORY is Cargo's target directory.
set -eu

mkdir -p "$1"
directory=$(cd "$1" && pwd)
shift
version=$(rustc -vV | sed -n 's/^release: //p')
prefix=$directory/rust-src-$version
source=$prefix/lib/rustlib/src/rust/library

install_source() {
  command -v micromamba >/dev/null &&
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "rust-src=$version"
}

# check ARGUMENT...: runs `cargo check` for the current target.
check() (
  libraries=$(rustc --print target-libdir --target "$target")
  if [ ! -d "$libraries" ]; then
    if [ -d "$source" ] || install_source; then
      # Cargo has no other way to name a source outside the toolchain.
      export RUSTC_BOOTSTRAP=1 __CARGO_TESTS_ONLY_SRC_ROOT="$source"
      set -- -Zbuild-std "$@"
    elif ! rustup target add "$target"; then
      echo "portable-check: needs the standard library for $target, or rustup or micromamba to install it" >&2
      exit 2
    fi
  fi
  # The overrides skip the build scripts that need a C compiler for the target.
  # shellcheck disable=SC2086 # CARGO may name a toolchain too.
  ${CARGO:-cargo} check --locked --keep-going --target "$target" --target-dir "$directory" --features blake3/pure \
    --config "target.$target.ring_core_0_17_14_.rustc-cfg=[]" --config "target.$target.mimalloc.rustc-cfg=[]" "$@"
)

for target; do
  case $target in
    *-linux-*) check --workspace --all-targets ;;
    *-windows-*) check --package violet-client --all-features --all-targets ;;
    *)
      # The default members are what `make run` builds.
      check
      check --package violet-client --all-features --all-targets
      ;;
  esac
  echo "portable-check: $target passed"
done
