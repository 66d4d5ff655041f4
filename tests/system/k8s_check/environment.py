"""Resolves a container's environment and command line as the kubelet does."""

import re

from .api import Api, Json
from .commands import CheckError

#: The ENV line of src/packaging/Dockerfile.
IMAGE_ENVIRONMENT = {"PATH": "/usr/bin", "VIOLET_DATA": "/var/lib/violet"}


def resolve(api: Api, pod: Json, container: Json, address: str) -> dict[str, str]:
    """Returns the variables of one of the pod's containers."""
    metadata, spec = pod["metadata"], pod["spec"]
    if spec["enableServiceLinks"]:
        raise CheckError("service links are not emulated")
    fields = {"metadata.name": metadata["name"], "spec.nodeName": spec["nodeName"], "status.podIP": address}
    variables: dict[str, str] = {}
    for entry in container.get("env", []):
        match entry.get("valueFrom"):
            case None:
                value = expand(entry.get("value", ""), variables)
            case {"fieldRef": {"fieldPath": path}}:
                label = re.fullmatch(r"metadata\.labels\['(.*)'\]", path)
                value = metadata["labels"].get(label[1], "") if label else fields[path]
            case {"configMapKeyRef": {"name": name, "key": key}}:
                value = api.get(f"/api/v1/namespaces/{metadata['namespace']}/configmaps/{name}")["data"][key]
            case source:
                raise CheckError(f"this source of a variable is not emulated: {source}")
        variables[entry["name"]] = value
    return variables


def expand(text: str, variables: dict[str, str]) -> str:
    """Replaces $(NAME) with its value and $$ with $. An unknown name stays as written."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: variables.get(found[1], found[0]) if found[1] else "$", text)
