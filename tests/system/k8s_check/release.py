"""An installation of the chart in its own namespace, and what an operator does to it."""

import base64
import dataclasses
import json
import subprocess
from collections.abc import Callable
from pathlib import Path

from . import control_plane
from .api import Api, Json
from .commands import CHART, SCRATCH, CheckError, attempt, output, run, wait_until
from .container import IMAGE
from .load import Load
from .metrics import Metrics
from .network import Namespace
from .pods import Pod, PodRunner
from .report import Report

#: No node matches, so a release gets its objects but runs no pod.
NO_PODS = "--set=nodeSelector.absent=label"
#: Admits the pods and the client, in place of the generated client key.
POD_NETWORK = "--set=security.allowClients={10.244.0.0/16}"
#: `helm template` generates no key.
OFFLINE = (POD_NETWORK, "--set=security.existingSecret=keys")
ANYONE = "--set=security.allowClients={any}"
GENERATED_KEY = "violet-client-key"


@dataclasses.dataclass
class Context:
    """What all scenarios share."""

    api: Api
    runner: PodRunner
    #: The clients' network namespace, which accepts replies only from the address that it contacted.
    client: Namespace
    report: Report


class Release:
    """The release `violet`."""

    def __init__(self, context: Context, namespace: str, level: str = "restricted") -> None:
        self.context = context
        self.namespace = namespace
        control_plane.create_namespace(context.api, namespace, level)

    def install(self, nodes: int, *options: str) -> None:
        """Installs the chart and waits until this many nodes are settled."""
        self.helm("install", "violet", str(CHART), *options)
        self.wait_settled(nodes)

    def upgrade(self, *options: str) -> None:
        """Changes values, and keeps the others."""
        self.helm("upgrade", "violet", str(CHART), "--reuse-values", *options)

    def refusal(self, verb: str, *options: str) -> str:
        """Returns the error of an installation or an upgrade, or an empty string if it was carried out."""
        reuse = ["--reuse-values"] * (verb == "upgrade")
        result = attempt("helm", "--namespace", self.namespace, verb, "violet", CHART, *reuse, *options)
        return result.stderr.strip().partition("\n")[0] if result.returncode else ""

    def uninstall(self, keeps: str = "") -> None:
        """Removes the release, and checks that nothing but `keeps` remains and that no container crashed."""
        self.helm("uninstall", "violet")
        kinds = "statefulsets,daemonsets,pods,services,configmaps,secrets,poddisruptionbudgets"
        wait_until(
            "the release's objects are gone", lambda: self.kubectl("get", kinds, "-o", "name").strip() == keeps, every=1
        )
        crashes = self._crashes()
        self.context.report.expect(not crashes, f"uninstalled; {len(crashes)} containers crashed {' '.join(crashes)}")

    def helm(self, *arguments: str) -> str:
        """Runs helm in the release's namespace."""
        return run("helm", "--namespace", self.namespace, *arguments)

    def kubectl(self, *arguments: str) -> str:
        """Runs kubectl in the release's namespace."""
        return run("kubectl", "--namespace", self.namespace, *arguments)

    def pods(self) -> list[Pod]:
        """Returns the running pods by name."""
        pods = self.context.runner.pods(self.namespace)
        return sorted((pod for pod in pods if pod.is_running), key=lambda pod: pod.name)

    def secret(self, name: str = "violet") -> dict[str, str]:
        """Returns the entries of a Secret."""
        entries = self.context.api.get(f"/api/v1/namespaces/{self.namespace}/secrets/{name}")["data"]
        return {key: base64.b64decode(text).decode() for key, text in entries.items()}

    def generated_key_file(self) -> Path | None:
        """Saves the client key that the chart generated, if there is one."""
        if not self.context.api.send("GET", f"/api/v1/namespaces/{self.namespace}/secrets/{GENERATED_KEY}"):
            return None
        path = SCRATCH / f"{self.namespace}-client.key"
        path.touch(mode=0o600)
        path.write_text(self.secret(GENERATED_KEY)["client.key"])
        return path

    def service(self) -> str:
        """Returns the client Service's address and port."""
        spec = self.context.api.get(f"/api/v1/namespaces/{self.namespace}/services/violet")["spec"]
        return f"{spec['clusterIP']}:{spec['ports'][0]['port']}"

    def client(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs violet-client outside the pods, with the Service as its only server, and with a generated key."""
        key_file = self.generated_key_file()
        return self.stranger(*([f"--client-key-file={key_file}"] if key_file else []), *arguments, stdin=stdin)

    def stranger(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Like `client`, but without the generated key."""
        program = IMAGE / "usr/bin/violet-client"
        return attempt(*self.context.client.enter, program, "--servers", self.service(), *arguments, stdin=stdin)

    def start_load(self) -> Load:
        """Starts the verifying load through the Service."""
        return Load(self.context.client, self.service(), self.generated_key_file(), self.context.runner.logs)

    def metrics(self) -> Metrics:
        """Returns a scraper for a `with` block."""
        return Metrics(self.context.runner, self.namespace, self.secret()["admin.token"])

    def status(self) -> Json:
        """Returns `violet-client top`, as run in the first pod."""
        return dict(json.loads(output(self.pods()[0].container.exec("violet-client", "--json", "top", "--once"))))

    def wait(self, what: str, condition: Callable[[], object], every: float = 0.1) -> None:
        """Waits for a condition, but not past a container's crash."""
        wait_until(what, lambda: self._crashes() or condition(), every=every)
        if crashes := self._crashes():
            raise CheckError(crashes[0])

    def wait_replaced(self, old: list[Pod], nodes: int) -> None:
        """Waits until this many pods are ready, and none of the old ones runs."""
        self.wait(
            f"{nodes} pods are ready",
            lambda: [pod.is_ready and pod not in old for pod in self.pods()] == [True] * nodes,
        )

    def wait_settled(self, nodes: int) -> None:
        """Waits until exactly this many pods are ready and the cluster is settled."""

        def is_settled() -> bool:
            status = self.status()
            return bool(status["settled"] and status["members_alive"] == nodes)

        self.wait_replaced([], nodes)
        self.wait(f"{nodes} members are settled", is_settled, every=0.5)

    def _crashes(self) -> list[str]:
        return [pod.crash for pod in self.context.runner.pods(self.namespace) if pod.crash]
