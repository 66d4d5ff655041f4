"""Runs the command line for `python -m violet`."""

import sys

from violet import _main

sys.exit(_main())
