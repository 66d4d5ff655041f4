"""The package in python/src. The other tests run on violet.py, whose single namespace hides a missing import."""

import ast
import asyncio
import builtins
import collections
import dis
import importlib
import importlib.util
import subprocess
import sys
import types
import unittest

from test_violet import CLIENT, KEY_FILE, SERVERS

import violet

SOURCES = CLIENT / "python/src/violet"


def import_package():
    """Imports it under another name than the single file."""
    spec = importlib.util.spec_from_file_location("violet_sources", SOURCES / "__init__.py")
    package = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(package)
    return package


def globals_read(code):
    yield from (one.argval for one in dis.get_instructions(code) if one.opname == "LOAD_GLOBAL")
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from globals_read(constant)


def names_defined(source):
    for statement in ast.parse(source).body:
        if isinstance(statement, (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)):
            yield statement.name
        elif isinstance(statement, (ast.Assign, ast.AnnAssign)):
            for target in statement.targets if isinstance(statement, ast.Assign) else [statement.target]:
                yield from (node.id for node in ast.walk(target) if isinstance(node, ast.Name))


class Sources(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.package = import_package()

    def test_no_module_reads_an_undefined_name(self):
        modules = {path: importlib.import_module(f"violet_sources.{path.stem}") for path in SOURCES.glob("*.py")}
        for path, module in {**modules, CLIENT / "python/violet.py": violet}.items():
            read = set(globals_read(compile(path.read_bytes(), path, "exec")))
            self.assertEqual(read - set(vars(module)) - set(vars(builtins)), set(), path)

    def test_no_two_modules_define_one_name(self):
        counts = collections.Counter(name for path in SOURCES.glob("*.py") for name in names_defined(path.read_bytes()))
        self.assertEqual([name for name, count in counts.items() if count > 1], [])

    def test_it_has_the_exports_of_the_single_file(self):
        self.assertEqual(set(violet.__all__) - set(vars(self.package)), set())

    def test_the_single_file_documents_the_async_methods(self):
        for name in [name for name in vars(violet.Client) if not name.startswith("_")]:
            self.assertEqual(getattr(violet.AsyncClient, name).__doc__, getattr(violet.Client, name).__doc__, name)

    def test_it_runs_as_a_program(self):
        usage = subprocess.check_output([sys.executable, "-B", "-m", "violet", "--help"], cwd=SOURCES.parent)
        self.assertIn(b"--servers", usage)

    @unittest.skipUnless(SERVERS, "needs a cluster")
    def test_both_clients_use_datagrams_and_streams(self):
        values = {"sources:short": b"short", "sources:long": bytes(100_000)}

        async def read():
            async with self.package.AsyncClient(SERVERS, client_key_file=KEY_FILE) as client:
                return [await client.get(key) for key in values]

        with self.package.Client(SERVERS, client_key_file=KEY_FILE) as client:
            client.set_many(values)
            self.assertEqual(asyncio.run(read()), list(values.values()))
            self.assertEqual(client.remove_many(list(values)), [True, True])
