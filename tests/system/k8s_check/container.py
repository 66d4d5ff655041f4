"""Runs a pod's container as a process: chrooted into a read-only copy of the image, with its mounts and its user.

There are no cgroups, seccomp profiles or PID namespaces.
"""

import os
import re
import shutil
import subprocess
import threading
from pathlib import Path

from . import environment, volumes
from .api import Api, Json
from .commands import SCRATCH, attempt, run
from .network import Namespace

IMAGE = SCRATCH / "image"
PROGRAMS = ("violet", "violet-client", "violet-testclient")
#: Stands in for the backup Job's shellImage.
SHELL_IMAGE = SCRATCH / "shell-image"


def build_shell_image(busybox: Path) -> None:
    """Lays out an image with only /bin/busybox, which must be static."""
    (SHELL_IMAGE / "bin").mkdir(parents=True)
    shutil.copy(busybox, SHELL_IMAGE / "bin")


def build_image(image: Path, binaries: Path, programs: tuple[str, ...]) -> None:
    """Lays out an image's programs, plus their shared libraries unless they are static."""
    for directory in ("usr/bin", "etc", "dev", "proc"):
        (image / directory).mkdir(parents=True)
    for program in programs:
        shutil.copy(binaries / program, image / "usr/bin")
        for library in re.findall(r"(/\S+) \(0x", attempt("ldd", binaries / program).stdout):
            copy = image / library.lstrip("/")
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(library, copy)
    # Without this, glibc returns only the first address of a name in the hosts file.
    (image / "etc/host.conf").write_text("multi on\n")
    (image / "etc/nsswitch.conf").write_text("hosts: files\n")
    (image / "dev/stdout").symlink_to("/proc/self/fd/1")


class Container:
    """The filesystem, environment and user of one of a pod's containers."""

    def __init__(self, api: Api, pod: Json, spec: Json, network: Namespace) -> None:
        self.spec = spec
        self._directory = SCRATCH / "pods" / pod["metadata"]["uid"] / spec["name"]
        self._files = self._directory / "files"
        self._root = self._directory / "root"
        self._variables = environment.resolve(api, pod, spec, network.address)
        self.hosts_file = self._files / "etc/hosts"
        self._mount_all(api, pod)
        security = pod["spec"]["securityContext"] | self.spec["securityContext"]
        self._user: int = security["runAsUser"]
        # The launchers need full paths, because PATH is the container's.
        nsenter, setpriv, chroot = (shutil.which(name) or name for name in ("nsenter", "setpriv", "chroot"))
        user = [f"--userspec=+{self._user}:+{security['runAsGroup']}", f"--groups=+{security['fsGroup']}"]
        self._enter = [nsenter, *network.enter[1:], setpriv, "--no-new-privs", chroot, *user, str(self._root)]

    def start(self, log: Path) -> subprocess.Popen[bytes]:
        """Starts the container's command. Both output streams go to the log through a pipe, as under a runtime."""
        command = [environment.expand(word, self._variables) for word in self.spec["command"] + self.spec["args"]]
        reader, writer = os.pipe()
        # runc does this too, so that the container can open /dev/stdout.
        os.fchown(writer, self._user, -1)
        process = subprocess.Popen(
            self._enter + command, env=self._environment(), stdin=subprocess.DEVNULL, stdout=writer, stderr=writer
        )
        os.close(writer)
        threading.Thread(target=_copy, args=(reader, log), name=log.name, daemon=True).start()
        return process

    def exec(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Runs a further command in the container, as `kubectl exec` does."""
        variables = [f"{name}={value}" for name, value in self._environment().items()]
        return attempt("env", "-i", *variables, *self._enter, *command)

    def delete(self) -> None:
        """Unmounts and removes the container's files."""
        run("umount", "--lazy", self._root)
        shutil.rmtree(self._directory)

    def _environment(self) -> dict[str, str]:
        return environment.IMAGE_ENVIRONMENT | self._variables

    def _mount_all(self, api: Api, pod: Json) -> None:
        image = SHELL_IMAGE if "/busybox:" in self.spec["image"] else IMAGE
        shutil.copytree(image, self._files, symlinks=True, copy_function=os.link)
        self._root.mkdir()
        self._mount(self._files, "/", self.spec["securityContext"].get("readOnlyRootFilesystem", False))
        self._mount(Path("/proc"), "/proc", is_read_only=False)
        for device in ("/dev/null", "/dev/random", "/dev/urandom"):
            self._mount(Path(device), device, is_read_only=False)
        sources = {volume["name"]: volumes.prepare(api, pod, volume) for volume in pod["spec"].get("volumes", [])}
        for mount in self.spec.get("volumeMounts", []):
            source = sources[mount["name"]] / environment.expand(mount.get("subPathExpr", ""), self._variables)
            self._mount(source, mount["mountPath"], mount.get("readOnly", False))

    def _mount(self, source: Path, path: str, is_read_only: bool) -> None:
        mount_point = self._files / path.lstrip("/")
        mount_point.parent.mkdir(parents=True, exist_ok=True)
        if source.is_dir():
            mount_point.mkdir(exist_ok=True)
        else:
            mount_point.touch()
        run("mount", "-o", "bind,ro" if is_read_only else "bind", source, self._root / path.lstrip("/"))


def _copy(reader: int, log: Path) -> None:
    with os.fdopen(reader, "rb") as lines, log.open("ab", buffering=0) as file:
        file.writelines(lines)
