"""Each mode, locked down and with the backup CronJob. Each cluster starts from the backup of the one before it."""

import json
import secrets
import socket
from pathlib import Path

from . import volumes
from .commands import CHART, SCRATCH, attempt, output, run
from .container import IMAGE
from .release import ANYONE, Context, Release

KEEP = 2
LOCKED = (
    "--set=security.clientKeySecret=client,settings.client-encryption=require,security.allowClients={10.244.0.0/16}",
    "--set=networkPolicy.enabled=true,networkPolicy.clients[0].ipBlock.cidr=10.244.1.1/32",
    "--set=serviceMonitor.enabled=true,prometheusRule.enabled=true",
    f"--set=backup.enabled=true,backup.existingClaim=backups,backup.keep={KEEP},preStopSeconds=0",
)
#: The number of pods and the values of each mode.
MODES = {
    "diskless cache": (3, "settings.when-full=evict,persistence.enabled=false"),
    "backups": (4, "settings.replicas=1,settings.backups=2,settings.durability=sync"),
    "cache": (3, "settings.when-full=evict"),
    "strict": (3, "settings.consistency=strict"),
    "default": (3, "settings.consistency=available"),
}
KEYS_PER_MODE = 40
#: Above what fits a datagram, so that only TCP can carry it.
LARGE_VALUE = "v" * 200_000
CLIENT_KEY = SCRATCH / "client.key"
AS_CLIENT = (f"--client-key-file={CLIENT_KEY}", "--encrypt")


def check(context: Context) -> None:
    """Installs, restores, restarts a pod and backs up, in each mode."""
    release, expect = Release(context, "modes"), context.report.expect
    CLIENT_KEY.write_text(secrets.token_hex(32))
    release.kubectl("create", "secret", "generic", "client", f"--from-file={CLIENT_KEY}")
    create_claim(release)
    keys: list[str] = []
    taken: list[str] = []
    for mode, (nodes, values) in MODES.items():
        release.install(nodes, *LOCKED, f"--set=replicaCount={nodes},{values}")
        if taken:
            expect(restore(release, taken[-1]) and _has(release, keys), f"{mode}: restored {taken[-1]}")
        for number in range(KEYS_PER_MODE):
            keys.append(f"{mode}-{number}")
            output(release.client(*AS_CLIENT, "put", keys[-1], "value"))
        _restart_one(release, mode, keys)

        succeeded = back_up(release, "backup")
        found = backups(release)
        taken.append(found[-1].name)
        expect(succeeded and [one.name for one in found] == taken[-KEEP:], f"{mode}: the claim holds {taken[-KEEP:]}")
        if mode != "backups":
            release.client(*AS_CLIENT, "set", "large", stdin=LARGE_VALUE)
            large = release.client(*AS_CLIENT, "get", "large")
            expect(large.stdout.strip() == LARGE_VALUE, f"{mode}: a large value passes the Service {large.stderr}")
        if mode == "default":
            _check_last_backup(release, keys)
        _uninstall(release)


def flush(context: Context) -> None:
    """What Django's cache.clear() sends, without and with memcached.allowFlush."""
    release = Release(context, "flush")
    cache = "--set=replicaCount=1,persistence.enabled=false,settings.when-full=evict,memcached.enabled=true"
    for allowed in (False, True):
        release.install(
            1, cache, ANYONE, f"--set=networkPolicy.enabled=true,memcached.allowFlush={json.dumps(allowed)}"
        )
        with socket.create_connection((release.pods()[0].address, 11211), timeout=10) as connection:
            connection.sendall(b"flush_all\r\n")
            reply = connection.makefile().readline().strip()
        context.report.expect((reply == "OK") == allowed, f"allowFlush={allowed}: {reply}")
        release.uninstall()


def create_claim(release: Release) -> None:
    """Creates the claim `backups`."""
    storage = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim = {"metadata": {"name": "backups"}, "spec": storage}
    release.context.api.send("POST", f"/api/v1/namespaces/{release.namespace}/persistentvolumeclaims", claim)


def _has(release: Release, keys: list[str]) -> bool:
    return release.client(*AS_CLIENT, "get-many", *keys).stdout.count('"value":"value"') == len(keys)


def _restart_one(release: Release, mode: str, keys: list[str]) -> None:
    """All keys must be readable while a pod is away, and after it has returned."""
    pods, runner = release.pods(), release.context.runner
    runner.may_start.clear()
    release.kubectl("delete", "pod", pods[-1].name)
    during = _has(release, keys)
    runner.may_start.set()
    release.wait_replaced(pods[-1:], len(pods))
    release.wait_settled(len(pods))
    release.context.report.expect(during and _has(release, keys), f"{mode}: {len(keys)} keys outlast a pod's restart")


def _check_last_backup(release: Release, keys: list[str]) -> None:
    """Reads the newest snapshot, and shows that a Job with a wrong key fails and deletes nothing."""
    expect, before = release.context.report.expect, backups(release)
    dump = run(IMAGE / "usr/bin/violet-client", "dump", "--keys", "--snapshot", before[-1])
    expect({json.loads(line)["key"] for line in dump.splitlines()} == set(keys), "the last snapshot has all keys")
    wrong = json.dumps({"stringData": {"backup.key": secrets.token_hex(32)}})
    release.kubectl("patch", "secret", "violet", "--patch", wrong)
    expect(not back_up(release, "wrong-key") and backups(release) == before, "a failed snapshot fails the Job")
    restore = ("--reuse-values", "--dry-run=server", "--set=backup.restore=violet/any")
    error = attempt("helm", "--namespace", release.namespace, "upgrade", "violet", CHART, *restore).stderr
    expect("only for helm template" in error, "backup.restore cannot become part of the release")


def backups(release: Release) -> list[Path]:
    """Returns the backups in the claim, oldest first."""
    return sorted((volumes.claim_path(release.context.api, release.namespace, "backups") / "violet").iterdir())


def back_up(release: Release, name: str) -> bool:
    """Runs the CronJob once, and returns whether it succeeded."""
    job = json.loads(
        release.kubectl("create", "job", name, "--from=cronjob/violet-backup", "--dry-run=client", "-ojson")
    )
    job["spec"]["backoffLimit"] = 0
    return _run_job(release, name, json.dumps(job))


def restore(release: Release, backup: str) -> bool:
    """Follows "Back up and restore" in docs/kubernetes.md."""
    options = ("-f", "-", f"--set=backup.restore=violet/{backup}", "--show-only=templates/restore-job.yaml")
    values = release.helm("get", "values", "violet", "-o", "yaml")
    job = run("helm", "--namespace", release.namespace, "template", "violet", CHART, *options, stdin=values)
    return _run_job(release, "violet-restore", job)


def _run_job(release: Release, name: str, manifest: str) -> bool:
    """Returns whether the Job succeeded, and deletes it."""
    run("kubectl", "--namespace", release.namespace, "create", "-f", "-", stdin=manifest)
    path = f"/apis/batch/v1/namespaces/{release.namespace}/jobs/{name}"

    def conditions() -> set[str]:
        return {one["type"] for one in release.context.api.get(path)["status"].get("conditions", [])}

    release.wait(f"the Job {name} ends", lambda: conditions() & {"Complete", "Failed"}, every=0.5)
    succeeded = "Complete" in conditions()
    release.kubectl("delete", "job", name, "--cascade=foreground")
    return succeeded


def _uninstall(release: Release) -> None:
    """Removes the release with its data. The backups stay."""
    release.uninstall(keeps="secret/client")
    release.kubectl("delete", "pvc", "--selector=app.kubernetes.io/instance=violet")
