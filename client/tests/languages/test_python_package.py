"""The layout of the Python package. Building it needs a package index, so this checks only its description."""

import re
import unittest

from test_violet import CLIENT


class Package(unittest.TestCase):
    def test_every_module_is_installed_as_a_typed_package(self) -> None:
        project = (CLIENT / "python/pyproject.toml").read_text()
        sources = {target: source for source, target in re.findall(r'^"(.+)" = "(.+)"$', project, re.MULTILINE)}
        for module in (CLIENT / "python").glob("*.py"):
            self.assertEqual(sources[f"{module.stem}/__init__.py"], module.name)
            self.assertTrue((module.parent / sources[f"{module.stem}/py.typed"]).is_file())

    def test_the_licence_is_that_of_the_project(self) -> None:
        self.assertEqual((CLIENT / "python/LICENSE").read_text(), (CLIENT / "LICENSE").read_text())
