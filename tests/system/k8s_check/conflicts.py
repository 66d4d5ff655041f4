"""Compares the chart's verdict on combinations of settings with that of a node, so that the two cannot drift apart."""

import itertools
import secrets
import subprocess
import tempfile

from .commands import CHART, SCRATCH, attempt, run
from .container import IMAGE
from .release import OFFLINE, Context

FILES = SCRATCH / "conflicts"
KEYS = ("cluster", "client", "token", "other", "another")
MEMCACHED = "memcached=127.0.0.1:11211"
CLIENT_KEY = f"client-key-file={FILES}/client"
DISKLESS = "data="
CERTIFICATE = f"tls-cert-file={FILES}/tls.crt tls-key-file={FILES}/tls.key"
#: The settings that the chart derives from other values.
VALUES = {
    MEMCACHED: "memcached.enabled=true",
    CLIENT_KEY: "security.clientKeySecret=client",
    DISKLESS: "persistence.enabled=false",
}

MODES = ("", "when-full=evict", f"when-full=evict {DISKLESS}", "consistency=strict", "replicas=1 backups=2")
#: Each is added to each mode.
ADDITIONS = (
    *("", DISKLESS, "consistency=available", "consistency=strict", "when-full=evict", "backups=1", "replicas=2"),
    *("values=disk", "durability=sync", "disk-mib=31", "disk-mib=32", "values=disk disk-mib=1024", "format=1"),
    *("write-rule=quorum", "write-rule=one", "read-rule=quorum", "fan-out=all", "fan-out=1", "memcached-flush=true"),
    *("memcached-order=barriers", "memcached-order=per-key", "memcached-order=full", "legacy-metrics=on"),
    *("peer-encryption=accept", "peer-encryption=send"),
)
#: Each is tried alone, with the memcached port, and with the client key.
PROTECTIONS = (
    *(CERTIFICATE, *CERTIFICATE.split(), "admin-tls=require", "memcached-tls=accept", "client-encryption=require"),
    f"{CERTIFICATE} admin-tls=accept",
    f"{CERTIFICATE} memcached-tls=require",
    f"{CERTIFICATE} memcached-tls=accept tls-client-ca-file={FILES}/tls.crt",
    f"tls-client-ca-file={FILES}/tls.crt",
    f"memcached-auth-file={FILES}/users",
    f"memcached-read-only-auth-file={FILES}/users",
    *(f"{name}-key-file={FILES}/other" for name in ("read-only", "accepted-client", "accepted-read-only")),
    f"accepted-backup-key-file={FILES}/other",
    f"accepted-backup-key-file={FILES}/other backup-key-file={FILES}/another",
)


def check(context: Context) -> None:
    """The chart must refuse exactly the settings on which a node exits."""
    FILES.mkdir()
    for name in KEYS:
        (FILES / name).write_text(secrets.token_hex(32))
    (FILES / "users").write_text(f"shop:{secrets.token_hex(16)}\n")
    request = "openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN=violet"
    run(*request.split(), "-keyout", FILES / "tls.key", "-out", FILES / "tls.crt")

    pairs = [*itertools.product(MODES, ADDITIONS), *itertools.product(("", MEMCACHED, CLIENT_KEY), PROTECTIONS)]
    refused, differing = 0, []
    for pair in pairs:
        # A later setting replaces an earlier one of the same name.
        settings = list({one.partition("=")[0]: one for one in " ".join(pair).split()}.values())
        values = (f"--set={VALUES.get(one, f'settings.{one}')}" for one in settings)
        renders = attempt("helm", "template", CHART, "--set=replicaCount=4", *OFFLINE, *values).returncode == 0
        refused += not renders
        if renders != _starts(settings):
            differing.append(f"[{' '.join(settings)}: the chart {'accepts' if renders else 'refuses'} it]")
    context.report.expect(
        not differing and 0 < refused < len(pairs),
        f"the chart refuses {refused} of {len(pairs)} combinations; a node differs on {len(differing)} "
        + " ".join(differing),
    )


def _starts(settings: list[str]) -> bool:
    with tempfile.TemporaryDirectory(dir=SCRATCH) as data:
        own = ("listen=127.0.0.1:4410", "admin=127.0.0.1:9410")
        keys = (f"cluster-key-file={FILES}/cluster", f"admin-token-file={FILES}/token")
        command = [str(IMAGE / "usr/bin/violet"), "serve", *(f"--{one}" for one in (*own, *keys, *settings))]
        environment = {"VIOLET_DATA": data}
        with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as node:
            # A node prints its first line when it serves.
            is_serving = bool(node.stdout and node.stdout.readline())
            node.kill()
        return is_serving
