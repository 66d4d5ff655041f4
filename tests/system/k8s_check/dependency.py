"""The chart as a dependency of another one."""

import json
import shutil
from pathlib import Path

from .commands import CHART, SCRATCH, attempt, run
from .manifests import objects
from .release import Context, Release

GLOBAL = "--set=global.environment=test"
ALIASES = ("cache", "store")


def check(context: Context) -> None:
    """A condition, global values, and two aliases in one release."""
    release, expect = Release(context, "dependency"), context.report.expect
    parent = _parent("plain", "violet")
    release.helm("install", "shop", str(parent), GLOBAL, "--set=violet.enabled=false")
    expect(not release.kubectl("get", "statefulsets", "-o", "name"), "violet.enabled=false installs nothing")
    release.helm("upgrade", "shop", str(parent), GLOBAL, "--set=violet.enabled=true,violet.nodeSelector.absent=label")
    expect(bool(release.secret("shop-violet-client-key")), "an upgrade that enables it generates a client key")
    release.helm("uninstall", "shop")

    values = "enabled=true", "security.allowClients={any}", "security.existingSecret=keys"
    enabled = "--set=" + ",".join(f"{one}.{value}" for one in ALIASES for value in values)
    render = ("helm", "template", "two", _parent("aliases", *ALIASES), "-n", release.namespace, enabled)
    expect("its own nameOverride" in attempt(*render).stderr, "two aliases with one name are refused")
    found = objects(run(*render, "--set=cache.nameOverride=cache,store.nameOverride=store"))
    selectors = {one["metadata"]["name"]: one["spec"]["selector"] for one in found if one["kind"] == "Service"}
    expect(
        len(selectors) == 4 and selectors["two-cache"] != selectors["two-store"],
        f"with nameOverride they select different pods: {sorted(selectors)}",
    )


def _parent(name: str, *aliases: str) -> Path:
    parent = SCRATCH / "parents" / name
    shutil.copytree(CHART, parent / "charts/violet")
    dependencies = [{"name": "violet", "version": "*", "alias": one, "condition": f"{one}.enabled"} for one in aliases]
    chart = {"apiVersion": "v2", "name": name, "version": "1.0.0", "dependencies": dependencies}
    (parent / "Chart.yaml").write_text(json.dumps(chart))
    return parent
