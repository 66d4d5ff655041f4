#!/bin/sh
# Backs up a cluster into DIRECTORY/TIME, and then deletes all but the newest KEEP backups there.
#
# violet-client takes the servers and the key from its environment. A backup gets its name only when it is complete, and
# a failed run deletes no backup. The systemd timer and the Helm chart's CronJob both run this script.
set -eu
export LC_ALL=C
umask 077

fail() {
  echo "backup: $1" >&2
  exit 2
}

[ $# = 3 ] || fail "usage: $0 DIRECTORY KEEP snapshot|dump"
directory=$1 keep=$2 method=$3
case $keep in '' | 0* | *[!0-9]* | ???????*) fail "KEEP is '$keep'; allowed: 1 to 999999" ;; esac
case $method in
  snapshot) suffix='' ;;
  dump) suffix=.jsonl ;;
  *) fail "the method is '$method'; allowed: snapshot, dump" ;;
esac

name=$(date -u +%Y-%m-%dT%H%M%SZ)$suffix
mkdir -p "$directory"
[ ! -e "$directory/$name" ] || fail "$directory/$name exists already"
work=$(mktemp -d "$directory/.partial-XXXXXX")
trap 'rm -rf "$work"' EXIT

# The rename is atomic, so an interruption leaves no half of a backup under its name.
delete() {
  mv "$1" "$work/deleted"
  rm -rf "$work/deleted"
}

# What killed runs have left. If an earlier run is still at work, this makes it fail.
for path in "$directory"/.partial-*; do
  [ "$path" = "$work" ] || delete "$path"
done

if [ "$method" = snapshot ]; then
  violet-client snapshot "$work/$name"
  violet-client verify "$work/$name"
else
  violet-client dump >"$work/$name"
  sync "$work/$name"
fi
mv "$work/$name" "$directory/"
sync "$directory"

# The names sort by age. Collect those before the new one.
set --
for path in "$directory"/[0-9][0-9][0-9][0-9]-??-??T??????Z*; do
  case ${path##*/} in
    "$name") break ;;
    *Z | *Z.jsonl) set -- "$@" "$path" ;;
  esac
done
while [ $# -ge "$keep" ]; do
  delete "$1"
  echo "deleted $1"
  shift
done
for path; do echo "kept $path"; done
echo "wrote $directory/$name"
