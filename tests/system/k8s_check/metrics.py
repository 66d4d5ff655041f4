"""Scrapes /metrics of a release's pods, and keeps what a restart would otherwise erase."""

import threading

from .pods import Pod, PodRunner
from .probes import http_get

SCRAPE_SECONDS = 0.25
MEMBERS_DOWN = 'violet_members{state="down"}'


class Metrics:
    """Counter increases and gauge peaks over all pods, during a `with` block."""

    def __init__(self, runner: PodRunner, namespace: str, token: str) -> None:
        #: The most members that any node reported as down.
        self.down_max = 0
        self._runner, self._namespace, self._token = runner, namespace, token
        self._first: dict[Pod, dict[str, float]] = {}
        self._last: dict[Pod, dict[str, float]] = {}
        self._done = threading.Event()
        self._thread = threading.Thread(target=self._follow, name="metrics", daemon=True)

    def __enter__(self) -> "Metrics":
        self._scrape()
        self._first = self._last.copy()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._done.set()
        self._thread.join()
        self._scrape()

    def increase(self, *counters: str) -> int:
        """Returns the total increase of these counters. Those of a new pod start at 0."""
        last = sum(sample[name] for sample in self._last.values() for name in counters)
        return int(last - sum(sample[name] for sample in self._first.values() for name in counters))

    def current(self, gauge: str) -> list[int]:
        """Returns a gauge's last value on each running pod."""
        return [int(self._last[pod][gauge]) for pod in self._runner.pods(self._namespace) if pod.is_running]

    def _follow(self) -> None:
        while not self._done.wait(SCRAPE_SECONDS):
            self._scrape()

    def _scrape(self) -> None:
        for pod in self._runner.pods(self._namespace):
            text = pod.is_running and http_get(f"http://{pod.address}:9410/metrics", 2, self._token)
            if text:
                samples = (line.rsplit(" ", 1) for line in text.splitlines() if line.startswith("violet_"))
                self._last[pod] = {name: float(value) for name, value in samples}
                self.down_max = max(self.down_max, int(self._last[pod].get(MEMBERS_DOWN, 0)))
