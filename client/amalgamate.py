"""Generates the single-file clients, java/Violet.java and python/violet.py, from their source trees."""

import argparse
import ast
import re
import sys
import textwrap
from pathlib import Path

CLIENT = Path(__file__).resolve().parent
JAVA_SOURCES = "java/src/main/java/violet/client"
PYTHON_SOURCES = "python/src/violet"

#: The tests use these internal types. All others become private.
JAVA_TESTED_TYPES = re.compile(
    "Blake3|CipherSession|Distances|Encryption|Gcm|Lengths|Names|Pieces|Placement|Protocol|Reply|Resolver|RoundTrip"
    "|Router|Secret|Server|Session|Sockets|StreamCipher|Timeouts|Transports|Wire|Workload|Xxh3"
)

#: The single file evaluates annotations, so a module follows those whose classes its signatures name without quotes.
PYTHON_MODULES = (
    "__init__",
    "_constants",
    "_results",
    "_runtime",
    "_hashes",
    "_servers",
    "_crypto",
    "_wire",
    "_probes",
    "_ops",
    "_sessions",
    "_slots",
    "_outage",
    "_base",
    "_lock",
    "_client",
    "_aio",
    "_link",
    "_channel",
    "_datagrams",
    "_tcp",
    "_streams",
    "_calls",
    "_blocking",
    "_routing",
    "_cli",
    "__main__",
)


def header(comment: str, sources: str) -> str:
    return (
        f"{comment} SPDX-License-Identifier: MIT OR Apache-2.0\n"
        f"{comment} Generated from client/{sources} in Violet's repository. DO NOT EDIT it there:\n"
        f"{comment} change those sources and run `make single-files`.\n"
    )


def read_sources(folder: str, pattern: str) -> dict[str, str]:
    return {path.stem: path.read_text(encoding="utf-8") for path in sorted((CLIENT / folder).glob(pattern))}


def join_java() -> str:
    """Nests every other type in `Violet`, so that none collides with a class of the package that it is copied to."""
    imports: set[str] = set()
    types = {}
    for name, source in read_sources(JAVA_SOURCES, "*.java").items():
        directives = list(re.finditer(r"^(package|import) .*;\n", source, re.MULTILINE))
        imports.update(directive[0] for directive in directives if " violet.client" not in directive[0])
        types[name] = source[directives[-1].end() :].lstrip("\n")
    outer = types.pop("Violet").removesuffix("}\n")
    nested = [nest_java(name, source) for name, source in types.items()]
    return "\n".join([header("//", JAVA_SOURCES), "".join(sorted(imports)), outer, *nested]) + "}\n"


def nest_java(name: str, source: str) -> str:
    modifiers = "static " if JAVA_TESTED_TYPES.fullmatch(name) else "private static "
    source, count = re.subn(r"^(?=(final |abstract )?(class|enum|interface) )", modifiers, source, flags=re.MULTILINE)
    if count != 1:
        sys.exit(f"{name}.java must declare one package-private type; public types are nested in Violet")
    return textwrap.indent(source, "    ")


def join_python() -> str:
    """Concatenates the modules into one namespace, under their merged imports of the standard library."""
    sources = read_sources(PYTHON_SOURCES, "*.py")
    if different := sources.keys() ^ set(PYTHON_MODULES):
        sys.exit(f"PYTHON_MODULES in client/amalgamate.py and client/{PYTHON_SOURCES} differ in {sorted(different)}")
    sources["_client"] = copy_docstrings(sources["_client"])
    preambles, bodies = zip(*(split_python(sources[name]) for name in PYTHON_MODULES), strict=True)
    docstring = ast.get_source_segment(sources["__init__"], preambles[0][0])
    imports = merge_imports([statement for preamble in preambles for statement in preamble])
    return f"{header('#', PYTHON_SOURCES)}{docstring}\n\n{imports}\n" + "\n\n".join(bodies)


def copy_docstrings(source: str) -> str:
    """Gives the methods of `AsyncClient` the docstrings of `Client`, so that editors show them."""
    classes = {node.name: node.body for node in ast.parse(source).body if isinstance(node, ast.ClassDef)}
    lines = source.split("\n")
    docstrings = {
        method.name: lines[method.body[0].lineno - 1 : method.body[0].end_lineno]
        for method in classes["Client"]
        if isinstance(method, ast.FunctionDef) and ast.get_docstring(method)
    }
    for method in reversed(classes["AsyncClient"]):
        if isinstance(method, ast.FunctionDef | ast.AsyncFunctionDef) and not ast.get_docstring(method):
            start = method.body[0].lineno - 1
            lines[start:start] = docstrings.get(method.name, [])
    return "\n".join(lines)


def split_python(source: str) -> tuple[list[ast.stmt], str]:
    """A module's docstring and imports, and the text after them."""
    preamble: list[ast.stmt] = []
    for statement in ast.parse(source).body:
        match statement:
            case ast.Expr(ast.Constant()) | ast.Import() | ast.ImportFrom() | ast.If(ast.Name("TYPE_CHECKING")):
                preamble.append(statement)
            case _:
                break
    start = preamble[-1].end_lineno if preamble else 0
    return preamble, "\n".join(source.split("\n")[start:]).lstrip("\n")


def merge_imports(statements: list[ast.stmt]) -> str:
    """Omits the imports that only the division into modules needs."""
    modules: set[str] = set()
    members: dict[str, set[str]] = {}
    for statement in statements:
        match statement:
            case ast.Import(names):
                modules.update(map(ast.unparse, names))
            case ast.ImportFrom(str(module), names, level=0) if module != "__future__":
                members.setdefault(module, set()).update(map(ast.unparse, names))
    lines = [f"import {module}" for module in sorted(modules)]
    for module, imported in sorted(members.items()):
        lines += [f"from {module} import (", *(f"    {name}," for name in sorted(imported - {"TYPE_CHECKING"})), ")"]
    return "\n".join(lines) + "\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if a file is stale")
    arguments = parser.parse_args()
    for name, text in {"java/Violet.java": join_java(), "python/violet.py": join_python()}.items():
        path = CLIENT / name
        if path.exists() and path.read_text(encoding="utf-8") == text:
            continue
        if arguments.check:
            sys.exit(f"client/{name} is stale: edit only client/{path.parent.name}/src, then run `make single-files`")
        path.write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
