"""Prints each figure with its verdict, and counts the misses."""


class Report:
    """The results of a run."""

    def __init__(self) -> None:
        self.passed = 0
        self.missed = 0

    def expect(self, holds: bool, figure: str) -> None:
        """Records a requirement. The run continues after a miss."""
        self.passed += holds
        self.missed += not holds
        print(f"  {'ok  ' if holds else 'MISS'}  {figure.strip()}", flush=True)
