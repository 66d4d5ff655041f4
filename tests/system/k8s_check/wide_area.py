"""The wide-area values: a hostNetwork node on each listed host, and the test client's Job."""

import json
import os

from . import volumes
from .commands import CHART, attempt, run, wait_until
from .container import IMAGE
from .manifests import WIDE_AREA
from .release import Context, Release
from .scenarios import leave, rolling_restart

#: All hosts but one, which must stay empty.
SITES = {"host-0": "vancouver", "host-1": "vancouver", "host-2": "paris", "host-3": "paris", "host-4": "tokyo"}
USER = 65532


def check(context: Context) -> None:
    """Follows "Wide area" in docs/kubernetes.md."""
    release, expect = Release(context, "wide-area", level="privileged"), context.report.expect
    for host in SITES:
        directory = volumes.host_path(host, "/var/lib/violet")
        directory.mkdir(mode=0o700, parents=True)
        os.chown(directory, USER, USER)
    hosts = [f"--set=wideArea.hosts.{host}.site={site}" for host, site in SITES.items()]
    release.install(len(SITES), *WIDE_AREA, *hosts, "--set=security.allowClients={10.10.0.0/24,10.244.0.0/16}")
    sites = {member["address"]: member["site"] for member in release.status()["members"]}
    expected = {f"{context.runner.hosts[host].address}:4410": site for host, site in SITES.items()}
    expect(sites == expected, f"members at their hosts' addresses, with sites {sorted(sites.values())}")
    _test_client(release)
    rolling_restart(release)
    _remove_host(release, "host-0")
    release.uninstall()


def _remove_host(release: Release, host: str) -> None:
    values = json.loads(release.helm("get", "values", "violet", "-o", "json"))
    del values["wideArea"]["hosts"][host]
    upgrade = ("helm", "--namespace", release.namespace, "upgrade", "violet", CHART, "-f", "-")
    error = attempt(*upgrade, stdin=json.dumps(values)).stderr
    release.context.report.expect(f"removing {host}" in error, f"{host} cannot be removed before it has left")
    leave(release, next(pod for pod in release.pods() if pod.node == host))
    run(*upgrade, stdin=json.dumps(values))
    release.wait("the pod is gone", lambda: len(release.pods()) < len(SITES))


def _test_client(release: Release) -> None:
    release.helm("test", "violet")
    log = release.context.runner.pods(release.namespace)[-1].log
    wait_until("the Job's log is complete", lambda: "\n}\n" in log.read_text(), seconds=5)
    thresholds = ("--threshold=wrong = 0", "--threshold=failures < 0.01 %")
    result = run("sed", "-n", "/^{$/,/^}$/p", log)
    report = attempt(IMAGE / "usr/bin/violet-testclient", "report", "-", *thresholds, stdin=result)
    summary = (report.stdout + report.stderr).partition("\n")[0]
    release.context.report.expect(report.returncode == 0, f"the Job's log through violet-testclient report: {summary}")
    # Helm does not delete hooks.
    release.kubectl("delete", "job", "violet-testclient")
