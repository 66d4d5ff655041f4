"""Tests that the benchmark chart and the manual's tables show the records."""

import re
import unittest

import ratios


class Ratios(unittest.TestCase):
    def test_the_chart_is_current(self):
        is_current = ratios.CHART.read_text(encoding="utf-8") == ratios.draw(ratios.recorded())
        self.assertTrue(is_current, "docs/ratios.svg is stale; run 'make bench-chart'")

    def test_the_tables_have_the_recorded_ratios(self):
        pages = ("docs/benchmarks.md", "testclient/records/benchmark-rows.md")
        page = "".join((ratios.ROOT / name).read_text(encoding="utf-8") for name in pages)
        shown = dict(re.findall(r"^\| `([\w-]+)` \|.*\| ([\d.]+) \| [^|]+ \|$", page, re.MULTILINE))
        # The manual gives the rows with a space in their name as rates, or in a sentence.
        expected = {name: f"{ratio.median:.2f}" for name, ratio in ratios.recorded().items() if " " not in name}
        self.assertEqual({name: shown.get(name) for name in expected}, expected)

    def test_no_ratio_can_be_left_out(self):
        with self.assertRaisesRegex(ValueError, "new-row"):
            ratios.draw({**ratios.recorded(), "new-row": ratios.Ratio(0.5, (0.4, 0.6))})

    def test_no_ratio_can_leave_the_axis(self):
        with self.assertRaisesRegex(ValueError, "off the axis"):
            ratios.draw({**ratios.recorded(), "n1-d64": ratios.Ratio(0.01, (0.01, 0.01))})
