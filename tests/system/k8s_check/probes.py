"""Runs a container's HTTP probes with the periods and thresholds of its spec."""

import http.client
import ssl
import urllib.request

from .api import Json

#: Like the kubelet, it neither verifies the server's certificate nor sends one.
UNVERIFIED = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
UNVERIFIED.check_hostname = False
UNVERIFIED.verify_mode = ssl.CERT_NONE


def http_get(url: str, timeout: float, token: str = "", tls: ssl.SSLContext = UNVERIFIED) -> str | None:
    """Returns the body of a successful response."""
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"} if token else {})
    try:
        with urllib.request.urlopen(request, timeout=timeout, context=tls) as response:
            return str(response.read().decode())
    except (OSError, http.client.HTTPException):
        return None


class Probe:
    """One probe. A probe that the container lacks always passes."""

    def __init__(self, container: Json, kind: str, address: str, started: float) -> None:
        self._spec: Json = container.get(kind, {})
        #: None until the probe has succeeded or reached its failure threshold.
        self.passes: bool | None = None if self._spec else True
        self._failures = 0
        self._due = started + self._spec.get("initialDelaySeconds", 0)
        if self._spec:
            ports = {port["name"]: port["containerPort"] for port in container["ports"]}
            target = self._spec["httpGet"]
            port = ports.get(target["port"], target["port"])
            self._url = f"{target['scheme'].lower()}://{address}:{port}{target['path']}"

    def poll(self, now: float) -> None:
        """Probes if the period has passed."""
        if not self._spec or now < self._due:
            return
        self._due = now + self._spec["periodSeconds"]
        if http_get(self._url, self._spec["timeoutSeconds"]) is not None:
            self.passes, self._failures = True, 0
            return
        self._failures += 1
        if self._spec["failureThreshold"] <= self._failures:
            self.passes = False
