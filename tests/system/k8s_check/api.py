"""A minimal client of the Kubernetes API, for the calls that are too frequent for kubectl."""

import json
import ssl
import threading
import urllib.error
import urllib.request
from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path
from typing import Any

from .commands import CheckError

Json = dict[str, Any]
SERVER = "https://127.0.0.1:6443"


class Api:
    """A connection to the check's API server, as its administrator."""

    def __init__(self, certificate: Path, token: str) -> None:
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=certificate))
        self._opener = urllib.request.build_opener(tls)
        self._authorization = {"Authorization": f"Bearer {token}"}

    def send(self, method: str, path: str, body: Json | None = None) -> Json | None:
        """Returns the response, or None if the object is gone or was replaced."""
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        data = None if body is None else json.dumps(body).encode()
        headers = {**self._authorization, "Content-Type": kind}
        request = urllib.request.Request(SERVER + path, data, headers, method=method)
        try:
            with self._opener.open(request, timeout=30) as response:
                return dict(json.load(response))
        except urllib.error.HTTPError as error:
            if error.code in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
                return None
            raise CheckError(f"{method} {path}: {error.code} {error.read().decode()}") from error

    def get(self, path: str) -> Json:
        """Returns an object that must exist."""
        found = self.send("GET", path)
        if found is None:
            raise CheckError(f"{path} does not exist")
        return found

    def watch(self, path: str, on_change: Callable[[Json, bool], None]) -> None:
        """Calls on_change(object, is_deleted) from a new thread, for each object and each change."""
        url = f"{SERVER}{path}?watch=true&resourceVersion=0&timeoutSeconds=86400"

        def follow() -> None:
            with self._opener.open(urllib.request.Request(url, headers=self._authorization)) as events:
                for event in map(json.loads, events):
                    if event["type"] == "ERROR":
                        raise CheckError(f"watch of {path}: {event['object']['message']}")
                    on_change(event["object"], event["type"] == "DELETED")
            raise CheckError(f"the API server ended the watch of {path}")

        threading.Thread(target=follow, name=f"watch {path}", daemon=True).start()
