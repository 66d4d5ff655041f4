"""Tests the README's flame graph."""

import unittest

import flame_overview


class FlameOverview(unittest.TestCase):
    def test_the_picture_is_current(self):
        drawn = flame_overview.draw(flame_overview.STACKS.read_text(encoding="utf-8"))
        is_current = flame_overview.PICTURE.read_text(encoding="utf-8") == drawn
        self.assertTrue(is_current, "flamegraphs/overview.svg is stale; run 'make flamegraph-index'")

    def test_workers_merge_and_narrow_frames_keep_their_time_in_the_caller(self):
        root = flame_overview.read("v-worker-1;a::run;sendmmsg;udp_[k] 60\nv-worker-2;sendmmsg 39\nv-worker-2;rare 1\n")
        boxes = list(flame_overview.place(root, 0, 0, 2))
        self.assertEqual(boxes, [("v-worker-N", 0, 200, 0), ("sendmmsg", 0, 198, 1)])
