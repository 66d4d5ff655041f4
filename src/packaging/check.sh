#!/bin/sh
# Installs what dist.sh has packed, each in a folder of its own, and runs it there: check.sh PACKED PORT [OLD_DEB]
#
# What cannot be done here is named in a line. All that is started is ended, and the folders are removed.
set -eu
export LC_ALL=C

packed=$(cd "$1" && pwd) port=$2 old=${3-}
here=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
# The process that runs, and the first one of a machine that it runs, with which all others there end.
pid='' first=''
clean_up() {
  # shellcheck disable=SC2086 # none, one or two
  [ -z "$first$pid" ] || kill -KILL $first $pid 2>/dev/null || true
  rm -rf "$work"
}
trap clean_up EXIT
trap 'exit 1' INT TERM

skip() { echo "$1: skipped, because $2"; }
is_root() { [ "$(id -u)" = 0 ]; }
has() { command -v "$1" >/dev/null; }

# Each part says how a node and a client are run there, by `node` and `client`.
start() {
  node >"$work/log" 2>&1 &
  pid=$!
}
stop() {
  kill -TERM "$pid"
  status=0
  wait "$pid" || status=$?
  pid=''
  [ "$status" = 0 ] || { echo "$1: the node ended with status $status:"; cat "$work/log"; exit 1; }
}
# What one process of the node was given the next one has.
works() {
  start
  client put greeting hello || { echo "$1: no answer; the node said:"; cat "$work/log"; exit 1; }
  stop "$1"
  start
  [ "$(client get greeting)" = hello ] || { echo "$1: the value is gone"; exit 1; }
  stop "$1"
  echo "$1: works"
}

archive() {
  mkdir "$work/archive"
  tar -xzf "$packed"/violet-*-linux.tar.gz -C "$work/archive" --strip-components=1
  programs=$work/archive/bin
  # No variable is set, so nothing outside is found.
  node() { cd "$work/archive" && exec env -i "$programs/violet" serve --listen "127.0.0.1:$port" --data data; }
  client() { env -i "$programs/violet-client" --servers "127.0.0.1:$port" "$@"; }
  works archive
  env -i "$programs/violet-testclient" --version >/dev/null
  env -i "$programs/violet-testbed" --version >/dev/null
}

# A module of the host would bring in the host's glibc, which can crash a static program. Whatever obeys this
# nsswitch.conf tries to load a module, and gives up before it reads the hosts file.
name_services() {
  unshare --mount --net true 2>/dev/null || { skip 'name services' 'no namespace can be created'; return; }
  etc=$work/etc
  mkdir "$etc"
  echo 'hosts: absent [UNAVAIL=return] files' >"$etc/nsswitch.conf"
  echo '127.0.0.1 node.test' >"$etc/hosts"
  printf '[[host]]\nname = "node"\nhost = "node.test"\n' >"$work/inventory.toml"
  # shellcheck disable=SC2016 # the inner shell expands them
  PATH=$programs:$PATH unshare --mount --net sh -eu -c '
    cd "$1"
    ip link set lo up
    mount --bind etc/nsswitch.conf /etc/nsswitch.conf
    mount --bind etc/hosts /etc/hosts
    ! getent ahosts node.test || { echo "the control found the name"; exit 1; }
    violet cluster --nodes 1 --host node.test --port "$2" --dir names -- sh -ec "
      violet-client --servers node.test:$2 put greeting hello
      violet-testclient load --servers node.test:$2 --rate 10 --seconds 1 --keys 1"
    violet-testbed inventory check --inventory inventory.toml
  ' sh "$work" "$port" >"$work/log" 2>&1 ||
    { echo 'name services: a program failed beside a module of the host:'; cat "$work/log"; exit 1; }
  echo 'name services: no program loads a module of the host'
}

unit() {
  has systemd-analyze || { skip unit 'there is no systemd-analyze'; return; }
  sed "s|^ExecStart=|&$programs/|" "$work/archive/lib/systemd/system/violet.service" >"$work/violet.service"
  for name in violet-backup.service violet-backup.timer; do
    sed "s|/usr/local/|$work/archive/|" "$work/archive/lib/systemd/system/$name" >"$work/$name"
  done
  systemd-analyze verify --man=no "$work/violet.service" "$work/violet-backup.service" "$work/violet-backup.timer"
  # Ten times the figure that it prints.
  security=$(systemd-analyze security --offline=true --threshold=20 --no-pager "$work/violet.service") ||
    { echo "$security"; exit 1; }
  echo "unit: $(echo "$security" | sed -n 's/.*\(Overall exposure .*[0-9.]* [A-Z]*\).*/\1/p')"
}

# A small Debian with systemd, kept for the next time.
new_debian() {
  # shellcheck disable=SC2016 # apt-get fills them in
  release=$(apt-get indextargets --format '$(CODENAME) $(REPO_URI)' 'Identifier: Packages' |
    grep -m 1 -E '/(debian|ubuntu)/?$')
  kept=$packed/../${release%% *}.tar
  if [ ! -e "$kept" ]; then
    # shellcheck disable=SC2086 # the name of the release and the mirror
    debootstrap --variant=minbase --include=systemd-sysv ${release%% *} "$work/new" ${release#* } >"$work/log" ||
      { tail -n 5 "$work/log"; exit 1; }
    tar -C "$work/new" -cf "$kept.new" . && mv "$kept.new" "$kept"
    rm -rf "$work/new"
  fi
  mkdir "$1"
  tar -xf "$kept" -C "$1"
}

# As the manual says it, on a machine that has nothing but itself for a network.
service() {
  has systemd-nspawn || { skip service 'there is no systemd-nspawn'; return; }
  systemd-nspawn --quiet --register=no --keep-unit --private-network --link-journal=no --directory "$debian" --boot \
    </dev/null >"$work/log" 2>&1 &
  pid=$!
  machine() { nsenter --target "$first" --all "$@"; }
  tries=0
  until first=$(pgrep -P "$pid") && machine systemctl is-active --quiet multi-user.target; do
    tries=$((tries + 1))
    [ "$tries" -lt 60 ] || { skip service 'systemd does not start here'; tail -n 3 "$work/log"; break; }
    sleep 1
  done
  if [ "$tries" -lt 60 ]; then
    if machine systemctl start violet && machine violet-client put greeting again &&
      machine systemctl restart violet && [ "$(machine violet-client get greeting)" = again ] &&
      machine sh -s "$port" "${old:+/old.deb}" <"$here/check-service.sh" && machine systemctl stop violet; then
      echo 'service: works'
    else
      machine journalctl --no-pager --unit violet
      exit 1
    fi
  fi
  # shellcheck disable=SC2086 # none or one
  kill -KILL ${first:-$pid}
  wait "$pid" || true
  pid='' first=''
}

package() {
  is_root || { skip package 'only root can make another root'; return; }
  for tool in debootstrap apt-get; do
    has "$tool" || { skip package "there is no $tool"; return; }
  done
  ls "$packed"/violet_*.deb >/dev/null 2>&1 || { skip package 'there is none'; return; }
  debian=$work/debian
  new_debian "$debian"
  cp "$packed"/violet_*.deb "$debian/violet.deb"
  [ -z "$old" ] || cp "$old" "$debian/old.deb"
  within() { chroot "$debian" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive "$@"; }
  apt_get() { within apt-get -qq -y "$@" >"$work/log" 2>&1 || { cat "$work/log"; exit 1; }; }
  apt_get install ./violet.deb

  settings=$debian/etc/violet/violet.toml
  grep -qx 'admin-commands = "key"' "$settings" || { echo 'package: a first installation is not locked'; exit 1; }
  sed -i "s/:4410/:$port/" "$settings" "$debian/etc/violet/servers.txt"
  # What systemd does for the unit.
  keys=/run/credentials/violet.service
  within install -d "$keys"
  within install -m 400 -o violet /etc/violet/cluster.key "$keys/cluster.key"
  command=$(sed -n 's/^ExecStart=//p' "$debian/usr/lib/systemd/system/violet.service")
  # shellcheck disable=SC2086 # a program with its arguments
  node() {
    exec chroot "$debian" env -i PATH=/usr/bin setpriv --reuid=violet --regid=violet --clear-groups $command
  }
  client() { within violet-client "$@"; }
  works package
  within systemctl --quiet enable violet
  service

  data=$debian/var/lib/violet
  kept() {
    if ! grep -q ":$port" "$settings" || [ ! -e "$data/lock" ]; then
      echo "package: $1 takes settings or data"
      exit 1
    fi
  }
  apt_get install --reinstall ./violet.deb
  kept 'a new version'
  apt_get remove violet
  kept removal
  [ ! -L "$debian/etc/systemd/system/multi-user.target.wants/violet.service" ] ||
    { echo 'package: removal leaves the service enabled'; exit 1; }
  apt_get purge violet
  if [ -e "$data" ] || [ -e "$debian/etc/violet" ]; then
    echo 'package: purge leaves something'
    exit 1
  fi
  echo 'package: an upgrade and removal keep settings and data, purge removes them'
  upgrade
}

# An upgrade must neither change the settings nor prompt, which fails without standard input.
upgrade() {
  [ -n "$old" ] || { echo 'upgrade from an earlier package: not requested; make dist-upgrade-check runs it'; return; }
  dpkg_() { within dpkg "$@" </dev/null >"$work/log" 2>&1 || { cat "$work/log"; exit 1; }; }
  for edit in '' 's/^memory-mib = .*/memory-mib = 200/'; do
    dpkg_ --install old.deb
    sed -i "$edit" "$settings"
    cp "$settings" "$work/settings"
    for step in violet.deb old.deb violet.deb; do
      dpkg_ --install "$step"
      cmp "$settings" "$work/settings"
    done
    dpkg_ --purge violet
  done
  echo 'upgrade: edited and unedited settings survive an upgrade and a rollback'

  # Settings with which only the earlier node starts, and what the refusal must name.
  while read -r remedy edit; do
    dpkg_ --install old.deb
    sed -i "$edit" "$settings"
    within violet serve --check --config /etc/violet/violet.toml >"$work/log" 2>&1 || { cat "$work/log"; exit 1; }
    cp "$debian/usr/bin/violet" "$work/violet"
    if within dpkg --install violet.deb </dev/null >"$work/log" 2>&1 || ! grep -q "$remedy" "$work/log"; then
      echo "upgrade: no refusal that names $remedy:"
      cat "$work/log"
      exit 1
    fi
    cmp "$debian/usr/bin/violet" "$work/violet"
    [ -z "$(within dpkg --audit)" ] || { within dpkg --audit; exit 1; }
    dpkg_ --purge violet
  done <<END
allow-clients s/^listen = .*/listen = "0.0.0.0:$port"\nadvertise = "192.0.2.1:$port"/; /^servers =/d
cluster-key-file s/:4410/:$port/; /^cluster-key-file =/d
END
  echo 'upgrade: refused, with nothing replaced, if the new node would not start'
}

policy() {
  has lintian || { skip policy 'there is no lintian'; return; }
  ls "$packed"/violet_*.deb >/dev/null 2>&1 || { skip policy 'there is no package'; return; }
  lintian --allow-root --fail-on error,warning "$packed"/violet_*.deb
  echo 'policy: lintian reports no error or warning'
}

image() {
  is_root || { skip image 'only root can change the root'; return; }
  image=$(echo "$packed"/violet-*-image.tar)
  mkdir "$work/layout" "$work/image"
  tar -xf "$image" -C "$work/layout"
  layer=$(sed 's/.*"Layers":\["\([^"]*\)".*/\1/' "$work/layout/manifest.json")
  tar -xzf "$work/layout/$layer" -C "$work/image"
  # An engine makes these in every container.
  mkdir "$work/image/etc" "$work/image/dev"
  cp -a /dev/null /dev/random /dev/urandom "$work/image/dev/"
  echo '127.0.0.1 localhost' >"$work/image/etc/hosts"
  inside() { exec chroot --userspec=65532:65532 "$work/image" "$@"; }
  node() { VIOLET_DATA=/var/lib/violet inside /usr/bin/violet serve --listen "127.0.0.1:$port"; }
  client() { (inside /usr/bin/violet-client --servers "localhost:$port" "$@"); }
  works image
  has skopeo || { skip 'image formats' 'there is no skopeo'; return; }
  for format in oci-archive docker-archive; do
    skopeo inspect "$format:$image" >/dev/null
  done
  echo 'image: both formats can be read'
}

(cd "$packed" && sha256sum --quiet -c SHA256SUMS)
archive
name_services
unit
policy
package
image
