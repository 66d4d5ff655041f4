"""Stands in for the kubelets: runs each scheduled pod, probes it and reports its status to the API server.

A container that exits or fails its liveness probe is recorded as a crash and not restarted: no scenario expects one.
"""

import datetime
import subprocess
import threading
import time
from pathlib import Path

from . import volumes
from .api import Api, Json
from .commands import CheckError
from .container import Container
from .dns import Dns
from .network import Namespace, PodAddresses
from .probes import Probe

TICK_SECONDS = 0.05


class PodRunner:
    """Follows the pods of all nodes, with one thread per pod."""

    def __init__(self, api: Api, logs: Path) -> None:
        self.api = api
        self.logs = logs
        self.dns = Dns(api)
        self.addresses = PodAddresses()
        self.hosts = {
            node["metadata"]["name"]: Namespace(node["status"]["addresses"][0]["address"])
            for node in api.get("/api/v1/nodes")["items"]
        }
        #: Cleared to keep new pods from starting.
        self.may_start = threading.Event()
        self.may_start.set()
        #: Every pod so far by UID, in the order of scheduling.
        self._pods: dict[str, Pod] = {}
        api.watch("/api/v1/pods", self._on_pod)

    def pods(self, namespace: str) -> list["Pod"]:
        """Returns the current and former pods of a namespace."""
        return [pod for pod in self._pods.copy().values() if pod.namespace == namespace]

    def _on_pod(self, manifest: Json, is_deleted: bool) -> None:
        if "nodeName" not in manifest["spec"]:
            return
        uid = manifest["metadata"]["uid"]
        if uid not in self._pods:
            self._pods[uid] = Pod(
                self, manifest, self.logs / f"{len(self._pods):02}-{manifest['metadata']['name']}.log"
            )
            threading.Thread(target=self._pods[uid].run, name=manifest["metadata"]["name"], daemon=True).start()
        if is_deleted or "deletionTimestamp" in manifest["metadata"]:
            self._pods[uid].deleted.set()


class Pod:
    """One pod, from scheduling to deletion. `address`, `container` and `started` are set once it runs."""

    address: str
    container: Container
    started: float

    def __init__(self, runner: PodRunner, manifest: Json, log: Path) -> None:
        self.manifest = manifest
        self.name: str = manifest["metadata"]["name"]
        self.namespace: str = manifest["metadata"]["namespace"]
        self.node: str = manifest["spec"]["nodeName"]
        self.log = log
        self.deleted = threading.Event()
        self.is_running = False
        self.is_ready = False
        self.crash: str | None = None
        self._runner = runner
        self._started_at = ""
        self._path = f"/api/v1/namespaces/{self.namespace}/pods/{self.name}"

    def run(self) -> None:
        """Carries out the pod's whole life cycle."""
        runner = self._runner
        runner.may_start.wait()
        is_on_host = self.manifest["spec"].get("hostNetwork", False)
        network = runner.hosts[self.node] if is_on_host else Namespace(runner.addresses.allocate(self.name))
        self.address = network.address
        self._initialize(network)
        self.container = Container(runner.api, self.manifest, self.manifest["spec"]["containers"][0], network)
        runner.dns.add(self.container.hosts_file)
        process = self.container.start(self.log)
        self.started, self.is_running = time.monotonic(), True
        self._report("Running")
        self._supervise(process)
        self._stop(process)
        self.is_running = self.is_ready = False
        self._report("Succeeded" if process.returncode == 0 else "Failed")
        self.deleted.wait()
        runner.dns.remove(self.container.hosts_file)
        self.container.delete()
        volumes.delete(self.manifest)
        if not is_on_host:
            network.delete()
            runner.addresses.free(network.address)
        final = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.manifest["metadata"]["uid"]}}
        runner.api.send("DELETE", self._path, final)

    def _initialize(self, network: Namespace) -> None:
        """Runs the init containers, which no scenario expects to fail."""
        for spec in self.manifest["spec"].get("initContainers", []):
            container = Container(self._runner.api, self.manifest, spec, network)
            if container.start(self.log).wait() != 0:
                raise CheckError(f"the init container {spec['name']} of {self.name} failed; see {self.log}")
            container.delete()

    def _supervise(self, process: subprocess.Popen[bytes]) -> None:
        """Probes the container until the pod is deleted or the container ends."""
        startup, liveness, readiness = (
            Probe(self.container.spec, kind, self.address, self.started)
            for kind in ("startupProbe", "livenessProbe", "readinessProbe")
        )
        while not self.deleted.wait(TICK_SECONDS):
            if process.poll() is not None:
                if self.manifest["spec"]["restartPolicy"] == "Always":
                    self.crash = f"{self.name} exited with {process.returncode}; see {self.log}"
                return
            for probe in (liveness, readiness) if startup.passes else (startup,):
                probe.poll(time.monotonic())
            if startup.passes is False or liveness.passes is False:
                self.crash = f"{self.name} failed its startup or liveness probe; see {self.log}"
                return
            if self.is_ready != bool(readiness.passes):
                self.is_ready = not self.is_ready
                self._report("Running")

    def _stop(self, process: subprocess.Popen[bytes]) -> None:
        if process.poll() is not None:
            return
        pre_stop = self.container.spec.get("lifecycle", {}).get("preStop")
        delay = pre_stop["sleep"]["seconds"] if pre_stop else 0
        time.sleep(delay)
        process.terminate()
        try:
            process.wait(self.manifest["spec"]["terminationGracePeriodSeconds"] - delay)
        except subprocess.TimeoutExpired:
            process.kill()
        if process.wait() != 0:
            self.crash = f"{self.name} exited with {process.returncode} after SIGTERM; see {self.log}"

    def _report(self, phase: str) -> None:
        now = datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
        self._started_at = self._started_at or now
        state = {"running": {"startedAt": self._started_at} if self.is_running else None}
        container = {"name": self.container.spec["name"], "ready": self.is_ready, "state": state}
        status = {
            "phase": phase,
            "podIP": self.address,
            "podIPs": [{"ip": self.address}],
            "conditions": [{"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": now}],
            "containerStatuses": [container],
        }
        self._runner.api.send("PATCH", f"{self._path}/status", {"status": status})
