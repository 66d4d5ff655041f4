"""Prepares a pod's volumes with the layout, owners and modes that the kubelet gives them."""

import base64
import os
import shutil
from pathlib import Path

from .api import Api, Json
from .commands import SCRATCH, CheckError


def host_path(node: str, path: str) -> Path:
    """Returns where a path of an emulated host is stored."""
    return SCRATCH / "hosts" / node / path.lstrip("/")


def claim_path(api: Api, namespace: str, claim: str) -> Path:
    """Returns where a bound claim is stored."""
    bound = api.get(f"/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}")["spec"]["volumeName"]
    return Path(api.get(f"/api/v1/persistentvolumes/{bound}")["spec"]["local"]["path"])


def delete(pod: Json) -> None:
    """Removes the volumes that end with the pod."""
    shutil.rmtree(_pod_path(pod), ignore_errors=True)


def prepare(api: Api, pod: Json, volume: Json) -> Path:
    """Returns the directory to mount, which the pod's containers share."""
    directory: Path = _pod_path(pod) / volume["name"]
    if directory.exists():
        return directory
    namespace = f"/api/v1/namespaces/{pod['metadata']['namespace']}"
    group = pod["spec"]["securityContext"].get("fsGroup", 0)
    match volume:
        case {"configMap": {"name": name, "defaultMode": mode}}:
            entries = api.get(f"{namespace}/configmaps/{name}")["data"]
            _project(directory, {key: text.encode() for key, text in entries.items()}, mode, group)
        case {"secret": {"secretName": name, "defaultMode": mode}}:
            entries = api.get(f"{namespace}/secrets/{name}")["data"]
            if items := volume["secret"].get("items"):
                entries = {item["path"]: entries[item["key"]] for item in items}
            _project(directory, {key: base64.b64decode(text) for key, text in entries.items()}, mode, group)
        case {"persistentVolumeClaim": {"claimName": name}}:
            directory = claim_path(api, pod["metadata"]["namespace"], name)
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


def _pod_path(pod: Json) -> Path:
    return SCRATCH / "pod-volumes" / str(pod["metadata"]["uid"])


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
