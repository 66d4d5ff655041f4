"""Whom a release admits: the generated client key, and the values that take its place."""

import re

from . import modes
from .commands import CHART, SCRATCH, attempt, output, run
from .release import ANYONE, GENERATED_KEY, NO_PODS, POD_NETWORK, Context, Release

ONE_POD = "--set=replicaCount=1,preStopSeconds=0"
#: The exit status of violet-client for a refused request.
REFUSED = 4
#: The ways in which `helm upgrade` treats the values of the last revision.
UPGRADE_MODES = ("--reuse-values", "--reset-then-reuse-values", "--reset-values", "")
#: Values with which no client key can serve.
KEYLESS = ("--set=testClient.enabled=true", "--set=memcached.enabled=true")


def generated_key(context: Context) -> None:
    """By default a client needs the key that the notes name. Backups and restores work without it."""
    release, expect = Release(context, "generated-key"), context.report.expect
    values = (ONE_POD, "--set=backup.enabled=true,backup.existingClaim=backups")
    modes.create_claim(release)
    release.install(1, *values)
    (command,) = re.findall(r"^ +(\(umask .*)$", release.helm("get", "notes", "violet"), re.MULTILINE)
    run("env", "--chdir", SCRATCH, "sh", "-c", command.replace("> client.key", "> notes.key"))
    with_key = release.stranger(f"--client-key-file={SCRATCH}/notes.key", "put", "greeting", "hello").returncode
    without_key = release.stranger("get", "greeting").returncode
    expect(
        (with_key, without_key) == (0, REFUSED), f"exits {with_key} with the key of the notes, {without_key} without"
    )
    expect(modes.back_up(release, "backup"), "the backup Job succeeds")
    release.uninstall()
    release.kubectl("delete", "pvc", "data-violet-0")

    release.install(1, *values)
    is_restored = modes.restore(release, modes.backups(release)[-1].name)
    expect(is_restored and "hello" in release.client("get", "greeting").stdout, "the restore Job succeeds")
    release.uninstall()


def refusals(context: Context) -> None:
    """An upgrade neither changes, adds nor drops the generated key. Where no key can serve, the value is named."""
    release, expect = Release(context, "access"), context.report.expect
    for value in KEYLESS:
        error = release.refusal("install", NO_PODS, value)
        expect("set security.allowClients" in error, f"install {value}: {error}")
    error = attempt("helm", "template", CHART, "--set=security.existingSecret=keys").stderr
    expect("set security.allowClients" in error, "helm template generates no client key")
    error = attempt("helm", "template", CHART, "--set=security.allowClients={any}").stderr
    expect("set security.existingSecret" in error, "helm template generates no cluster key")

    release.helm("install", "violet", str(CHART), NO_PODS)
    key = release.secret(GENERATED_KEY)
    for flag in (*UPGRADE_MODES, f"--set=security.clientKeySecret={GENERATED_KEY}", POD_NETWORK):
        release.helm("upgrade", "violet", str(CHART), NO_PODS, *flag.split())
        is_used = GENERATED_KEY in release.kubectl("get", "statefulset", "violet", "-o", "json")
        expect(is_used and release.secret(GENERATED_KEY) == key, f"the key outlasts an upgrade {flag}")
    for value in KEYLESS:
        error = release.refusal("upgrade", value)
        expect(f"delete the Secret {GENERATED_KEY}" in error, f"upgrade {value}: {error}")
    release.kubectl("delete", "secret", GENERATED_KEY)
    error = release.refusal("upgrade", "--reset-values", "--reuse-values=false")
    expect("lock out" in error, "a lost key is not replaced")
    release.upgrade(*KEYLESS)
    expect(not release.generated_key_file(), "with allowClients, a deleted key stays deleted")
    release.uninstall()


def open_release(context: Context) -> None:
    """A release without a key keeps its pods and its clients until the operator says whom it admits."""
    release, expect = Release(context, "open"), context.report.expect
    release.install(1, ONE_POD, ANYONE)
    output(release.stranger("put", "greeting", "hello"))
    pods, manifest = release.pods(), release.helm("get", "manifest", "violet")
    for policy in ("false", "true"):
        error = release.refusal("upgrade", "--reuse-values=false", ONE_POD, f"--set=networkPolicy.enabled={policy}")
        expect("set security.allowClients" in error, f"networkPolicy.enabled={policy} alone: {error}")
    expect(release.helm("get", "manifest", "violet") == manifest, "a refused upgrade changes nothing")
    release.upgrade(POD_NETWORK)
    release.wait_replaced(pods, 1)
    release.wait("a listed client needs no key", lambda: "hello" in release.stranger("get", "greeting").stdout)
    release.uninstall()
