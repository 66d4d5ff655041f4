"""Stands in for cluster DNS: writes the addresses of headless Services into each container's hosts file."""

import threading
import time
from pathlib import Path

from .api import Api, Json


class Dns:
    """Follows the EndpointSlices. Unlike CoreDNS, it has no cache."""

    def __init__(self, api: Api) -> None:
        #: When an address was last added or removed, on the monotonic clock.
        self.changed = 0.0
        self._lock = threading.Lock()
        self._lines_by_slice: dict[str, str] = {}
        self._files: set[Path] = set()
        api.watch("/apis/discovery.k8s.io/v1/endpointslices", self._on_slice)

    def add(self, hosts_file: Path) -> None:
        """Writes a hosts file and keeps it current."""
        with self._lock:
            self._files.add(hosts_file)
            self._write(hosts_file)

    def remove(self, hosts_file: Path) -> None:
        """Stops updating a hosts file."""
        with self._lock:
            self._files.remove(hosts_file)

    def _on_slice(self, endpoints: Json, is_deleted: bool) -> None:
        metadata = endpoints["metadata"]
        if "service.kubernetes.io/headless" not in metadata["labels"]:
            return
        name = f"{metadata['labels']['kubernetes.io/service-name']}.{metadata['namespace']}.svc.cluster.local"
        # publishNotReadyAddresses makes the controller mark all endpoints as ready.
        ready = [one for one in endpoints["endpoints"] or [] if one["conditions"]["ready"] and not is_deleted]
        lines = "".join(sorted(f"{one['addresses'][0]} {name}\n" for one in ready))
        with self._lock:
            if self._lines_by_slice.get(metadata["uid"]) == lines:
                return
            self._lines_by_slice[metadata["uid"]], self.changed = lines, time.monotonic()
            for hosts_file in self._files:
                self._write(hosts_file)

    def _write(self, hosts_file: Path) -> None:
        draft = hosts_file.with_suffix(".new")
        draft.write_text("127.0.0.1 localhost\n" + "".join(self._lines_by_slice.values()))
        draft.replace(hosts_file)
