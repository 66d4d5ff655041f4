"""When the chart requires encryption between pods, and the pods' TLS and client encryption."""

import re
import secrets
import ssl

from .commands import CHART, SCRATCH, attempt, run
from .probes import http_get
from .release import NO_PODS, POD_NETWORK, Context, Release

NODES = 3
OWN_KEYS = "--set=security.existingSecret=keys"
OMITTED = "--set=settings.peer-encryption="
WIDE_AREA = "--set=wideArea.enabled=true,wideArea.hosts.host-0.site=paris"
#: The ways in which `helm upgrade` treats the values of the last revision.
UPGRADE_MODES = ("--reuse-values", "--reset-then-reuse-values", "--reset-values", "")
REFUSED = 'violet_frames_dropped_total{reason="plaintext"}'
UNENCRYPTED = "violet_peer_unencrypted_total"


def defaults(context: Context) -> None:
    """The value of peer-encryption after each kind of installation, upgrade and rollback."""
    release = Release(context, "defaults", level="privileged")

    def expect(mode: str, what: str) -> None:
        found = _installed_mode(release)
        context.report.expect(found == mode, f"{what}: peer-encryption is {found or 'omitted'}")

    def expect_kept(mode: str, what: str, *options: str) -> None:
        for flag in UPGRADE_MODES:
            release.helm("upgrade", "violet", str(CHART), NO_PODS, *options, *flag.split())
            expect(mode, f"{what}, then upgrade {flag}".strip())

    for what, options in {"own keys": [OWN_KEYS], "wide area": [WIDE_AREA], "kept claims": []}.items():
        release.helm("upgrade", "--install", "violet", str(CHART), NO_PODS, *options)
        expect("require", f"install with {what}")
        expect_kept("require", "install", *options)
        release.uninstall()

    release.helm("install", "violet", str(CHART), NO_PODS, OMITTED)
    expect_kept("", "install without the setting")
    for mode in ("send", "require"):
        release.upgrade(f"--set=settings.peer-encryption={mode}")
        expect_kept(mode, f"set {mode}")
    release.upgrade(OMITTED)
    expect("", "set to an empty string")
    release.helm("rollback", "violet")
    expect_kept("require", "rollback to require")
    release.kubectl("delete", "configmap", "violet")
    error = attempt("helm", "--namespace", release.namespace, "upgrade", "violet", CHART, NO_PODS).stderr
    context.report.expect(
        "set settings.peer-encryption" in error, "an upgrade without the ConfigMap asks for the value"
    )
    release.uninstall()

    for option, mode in {"": "require", OWN_KEYS: "", f"{OWN_KEYS},settings.peer-encryption=send": "send"}.items():
        found = _mode(run("helm", "template", "violet", CHART, POD_NETWORK, *option.split()))
        context.report.expect(found == mode, f"helm template {option}: peer-encryption is {found or 'omitted'}")


def rollout(context: Context) -> None:
    """Sets peer-encryption=require under load, in a release that was installed without it."""
    release, expect = Release(context, "rollout"), context.report.expect
    release.helm("install", "violet", str(CHART), OMITTED)
    release.wait_settled(NODES)
    load = release.start_load()
    old = release.pods()
    release.upgrade("--set=settings.peer-encryption=require")
    release.wait_replaced(old, NODES)
    release.wait_settled(NODES)
    pods = release.pods()
    release.helm("upgrade", "violet", str(CHART), "--reset-values")
    with release.metrics() as metrics:
        load.finish(context.report)
    expect(_installed_mode(release) == "require" and release.pods() == pods, "--reset-values kept require and the pods")
    accepted, refused = sum(metrics.current(UNENCRYPTED)), metrics.increase(REFUSED)
    expect(accepted == refused == 0, f"with require, {accepted} plaintext frames accepted and {refused} refused")
    release.uninstall()


def tls(context: Context) -> None:
    """One node that requires TLS with client certificates on both ports, and encryption from native clients."""
    release, expect = Release(context, "tls"), context.report.expect
    client_key, token = secrets.token_hex(16), secrets.token_hex(16)
    certificate, key = SCRATCH / "violet.crt", SCRATCH / "violet.key"
    request = "openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN=violet -addext basicConstraints=CA:FALSE"
    run(*request.split(), "-keyout", key, "-out", certificate)
    release.kubectl("create", "secret", "tls", "tls", f"--cert={certificate}", f"--key={key}")
    release.kubectl("create", "secret", "generic", "client", f"--from-literal=client.key={client_key}")
    release.kubectl("create", "secret", "generic", "metrics", f"--from-literal=token={token}")
    settings = {
        "tls-cert-file": "/etc/violet/secrets/tls/tls.crt",
        "tls-key-file": "/etc/violet/secrets/tls/tls.key",
        "tls-client-ca-file": "/etc/violet/secrets/tls/tls.crt",
        "metrics-token-file": "/etc/violet/secrets/metrics/token",
        "admin-tls": "require",
        "memcached-tls": "require",
        "client-encryption": "require",
    }
    # The installation waits for the probes, and for `violet-client top` in the pod.
    release.install(
        1,
        "--set=replicaCount=1,memcached.enabled=true,security.clientKeySecret=client,security.extraSecrets={tls,metrics}",
        *(f"--set=settings.{name}={value}" for name, value in settings.items()),
    )
    pod = release.pods()[0]
    inside = pod.container.exec("violet-client", "put", "greeting", "hello").returncode
    plaintext = release.client("--client-key-file=-", "get", "greeting", stdin=client_key).returncode
    expect((inside, plaintext) == (0, 4), f"violet-client exits {inside} in the pod, {plaintext} without --encrypt")
    scraper = ssl.create_default_context(cafile=certificate)
    scraper.check_hostname = False
    scraper.load_cert_chain(certificate, key)
    url = f"https://{pod.address}:9410/metrics"
    expect(
        http_get(url, 2, token, scraper) is not None and http_get(url, 2, token) is None,
        "/metrics answers the metrics token over TLS, but only with a client certificate",
    )
    release.kubectl("delete", "secret", "tls", "client", "metrics")
    release.uninstall()


def _installed_mode(release: Release) -> str:
    files = release.context.api.get(f"/api/v1/namespaces/{release.namespace}/configmaps/violet")["data"]
    return _mode("\n".join(files.values()))


def _mode(config: str) -> str:
    """Returns the value of peer-encryption, or an empty string if the setting is omitted."""
    found = re.search(r'peer-encryption = "(.*)"', config)
    return (found[1] or "empty") if found else ""
