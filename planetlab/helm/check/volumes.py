"""Prepares a pod's volumes with the layout, owners and modes that the kubelet gives them."""

import base64
import os
from pathlib import Path

from .api import Api, Json
from .commands import SCRATCH, CheckError


def host_path(node: str, path: str) -> Path:
    """Returns where a path of an emulated host is stored."""
    return SCRATCH / "hosts" / node / path.lstrip("/")


def prepare(api: Api, pod: Json, volume: Json, directory: Path) -> Path:
    """Returns the directory to mount. Volumes that end with the pod are created at `directory`."""
    namespace = f"/api/v1/namespaces/{pod['metadata']['namespace']}"
    group = pod["spec"]["securityContext"].get("fsGroup", 0)
    match volume:
        case {"configMap": {"name": name, "defaultMode": mode}}:
            entries = api.get(f"{namespace}/configmaps/{name}")["data"]
            _project(directory, {key: text.encode() for key, text in entries.items()}, mode, group)
        case {"secret": {"secretName": name, "defaultMode": mode}}:
            entries = api.get(f"{namespace}/secrets/{name}")["data"]
            _project(directory, {key: base64.b64decode(text) for key, text in entries.items()}, mode, group)
        case {"persistentVolumeClaim": {"claimName": name}}:
            bound = api.get(f"{namespace}/persistentvolumeclaims/{name}")["spec"]["volumeName"]
            directory = Path(api.get(f"/api/v1/persistentvolumes/{bound}")["spec"]["local"]["path"])
            (directory / "lost+found").mkdir(parents=True, exist_ok=True)
            _own(directory, group, 0o2775)
        case {"hostPath": {"path": path, "type": "Directory"}}:
            # fsGroup does not apply to host paths.
            directory = host_path(pod["spec"]["nodeName"], path)
        case {"emptyDir": _}:
            directory.mkdir(parents=True)
            _own(directory, group, 0o2777)
        case _:
            raise CheckError(f"this volume is not emulated: {volume}")
    return directory


def _project(directory: Path, files: dict[str, bytes], mode: int, group: int) -> None:
    """Writes root-owned files behind two levels of symlinks: NAME -> ..data/NAME, and ..data -> ..VERSION."""
    version = directory / "..version"
    version.mkdir(parents=True)
    (directory / "..data").symlink_to(version.name)
    for name, content in files.items():
        (version / name).write_bytes(content)
        _own(version / name, group, (mode | 0o440) if group else mode)
        (directory / name).symlink_to(f"..data/{name}")


def _own(path: Path, group: int, mode: int) -> None:
    os.chown(path, 0, group)
    path.chmod(mode)
