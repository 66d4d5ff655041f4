# SPDX-License-Identifier: MIT OR Apache-2.0
"""Runs the command line."""

import sys

from ._cli import _main

if __name__ == "__main__":
    sys.exit(_main())
