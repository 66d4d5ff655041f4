#!/bin/sh
# Runs the image in an OCI runtime, locked down as in docs/install.md: check-image.sh PACKED PORT
#
# The containers share the host's network, and listen on loopback. OCI_RUNTIME selects runc or crun.
set -eu
export LC_ALL=C

packed=$1 port=$2

skip() {
  echo "container: skipped, because $1"
  exit 0
}
fail() {
  echo "container: $1; the node said:"
  cat "$work/log"
  exit 1
}

[ "$(id -u)" = 0 ] || skip 'only root can start one'
runtime=${OCI_RUNTIME:-$(command -v runc || command -v crun)} || skip 'there is neither runc nor crun'
for tool in umoci python3; do
  command -v "$tool" >/dev/null || skip "there is no $tool"
done

work=$(mktemp -d)
node=violet-check-$$
oci() { "$runtime" --root "$work/state" "$@"; }
clean_up() {
  oci delete --force "$node" 2>/dev/null || true
  rm -rf "$work"
}
trap clean_up EXIT
trap 'exit 1' INT TERM

mkdir "$work/layout" "$work/keys"
tar -xf "$packed"/violet-*-image.tar -C "$work/layout"
tag=$(sed -n 's/.*"org.opencontainers.image.ref.name":"\([^"]*\)".*/\1/p' "$work/layout/index.json")
# umoci derives the user, the command and the environment from the image, as an engine does.
umoci unpack --image "$work/layout:$tag" "$work/bundle"
mv "$work/bundle/config.json" "$work/image.json"
# An engine fills a new named volume from the image, with its owner and mode.
cp -a "$work/bundle/rootfs/var/lib/violet" "$work/volume"

# configure [ARGUMENT…]: what `docker run --network host --read-only --cap-drop ALL -v …` asks of the runtime.
configure() {
  python3 - "$work" "$@" <<'END'
import json, sys

work, *arguments = sys.argv[1:]
config = json.load(open(f"{work}/image.json"))
process, linux = config["process"], config["linux"]
process.update(terminal=False, noNewPrivileges=True, capabilities={})
# The default command has a fixed port, so it keeps its own network.
if arguments:
    process["args"][1:] = arguments
    linux["namespaces"] = [one for one in linux["namespaces"] if one["type"] != "network"]
config["root"]["readonly"] = True
config["mounts"] = [one for one in config["mounts"] if one["destination"] != "/var/lib/violet"] + [
    {"destination": "/var/lib/violet", "source": f"{work}/volume", "type": "bind", "options": ["bind"]},
    {"destination": "/keys", "source": f"{work}/keys", "type": "bind", "options": ["bind", "ro"]},
]
json.dump(config, open(f"{work}/bundle/config.json", "w"))
END
}

client() { oci exec "$node" violet-client --servers "127.0.0.1:$port" "$@"; }
with_key() { client --client-key-file /keys/client.key --encrypt "$@"; }
# start CLIENT
start() {
  oci run --bundle "$work/bundle" "$node" </dev/null >"$work/log" 2>&1 &
  pid=$! tries=0
  until "$@" alive >/dev/null 2>&1; do
    tries=$((tries + 1))
    if [ "$tries" -ge 50 ] || ! kill -0 "$pid" 2>/dev/null; then fail 'no answer'; fi
    sleep 0.2
  done
}
stop() {
  oci kill "$node" TERM
  wait "$pid" || fail "SIGTERM gave status $?"
}

for key in cluster client; do
  "$work/bundle/rootfs/usr/bin/violet" keygen "$work/keys/$key.key" >/dev/null
done
chown -R 65532 "$work/keys"

configure serve --listen "0.0.0.0:$port" --advertise "127.0.0.1:$port" --cluster-key-file /keys/cluster.key --check
! oci run --bundle "$work/bundle" "$node" </dev/null >"$work/log" 2>&1 || fail 'a node would serve everyone'
grep -q allow-clients "$work/log" || fail 'the refusal does not name allow-clients'

configure serve --listen "127.0.0.1:$port" --cluster-key-file /keys/cluster.key --client-key-file /keys/client.key \
  --admin-commands key --verify-source on --client-encryption require

start with_key
with_key put greeting hello || fail 'a write failed'
! client get greeting 2>/dev/null || fail 'a client without the key could read'
! with_key wipeout >/dev/null 2>&1 || fail 'a client without the cluster key could erase the data'
stop
start with_key
[ "$(with_key get greeting)" = hello ] || fail 'a new container lacks the value'
stop

# The data above belongs to a member with another address and key.
find "$work/volume" -mindepth 1 -delete
configure
port=4410
start client
client put greeting hello || fail 'the default command does not serve'
stop
echo "container: works in ${runtime##*/}, locked down, and a new container keeps the data"
