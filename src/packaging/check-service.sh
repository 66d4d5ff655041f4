#!/bin/sh
# Tests the units inside the throwaway machine that check.sh boots, where the service runs: check-service.sh PORT [OLD_DEB]
set -eu
[ "$(systemd-detect-virt --container)" = systemd-nspawn ] || { echo 'only check.sh runs this script' >&2; exit 2; }

port=$1 old=${2-}
copies=/run/credentials/violet.service
backups=/var/lib/violet-backup
cd /etc/violet

fail() {
  echo "service: $1"
  journalctl --no-pager --lines 20 --unit violet --unit violet-backup
  exit 1
}

systemctl reload violet || fail 'reload failed'

cp violet.toml /run/violet.toml
cat >>violet.toml <<END
client-key-file = "$copies/client.key"
read-only-key-file = "$copies/read-only.key"
backup-key-file = "$copies/backup.key"
client-encryption = "require"
admin = "127.0.0.1:$((port + 1))"
admin-token-file = "$copies/admin.token"
metrics-token-file = "$copies/metrics.token"
END
! systemctl restart violet 2>/dev/null || fail 'the node started without a key that its settings name'
systemctl stop violet
secrets='client.key read-only.key backup.key admin.token metrics.token'
for name in $secrets; do
  violet keygen "$name" >/dev/null
done
systemctl restart violet || fail 'the node cannot read secrets that belong to root'
violet-client --client-key-file client.key --encrypt put color violet
echo 'service: reloads, and reads secrets that only root can read'

mkdir -p /run/systemd/system/violet-backup.service.d
printf '[Service]\nEnvironment=KEEP=2\n' >/run/systemd/system/violet-backup.service.d/keep.conf
systemctl daemon-reload
systemctl --quiet enable --now violet-backup.timer
for run in 1 2 3; do
  # Backups are named by the second.
  sleep 1
  systemctl start violet-backup || fail "backup $run failed"
done
set -- "$backups"/*
[ $# = 2 ] || fail "KEEP=2 left: $*"
violet-client dump --snapshot "$2" | grep -q '"key":"color"' || fail 'the snapshot lacks a key'
systemctl stop violet
! systemctl start violet-backup 2>/dev/null || fail 'a backup of a stopped node succeeded'
[ "$(echo "$backups"/*)" = "$*" ] || fail 'a failed backup changed the others'
echo 'service: the backup unit keeps the newest snapshots, and fails without a cluster'

mv /run/violet.toml violet.toml
for name in $secrets; do
  rm "$name"
done

upgrade() { dpkg --install /violet.deb </dev/null >/run/dpkg.log 2>&1; }
main_pid() { systemctl show --value --property MainPID violet; }
# refused TEXT: the upgrade fails with this text, and the node keeps running.
refused() {
  before=$(main_pid)
  ! upgrade || fail "an upgrade succeeded despite $1"
  grep -q "$1" /run/dpkg.log || fail "the refusal does not name $1: $(cat /run/dpkg.log)"
  [ "$(main_pid)" = "$before" ] || fail 'a refused upgrade stopped the node'
}
accepted() {
  before=$(main_pid)
  upgrade || fail "the upgrade failed: $(cat /run/dpkg.log)"
  # This waits for the restart that postinst has queued.
  systemctl start violet || fail 'the upgraded node does not start'
  [ "$(main_pid)" != "$before" ] || fail 'the upgrade did not restart the node'
  [ "$(violet-client get color)" = violet ] || fail 'the upgrade lost a key'
}

cp violet.toml /run/violet.toml
systemctl start violet
echo 'no-such-setting = 1' >>violet.toml
refused no-such-setting
cp /run/violet.toml violet.toml

# The machine has only loopback, but a node cannot know that of the wildcard address.
drop_in=/run/systemd/system/violet.service.d/open.conf
mkdir -p "${drop_in%/*}"
printf '[Service]\nExecStart=\nExecStart=violet serve --config /etc/violet/violet.toml --listen 0.0.0.0:%s\n' "$port" >"$drop_in"
echo "Environment=VIOLET_ADVERTISE=127.0.0.1:$port" >>"$drop_in"
if [ -n "$old" ]; then
  systemctl stop violet
  dpkg --install "$old" </dev/null >/run/dpkg.log 2>&1 || fail "the rollback failed: $(cat /run/dpkg.log)"
  systemctl start violet || fail 'the earlier node does not start'
fi
refused allow-clients
[ -z "$old" ] || systemctl restart violet || fail 'after a refused upgrade, the node cannot restart'
echo 'VIOLET_ALLOW_CLIENTS="any"' >/run/violet.env
echo 'EnvironmentFile=/run/violet.env' >>"$drop_in"
accepted
rm "$drop_in" /run/violet.env
accepted
echo 'service: an upgrade checks the settings and the drop-ins first, and then restarts the node'
