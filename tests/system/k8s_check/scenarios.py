"""The operations of docs/kubernetes.md on the StatefulSet, each under a verifying load through the client Service."""

import collections
import json
import secrets
import time

from .api import Json
from .commands import CHART, SCRATCH, attempt, output
from .control_plane import ZONES
from .load import COLD_KEYS
from .metrics import MEMBERS_DOWN, Metrics
from .pods import Pod
from .release import NO_PODS, POD_NETWORK, Context, Release
from .workload import cold_key

NODES = 5
COPIED_PERCENT_MAX = 1
SERVING_SECONDS_MAX = 5
#: The counters of records that one node copied from or to another, outside normal replication.
COPIED = ("violet_repair_records_total", "violet_read_repairs_total", "violet_hints_delivered_total")


def named_ids(context: Context) -> None:
    """The default values, with five nodes."""
    release = Release(context, "named-ids")
    release.install(NODES, f"--set=replicaCount={NODES}")
    _placement(release)
    rolling_restart(release)
    _tools(release)
    _full_restart(release)
    _lost_volume(release)
    release.uninstall()


def stored_ids(context: Context) -> None:
    """Five nodes without --node-id and without sites."""
    release = Release(context, "stored-ids")
    release.install(NODES, f"--set=replicaCount={NODES},nodeIdFromName=false,siteFromZone=false")
    rolling_restart(release)
    _full_restart(release)
    _lost_identity(release)
    release.uninstall()


def scaling(context: Context) -> None:
    """From 3 nodes to 7 and back, and then up again onto the names that left."""
    release, expect = Release(context, "scaling"), context.report.expect
    release.install(3)
    first, load = release.pods(), release.start_load()
    with release.metrics() as metrics:
        release.upgrade("--set=replicaCount=7")
        release.wait_settled(7)
        keys = metrics.current("violet_keys")
        expect(min(keys) > 0, f"3 to 7 nodes: keys per node {keys}")
        leaving = release.pods()[:2:-1]
        for pod in leaving:
            error = release.refusal("upgrade", "--set=replicaCount=3")
            expect(f"{pod.name}; run `violet-client leave`" in error, f"7 to 3 is refused until {pod.name} has left")
            leave(release, pod)
        release.upgrade("--set=replicaCount=3")
        release.kubectl("delete", "pvc", *(f"data-{pod.name}" for pod in leaving))
        release.wait_settled(3)
    keys = metrics.current("violet_keys")
    expect(min(keys) >= COLD_KEYS, f"7 to 3 nodes: keys per node {keys}")
    expect(metrics.down_max == 0, f"at most {metrics.down_max} members were reported down")
    release.upgrade("--set=replicaCount=4")
    release.wait_settled(4)
    expect(release.pods()[:3] == first, "3 to 4 nodes: a name that left joins again; scaling restarted no pod")
    load.finish(context.report)
    release.uninstall()


def hidden_keys(context: Context) -> None:
    """A lower replicaCount while the surplus pod is unready without having left, or does not exist."""
    release, expect = Release(context, "hidden-keys"), context.report.expect
    two, one = "--set=replicaCount=2,preStopSeconds=0", "--set=replicaCount=1"

    def expect_refused(what: str, verb: str = "upgrade") -> None:
        expect("the claims data-violet-1;" in release.refusal(verb, one, "--dry-run=server"), f"refused: {what}")

    release.install(2, two)
    unready = {"type": "Ready", "status": "False", "lastTransitionTime": "2020-01-02T00:00:00Z"}
    states: dict[str, Json] = {
        "a pod on an unreachable host": {"ready": True, "state": {"running": {"startedAt": "2020-01-01T00:00:00Z"}}},
        "a restarted pod": {"ready": False, "state": {"running": {"startedAt": "2020-01-03T00:00:00Z"}}},
        "a crashed pod": {"ready": False, "state": {"waiting": {"reason": "CrashLoopBackOff"}}},
    }
    for what, state in states.items():
        status = {"conditions": [unready], "containerStatuses": [{"name": "violet", **state}]}
        context.api.send("PATCH", f"/api/v1/namespaces/{release.namespace}/pods/violet-1/status", {"status": status})
        expect_refused(what)
    release.uninstall()
    expect_refused("an installation on the claims of more pods", "install")
    release.helm("install", "violet", str(CHART), two, NO_PODS)
    release.wait("the pods exist", lambda: "violet-1" in release.kubectl("get", "pods", "-o", "name"))
    expect_refused("a pending pod with data")
    release.upgrade("--set=replicaCount=3")
    release.wait("the new pod exists", lambda: "violet-2" in release.kubectl("get", "pods", "-o", "name"))
    expect(not release.refusal("upgrade", two), "a pod that never started can be removed")
    release.kubectl("delete", "pvc", "data-violet-1", "--wait=false")
    expect(not release.refusal("upgrade", one), "a pod whose claim was deleted can be removed")
    release.uninstall()


def own_secrets(context: Context) -> None:
    """One node with existingSecret and a client key."""
    release, client_key = Release(context, "own-secrets"), secrets.token_hex(16)
    entries = [f"--from-literal={name}={secrets.token_hex(16)}" for name in ("cluster.key", "admin.token")]
    release.kubectl("create", "secret", "generic", "keys", *entries)
    release.kubectl("create", "secret", "generic", "client", f"--from-literal=client.key={client_key}")
    release.install(1, "--set=replicaCount=1,security.existingSecret=keys,security.clientKeySecret=client")
    with_key = release.client("--client-key-file=-", "put", "greeting", "hello", stdin=client_key).returncode
    without_key = release.client("get", "greeting").returncode
    context.report.expect(
        (with_key, without_key) == (0, 4), f"violet-client exits {with_key} with the client key, {without_key} without"
    )
    context.report.expect(not release.generated_key_file(), "no client key is generated")
    release.kubectl("delete", "secret", "keys", "client")
    release.uninstall()


def service_upgrade(context: Context) -> None:
    """The client Service's ports under client-side apply, as in Helm 3, which merges ports by their number alone."""
    release, options = Release(context, "service-upgrade"), (NO_PODS, POD_NETWORK, "--server-side=false")
    upgrade = ("upgrade", "violet", str(CHART), *options)

    def expect(what: str, *wanted: str) -> None:
        ports = context.api.get(f"/api/v1/namespaces/{release.namespace}/services/violet")["spec"]["ports"]
        found = sorted(f"{port['port']}/{port['protocol']}" for port in ports)
        context.report.expect(found == sorted(wanted), f"{what}: {found}")

    def expect_refused(value: str) -> None:
        error = attempt("helm", "--namespace", release.namespace, *upgrade, f"--set={value}").stderr
        context.report.expect("delete the Service" in error, f"{value} is not applied in place")

    release.helm("install", "violet", str(CHART), *options, "--set=service.tcp=false")
    release.helm(*upgrade)
    expect("an upgrade of a Service without TCP", "4410/UDP")
    expect_refused("service.tcp=true")
    release.kubectl("delete", "service", "violet")
    release.helm(*upgrade)
    expect("a new Service", "4410/UDP", "4410/TCP")
    release.helm(*upgrade, "--set=memcached.enabled=true")
    expect("memcached on", "4410/UDP", "4410/TCP", "11211/TCP")
    release.helm(*upgrade, "--set=memcached.enabled=false")
    expect("memcached off", "4410/UDP", "4410/TCP")
    expect_refused("service.port=4411")
    release.uninstall()


def leave(release: Release, pod: Pod) -> None:
    """Follows "Scale down" in docs/kubernetes.md for one pod."""
    output(pod.container.exec("violet-client", "leave"))
    release.kubectl("wait", "--for=condition=Ready=false", f"pod/{pod.name}")


def rolling_restart(release: Release) -> None:
    """Upgrades with a new setting. The controller replaces each pod as soon as the previous one is ready."""
    runner, expect = release.context.runner, release.context.report.expect
    old, secret, reused = release.pods(), release.secret(), runner.addresses.reused
    load = release.start_load()
    release.wait_settled(len(old))
    with release.metrics() as metrics:
        release.upgrade("--set=settings.hints-mib=32")
        release.wait_replaced(old, len(old))
        release.wait_settled(len(old))
    copied, copies = metrics.increase(*COPIED), sum(metrics.current("violet_keys"))
    moved = (
        f", {runner.addresses.reused - reused} pods onto other pods' IPs" if reused < runner.addresses.reused else ""
    )
    expect(
        100 * copied < COPIED_PERCENT_MAX * copies,
        f"rolling restart{moved}: "
        f"{copied} of {copies} records copied ({copied / copies:.2%}; "
        f"{metrics.increase(COPIED[0])} by repair, the rest as hints and read repairs)",
    )
    expect(release.secret() == secret, "the upgrade kept the generated Secret")
    _expect_no_ghost(release, metrics)
    load.finish(release.context.report)


def _full_restart(release: Release) -> None:
    """Stops all pods, and only then starts their successors."""
    context, runner = release.context, release.context.runner
    old, reused, load = release.pods(), runner.addresses.reused, release.start_load()
    scheduled = len(runner.pods(release.namespace))
    runner.may_start.clear()
    deleted = time.monotonic()
    release.kubectl("delete", "pods", "--all", "--wait=false")
    release.wait("all pods are rescheduled", lambda: len(runner.pods(release.namespace)) == scheduled + NODES)
    runner.may_start.set()
    release.wait_replaced(old, NODES)
    started, ready = max(pod.started for pod in release.pods()), time.monotonic()
    sample = [cold_key(number) for number in range(200)]
    release.wait(
        "the Service answers", lambda: release.client("--deadline-ms=500", "get-many", *sample).returncode == 0
    )
    serving = time.monotonic()
    context.report.expect(
        serving - started < SERVING_SECONDS_MAX,
        f"full restart, {runner.addresses.reused - reused} pods onto other pods' IPs: "
        f"serving through the Service {serving - started:.1f} s after the last process started "
        f"(all in DNS after {runner.dns.changed - started:.1f} s, all ready after {ready - started:.1f} s)",
    )
    with release.metrics() as metrics:
        release.wait_settled(NODES)
    _expect_no_ghost(release, metrics)
    load.finish(context.report, outage=(deleted, serving))


def _lost_volume(release: Release) -> None:
    """Replaces a pod together with its claim."""
    lost, load = release.pods()[1], release.start_load()
    with release.metrics() as metrics:
        _replace_volume(release, lost)
        release.wait_settled(NODES)
    copied, keys = metrics.increase(*COPIED), metrics.current("violet_keys")
    # The new pod is the last. Its keys must show in the counters by which a rolling restart is judged.
    release.context.report.expect(
        0 < keys[-1] <= copied and sum(keys) >= 3 * COLD_KEYS,
        f"lost volume: {lost.name} of {ZONES[lost.node]} refilled {keys[-1]} keys in {ZONES[release.pods()[1].node]}; "
        f"{copied} records copied",
    )
    _expect_no_ghost(release, metrics)
    load.finish(release.context.report)


def _lost_identity(release: Release) -> None:
    """Without --node-id, a pod that loses its volume is a new member, and the old one must be forgotten."""
    lost, load = release.pods()[1], release.start_load()
    with release.metrics() as metrics:
        _replace_volume(release, lost)
        release.wait("the old member is down", lambda: metrics.down_max)
        output(release.pods()[0].container.exec("violet-client", "forget", f"{lost.address}:4410"))
        release.wait_settled(NODES)
    keys = metrics.current("violet_keys")
    release.context.report.expect(
        keys[-1] > 0 and sum(keys) >= 3 * COLD_KEYS, f"lost volume, then forget: keys per node {keys}"
    )
    _expect_no_ghost(release, metrics)
    load.finish(release.context.report)


def _replace_volume(release: Release, pod: Pod) -> None:
    release.kubectl("delete", "pvc", f"data-{pod.name}", "--wait=false")
    release.kubectl("delete", "pod", pod.name, "--wait=false")
    release.wait_replaced([pod], NODES)


def _placement(release: Release) -> None:
    """Checks spreading, sites and the disruption budget."""
    expect, pods = release.context.report.expect, release.pods()
    zones = collections.Counter(ZONES[pod.node] for pod in pods)
    hosts = len({pod.node for pod in pods})
    expect(sorted(zones.values()) == [1, 2, 2] and hosts == NODES, f"{hosts} hosts; pods per zone: {dict(zones)}")
    sites = collections.Counter(member["site"] for member in release.status()["members"])
    expect(sites == zones, "the members' sites are their zones")

    def evict(name: str) -> str:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        path = f"/api/v1/namespaces/{release.namespace}/pods/{name}/eviction"
        return attempt("kubectl", "create", f"--raw={path}", "-f", "-", stdin=json.dumps(eviction)).stderr

    first, second = evict(pods[0].name), evict(pods[1].name)
    expect(
        not first and "disruption budget" in second, "the disruption budget allows one eviction and refuses a second"
    )
    release.wait_replaced(pods[:1], NODES)
    release.wait_settled(NODES)


def _tools(release: Release) -> None:
    """Checks the commands that go to the members' own addresses, with only the Service as their server list."""
    expect, key_file = release.context.report.expect, SCRATCH / "cluster.key"
    key_file.write_text(release.secret()["cluster.key"])
    zero_hop = release.client("--zero-hop", "get", cold_key(0))
    expect(zero_hop.returncode == 0, f"--zero-hop works through the Service {zero_hop.stderr}")
    top = release.client("top", "--once")
    expect(top.returncode == 0, f"top works through the Service {top.stderr}")
    dump = release.client(f"--cluster-key-file={key_file}", "dump")
    dumped = dump.stdout.count('"key":"cold-')
    expect(
        dumped == COLD_KEYS, f"dump through the Service has {dumped} cold keys {dump.stderr * bool(dump.returncode)}"
    )
    wipeout = release.client("wipeout").returncode
    expect(wipeout == 4, f"wipeout without the cluster key exits {wipeout}")


def _expect_no_ghost(release: Release, metrics: Metrics) -> None:
    members = sorted(member["address"] for member in release.status()["members"])
    pods = sorted(f"{pod.address}:4410" for pod in release.pods())
    down = max(metrics.current(MEMBERS_DOWN))
    release.context.report.expect(
        members == pods and down == 0, f"{len(members)} members known for {len(pods)} pods, {down} down"
    )
