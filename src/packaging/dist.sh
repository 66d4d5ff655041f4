#!/bin/sh
# Packs static programs for machines without a compiler: dist.sh PROGRAMS TO
#
# The same programs and the same commit make the same bytes: names are sorted, all is as old as the commit, and
# belongs to root.
set -eu
export LC_ALL=C
umask 022

programs=$1 to=$2
# The image has no ssh, which the testbed needs.
image_programs='violet violet-client violet-testclient'
all_programs="$image_programs violet-testbed"
here=$(cd "$(dirname "$0")" && pwd)
version=$("$programs/violet" --version)
version=${version#violet }
# The commit may follow the number.
version=${version%% *}
maintainer=${DEB_MAINTAINER:-The Violet authors <violet@example.org>}
machine=$(uname -m)
case $machine in
  x86_64) arch=amd64 ;;
  aarch64) arch=arm64 ;;
  *) arch=$machine ;;
esac
export SOURCE_DATE_EPOCH="${SOURCE_DATE_EPOCH:-$(git -C "$here" log -1 --format=%ct 2>/dev/null || echo 0)}"

stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
mkdir -p "$to"

# tar_of DIRECTORY OWNER NAME…: an archive on standard output.
tar_of() {
  from=$1 owner=$2
  shift 2
  tar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner="$owner" --group="$owner" --numeric-owner \
    --format=gnu -C "$from" -cf - "$@"
}

# fill_in FILE: a text with the version and the machine in their places.
fill_in() {
  sed "s/VERSION/$version/; s/MACHINE/$machine/; s/ARCHITECTURE/$arch/" "$1"
}

# notice TITLE SOURCE FILE…: one component with those of its licence files that exist. Fails if none does.
notice() {
  component=$1 found=''
  printf '\n==== %s\nSource: %s\n' "$component" "$2"
  shift 2
  for file; do
    if [ ! -f "$file" ] || [ ! -s "$file" ]; then continue; fi
    found=yes
    printf '\n-- %s\n\n' "${file##*/}"
    cat "$file"
  done
  [ -n "$found" ] || { echo "dist: no licence text for $component; looked for: $*" >&2; exit 1; }
}

# crate_notice NAME VERSION LICENCE
crate_notice() {
  title="$1 $2: $3" source=https://crates.io/crates/$1/$2 crate=$1 terms=$3
  set -- "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$1-$2"
  directory=$1
  case $crate in
    # These packages omit their repository's licence file.
    symbolic-common | symbolic-demangle) set -- "$here/notices/symbolic.txt" ;;
    # The C library has its own copyright holders.
    libmimalloc-sys)
      notice "mimalloc, the C library in $title" "$source" "$directory"/c_src/mimalloc/*/LICENSE
      set -- "$directory"/LICENSE*
      ;;
    # It keeps the licences of two bundled projects beside their code.
    ring)
      notice "fiat-crypto, in $title" "$source" "$directory"/third_party/fiat/LICENSE
      notice "once_cell, in $title" "$source" "$directory"/src/polyfill/once_cell/LICENSE-MIT
      set -- "$directory"/LICENSE*
      ;;
    *) set -- "$directory"/LICEN[CS]E* "$directory"/COPYING* "$directory"/COPYRIGHT* "$directory"/NOTICE* ;;
  esac
  # Where MIT is an alternative, omit the long Apache text.
  for file; do
    shift
    case $terms:$file in *MIT*:*/LICENSE-A[Pp]*) [ ! -f "$directory/LICENSE-MIT" ] || continue ;; esac
    set -- "$@" "$file"
  done
  notice "$title" "$source" "$@"
}

# notices PROGRAMS: the licences of everything that is linked into them.
notices() {
  packages=$1
  echo 'The Violet programs are statically linked with the components below. Their sources are unmodified.'
  echo "To relink them with another glibc, run 'make dist' in Violet's source tree."
  if [ -n "${GLIBC_NOTICES-}" ]; then
    set -- "$GLIBC_NOTICES"/*
  else
    set -- /usr/share/doc/libc6/copyright /usr/share/common-licenses/LGPL-2.1 /usr/share/licenses/glibc/*
  fi
  glibc=$(dpkg-query -W -f '${source:Package} ${source:Version}' "libc6:$arch" 2>/dev/null || getconf GNU_LIBC_VERSION)
  notice "$glibc: LGPL-2.1-or-later" "https://ftp.gnu.org/gnu/glibc/ and the build host's source package" "$@"
  notice "Rust standard library, $(rustc --version): MIT OR Apache-2.0" https://github.com/rust-lang/rust \
    "$here/notices/rust.txt"
  case $packages in *violet-testbed*)
    notice 'RTT measurements in violet-testbed: CC-BY-4.0' https://github.com/MicrosoftDocs/azure-docs \
      "$here/../../planetlab/data/README.md"
  esac
  set --
  for package in $packages; do set -- "$@" --package "$package"; done
  cargo tree --locked --offline --manifest-path "$here/../../Cargo.toml" "$@" \
    --edges normal --no-dedupe --prefix none --format '{p} {l}' >"$stage/tree"
  sed '/^$/d; /^violet[- ]/d; s/ (proc-macro)//' "$stage/tree" | sort -u >"$stage/crates"
  while read -r name number license; do
    crate_notice "$name" "${number#v}" "$license"
  done <"$stage/crates"
}

# install_programs TO PROGRAMS: without what only a debugger needs. A node keeps the names of its functions, for flame graphs.
install_programs() {
  for program in $2; do
    install -m 755 "$programs/$program" "$1/"
    # A script, as tests pack them, has neither.
    case $program in violet) what=--strip-debug ;; *) what=--strip-all ;; esac
    strip "$what" "$1/$program" 2>/dev/null || true
  done
}

# tree DIRECTORY PREFIX: everything at its place below PREFIX, which is /usr or /usr/local.
tree() {
  mkdir -p "$1/bin" "$1/lib/systemd/system" "$1/lib/sysctl.d" "$1/share/man/man1" "$1/share/doc/violet" \
    "$1/share/bash-completion/completions" "$1/share/zsh/site-functions" "$1/share/fish/vendor_completions.d"
  install_programs "$1/bin" "$all_programs"
  for program in $all_programs; do
    "$programs/$program" print man | gzip -9n >"$1/share/man/man1/$program.1.gz"
    "$programs/$program" print completions bash >"$1/share/bash-completion/completions/$program"
    "$programs/$program" print completions zsh >"$1/share/zsh/site-functions/_$program"
    "$programs/$program" print completions fish >"$1/share/fish/vendor_completions.d/$program.fish"
  done
  "$programs/violet" print systemd >"$1/lib/systemd/system/violet.service"
  install -D -m 755 "$here/backup/backup.sh" "$1/lib/violet/backup"
  sed "s|/usr/lib/violet/|$2/lib/violet/|" "$here/backup/violet-backup.service" >"$1/lib/systemd/system/violet-backup.service"
  install -m 644 "$here/backup/violet-backup.timer" "$1/lib/systemd/system/"
  "$programs/violet" print sysctl >"$1/lib/sysctl.d/10-violet.conf"
  # The settings after the first paragraph change all TCP on the host, so they are the operator's decision.
  sed -i '/^$/,$d' "$1/lib/sysctl.d/10-violet.conf"
  install -D -m 644 -t "$1/share/violet" "$here/../../client/python/violet.py" "$here/../../client/python/violet_django.py" \
    "$here/../../client/java/Violet.java" "$here/compose.yaml"
  install -m 755 "$here/../../client/python/violet_export.py" "$1/bin/violet-export"
  gzip -9n <"$here/violet-export.1" >"$1/share/man/man1/violet-export.1.gz"
  cp -R "$here/../../docs/." "$here/../../LICENSE" "$stage/NOTICES" "$1/share/doc/violet/"
  # The packages have no sources, so a link that leaves the manual becomes its text.
  sed -i -E 's|\[([^][]*)\]\(\.\./[^)]*\)|\1|g' "$1"/share/doc/violet/*.md
  sed -i -E 's|\[([^][]*)\]\(\.\./\.\./[^)]*\)|\1|g' "$1"/share/doc/violet/*/*.md
}

archive() {
  name=violet-$version-$machine-linux
  tree "$stage/$name" /usr/local
  cp "$here/../../LICENSE" "$stage/$name/"
  fill_in "$here/README.txt" >"$stage/$name/README"
  tar_of "$stage" 0 "$name" | gzip -9n >"$to/$name.tar.gz"
}

# debian_documents DIRECTORY: the copyright file and the changelog that Debian policy requires.
debian_documents() {
  {
    awk '/^=====/ && ++rules == 2 { exit } 1' "$1/LICENSE"
    echo 'The Apache License, Version 2.0, is in /usr/share/common-licenses/Apache-2.0.'
    echo 'The licences of the statically linked components are in /usr/share/doc/violet/NOTICES.'
  } >"$1/copyright"
  rm "$1/LICENSE"
  printf 'violet (%s) unstable; urgency=medium\n\n  * See changelog.md and upgrades.md in this directory.\n\n -- %s  %s\n' \
    "$version" "$maintainer" "$(date -u -R -d "@$SOURCE_DATE_EPOCH")" | gzip -9n >"$1/changelog.gz"
}

debian_package() {
  if ! command -v dpkg-deb >/dev/null; then
    echo 'dist: no Debian package, because there is no dpkg-deb'
    return
  fi
  root=$stage/deb
  tree "$root/usr" /usr
  # Where Debian has them.
  mv "$root/usr/share/zsh/site-functions" "$root/usr/share/zsh/vendor-completions"
  mkdir -p "$root/etc/violet" "$root/usr/lib/violet" "$root/DEBIAN"
  mv "$root/usr/bin/violet-client" "$root/usr/lib/violet/"
  install -m 755 "$here/deb/violet-client" "$root/usr/bin/"
  debian_documents "$root/usr/share/doc/violet"
  install -D -m 644 "$here/deb/lintian-overrides" "$root/usr/share/lintian/overrides/violet"
  # postinst copies this to /etc/violet on a first installation.
  "$programs/violet" print config --locked >"$root/usr/share/violet/violet.toml"
  echo '127.0.0.1:4410' >"$root/etc/violet/servers.txt"
  (cd "$root" && find usr -type f | sort | xargs md5sum) >"$root/DEBIAN/md5sums"
  size=$(du -sk --apparent-size "$root/usr" | cut -f 1)
  fill_in "$here/deb/control" | sed "s/SIZE/$size/" |
    MAINTAINER=$maintainer awk '/^Maintainer:/ { $0 = "Maintainer: " ENVIRON["MAINTAINER"] } 1' >"$root/DEBIAN/control"
  cp "$here/deb/conffiles" "$root/DEBIAN/"
  install -m 755 "$here/deb/preinst" "$here/deb/postinst" "$here/deb/prerm" "$here/deb/postrm" "$root/DEBIAN/"
  # preinst runs the new node before dpkg unpacks anything but the control files.
  install -m 755 "$programs/violet" "$root/DEBIAN/node"
  strip --strip-all "$root/DEBIAN/node" 2>/dev/null || true
  # Every Debian and Ubuntu unpacks xz.
  dpkg-deb --root-owner-group -Zxz --build "$root" "$to/violet_${version}_$arch.deb" >/dev/null
}

# blob FILE: gives a file of the image the name that its contents demand, and prints that.
blob() {
  sum=$(sha256sum "$1" | cut -d ' ' -f 1)
  mv "$1" "$stage/image/blobs/sha256/$sum"
  echo "$sum"
}

# One tar with the layout of OCI and, about the same blobs, the list that older versions of Docker look for.
image() {
  files=$stage/files
  mkdir -p "$files/usr/bin" "$files/var/lib/violet" "$stage/image/blobs/sha256"
  chmod 700 "$files/var/lib/violet"
  install_programs "$files/usr/bin" "$image_programs"
  mkdir -p "$files/usr/share/doc/violet"
  cp "$here/../../LICENSE" "$files/usr/share/doc/violet/"
  notices "$image_programs" >"$files/usr/share/doc/violet/NOTICES"
  tar_of "$files" 0 usr >"$stage/usr.tar"
  # The user of the image, who has no name there.
  tar_of "$files" 65532 var/lib/violet >"$stage/layer.tar"
  tar --concatenate -f "$stage/layer.tar" "$stage/usr.tar"
  contents=$(sha256sum "$stage/layer.tar" | cut -d ' ' -f 1)
  gzip -9n "$stage/layer.tar"
  layer_bytes=$(stat -c %s "$stage/layer.tar.gz")
  layer=$(blob "$stage/layer.tar.gz")
  created=$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y-%m-%dT%H:%M:%SZ)
  cat >"$stage/config" <<END
{"created":"$created","architecture":"$arch","os":"linux","config":{"User":"65532:65532",
"Env":["PATH=/usr/bin","VIOLET_DATA=/var/lib/violet"],"Entrypoint":["violet"],"Cmd":["serve"],
"WorkingDir":"/var/lib/violet","Volumes":{"/var/lib/violet":{}},"ExposedPorts":{"4410/udp":{},"4410/tcp":{}},
"Labels":{"org.opencontainers.image.title":"violet","org.opencontainers.image.version":"$version"}},
"rootfs":{"type":"layers","diff_ids":["sha256:$contents"]}}
END
  config_bytes=$(stat -c %s "$stage/config")
  config=$(blob "$stage/config")
  cat >"$stage/manifest" <<END
{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json",
"config":{"mediaType":"application/vnd.oci.image.config.v1+json","digest":"sha256:$config","size":$config_bytes},
"layers":[{"mediaType":"application/vnd.oci.image.layer.v1.tar+gzip","digest":"sha256:$layer","size":$layer_bytes}]}
END
  manifest_bytes=$(stat -c %s "$stage/manifest")
  manifest=$(blob "$stage/manifest")
  cat >"$stage/image/index.json" <<END
{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","manifests":[
{"mediaType":"application/vnd.oci.image.manifest.v1+json","digest":"sha256:$manifest","size":$manifest_bytes,
"platform":{"architecture":"$arch","os":"linux"},
"annotations":{"io.containerd.image.name":"docker.io/library/violet:$version",
"org.opencontainers.image.ref.name":"violet:$version"}}]}
END
  echo '{"imageLayoutVersion":"1.0.0"}' >"$stage/image/oci-layout"
  cat >"$stage/image/manifest.json" <<END
[{"Config":"blobs/sha256/$config","RepoTags":["violet:$version"],"Layers":["blobs/sha256/$layer"]}]
END
  tar_of "$stage/image" 0 blobs index.json manifest.json oci-layout >"$to/violet-$version-$machine-image.tar"
}

notices "$all_programs" >"$stage/NOTICES"
rm -f "$to"/violet[-_]* "$to/SHA256SUMS"
archive
debian_package
image
(cd "$to" && sha256sum violet[-_]* >SHA256SUMS)
echo "$to:"
cat "$to/SHA256SUMS"
