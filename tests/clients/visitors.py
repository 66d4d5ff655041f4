"""Users who log in to a test site once, and then keep requesting it with their cookies.

A site stores the `login` parameter in the session, counts the visit there, and answers "USER VISITS".
"""

import contextlib
import http.client
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import NamedTuple

from harness.launcher import Failed, wait_for

#: Enough that every node is likely to coordinate some sessions.
USERS = 60
#: Far above any failover.
REQUEST_SECONDS_MAX = 30


class Response(NamedTuple):
    is_ok: bool
    text: str
    #: What a browser would send from now on.
    cookie: str


@dataclass
class User:
    name: str
    cookie: str = ""
    #: The count in the last successful response.
    visits: int = 0


class Visitors:
    """Within its context, one thread per port sends requests for its share of the users."""

    def __init__(self, ports: list[int]) -> None:
        self._ports = ports
        self._users = [User(f"user{number}") for number in range(USERS)]
        self._failures: list[str] = []
        self._failures_checked = 0
        self._stop = threading.Event()
        self._threads = ThreadPoolExecutor(len(ports))

    def __enter__(self) -> "Visitors":
        self._runs = [
            self._threads.submit(self._browse, port, self._users[index :: len(self._ports)])
            for index, port in enumerate(self._ports)
        ]
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._threads.shutdown()

    def check(self, when: str, failures_max: int) -> None:
        """Waits until every user has been served again, and limits the failed requests since the last check."""
        earlier = [(user, user.visits) for user in self._users]

        def are_all_served() -> bool:
            for run in self._runs:
                if run.done():
                    raise Failed(f"{when}, {run.exception()}")
            if failures_max < len(failures := self._failures[self._failures_checked :]):
                raise Failed("\n".join([f"{when}, {len(failures)} requests failed", *dict.fromkeys(failures)]))
            return all(visits < user.visits for user, visits in earlier)

        wait_for(f"all users to be served {when}", are_all_served)
        self._failures_checked = len(self._failures)

    def summary(self) -> str:
        visits = sum(user.visits for user in self._users)
        return f"{USERS} of {USERS} users logged in after {visits} visits and {len(self._failures)} failed requests"

    def _browse(self, port: int, users: list[User]) -> None:
        for user in itertools.cycle(users):
            if self._stop.is_set():
                return
            is_ok, text, user.cookie = fetch(port, "/" if user.visits else f"/?login={user.name}", user.cookie)
            if not is_ok:
                self._failures.append(text)
                continue
            name, _, visits = text.partition(" ")
            if name != user.name:
                raise Failed(f"{user.name} is logged out: the site answered {text!r}")
            if int(visits) <= user.visits:
                raise Failed(f"{user.name} lost a write: visit {visits} follows visit {user.visits}")
            user.visits = int(visits)


def fetch(port: int, path: str, cookie: str = "") -> Response:
    """One GET on loopback. A connection error is a failed response."""
    try:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=REQUEST_SECONDS_MAX)) as site:
            site.request("GET", path, headers={"Cookie": cookie})
            response = site.getresponse()
            cookie = response.getheader("Set-Cookie", cookie).partition(";")[0]
            return Response(response.status == http.client.OK, response.read().decode(), cookie)
    except (OSError, http.client.HTTPException) as error:
        return Response(False, repr(error), cookie)
