#!/bin/sh
# Tests the units inside the throwaway machine that check.sh boots, where the service runs: check-service.sh PORT
set -eu
[ "$(systemd-detect-virt --container)" = systemd-nspawn ] || { echo 'only check.sh runs this script' >&2; exit 2; }

port=$1
copies=/run/credentials/violet.service
backups=/var/lib/violet-backup
cd /etc/violet

fail() {
  echo "service: $1"
  journalctl --no-pager --lines 20 --unit violet-backup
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
