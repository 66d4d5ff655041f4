"""Starts etcd, kube-apiserver, the controllers, the scheduler and kube-proxy, and registers nodes and volumes."""

import json
import os
import secrets
import subprocess
from pathlib import Path

from .api import SERVER, Api, Json
from .commands import SCRATCH, attempt, run, wait_until
from .network import ROUTER

ZONE_LABEL = "topology.kubernetes.io/zone"
#: The Kubernetes nodes and their zones.
ZONES = {f"host-{number}": f"zone-{'abc'[number % 3]}" for number in range(6)}
#: Volumes are never reused, so this covers all claims of a run even if they land on one node.
VOLUMES_PER_NODE = 44
#: Without the node lifecycle controller, which would evict all pods for lack of kubelet heartbeats.
CONTROLLERS = (
    "statefulset,daemonset,job,endpointslice,disruption,garbagecollector,serviceaccount,"
    "persistentvolume-binder,pvc-protection"
)

CERTIFICATE = SCRATCH / "tls.crt"
KEY = SCRATCH / "tls.key"
TOKENS = SCRATCH / "tokens.csv"
KUBECONFIG = SCRATCH / "kubeconfig"

ETCD = f"etcd --data-dir={SCRATCH}/etcd"
API_SERVER = f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379
    --bind-address=127.0.0.1 --advertise-address={ROUTER} --endpoint-reconciler-type=none
    --tls-cert-file={CERTIFICATE} --tls-private-key-file={KEY} --token-auth-file={TOKENS} --authorization-mode=RBAC
    --service-account-issuer={SERVER} --service-account-key-file={KEY} --service-account-signing-key-file={KEY}
    --service-cluster-ip-range=10.96.0.0/24 --disable-admission-plugins=TaintNodesByCondition
    --feature-gates=PodTopologyLabelsAdmission=true"""
API_CLIENTS = (
    f"kube-controller-manager --leader-elect=false --secure-port=0 --controllers={CONTROLLERS}",
    "kube-scheduler --leader-elect=false --secure-port=0",
    # The conntrack table's size is shared with the host, and so is left alone.
    "kube-proxy --proxy-mode=nftables --hostname-override=host-0 --conntrack-max-per-core=0 --oom-score-adj=0",
)


def start(logs: Path) -> Api:
    """Starts the control plane and points kubectl and helm at it. Its processes end with the PID namespace."""
    api = _create_credentials()
    _spawn(ETCD, logs)
    _spawn(API_SERVER, logs)
    wait_until("kube-apiserver is ready", lambda: attempt("kubectl", "get", "--raw=/readyz").returncode == 0, every=1)
    for number, (name, zone) in enumerate(ZONES.items()):
        api.send("POST", "/api/v1/nodes", _node(name, zone, f"10.10.0.{10 + number}"))
        for index in range(VOLUMES_PER_NODE):
            api.send("POST", "/api/v1/persistentvolumes", _volume(f"{name}-{index}", name))
    storage_class = {
        "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer",
    }
    api.send("POST", "/apis/storage.k8s.io/v1/storageclasses", storage_class)
    for command in API_CLIENTS:
        _spawn(f"{command} --kubeconfig={KUBECONFIG}", logs)

    def are_volumes_available() -> bool:
        return all(one["status"]["phase"] == "Available" for one in api.get("/api/v1/persistentvolumes")["items"])

    # Until then, the scheduler could use only some of the nodes.
    wait_until("all volumes are available", are_volumes_available, every=1)
    return api


def install_crds() -> None:
    """Installs stand-ins for the Prometheus Operator's CRDs."""
    run("kubectl", "apply", "-f", Path(__file__).with_name("prometheus-crds.yaml"))
    run("kubectl", "wait", "--for=condition=Established", "crd", "--all")


def create_namespace(api: Api, name: str, level: str) -> None:
    """Creates a namespace that enforces a Pod Security level."""
    labels = {f"pod-security.kubernetes.io/{mode}": level for mode in ("enforce", "warn")}
    api.send("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
    account = f"/api/v1/namespaces/{name}/serviceaccounts/default"
    wait_until(f"{account} exists", lambda: api.send("GET", account))


def _spawn(command: str, logs: Path) -> None:
    words = command.split()
    with (logs / f"{words[0]}.log").open("w") as log:
        subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def _create_credentials() -> Api:
    request = "openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN=check -addext subjectAltName=IP:127.0.0.1"
    run(*request.split(), "-keyout", KEY, "-out", CERTIFICATE)
    token = secrets.token_hex(16)
    TOKENS.write_text(f"{token},admin,admin,system:masters\n")
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "check", "cluster": {"server": SERVER, "certificate-authority": str(CERTIFICATE)}}],
        "users": [{"name": "check", "user": {"token": token}}],
        "contexts": [{"name": "check", "context": {"cluster": "check", "user": "check"}}],
        "current-context": "check",
    }
    KUBECONFIG.touch(mode=0o600)
    KUBECONFIG.write_text(json.dumps(config))
    os.environ["KUBECONFIG"] = str(KUBECONFIG)
    return Api(CERTIFICATE, token)


def _node(name: str, zone: str, address: str) -> Json:
    resources = {"cpu": "4", "memory": "8Gi", "pods": "110"}
    return {
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, ZONE_LABEL: zone}},
        "status": {
            "addresses": [{"type": "InternalIP", "address": address}],
            "capacity": resources,
            "allocatable": resources,
            "conditions": [{"type": "Ready", "status": "True"}],
        },
    }


def _volume(name: str, node: str) -> Json:
    on_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]}
    return {
        "metadata": {"name": name},
        "spec": {
            "storageClassName": "local",
            "capacity": {"storage": "10Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(SCRATCH / "volumes" / name)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}},
        },
    }
