"""The PrometheusRules of two releases in one Prometheus."""

import json
import re

from . import control_plane
from .commands import CHART, SCRATCH, attempt, run
from .manifests import objects
from .release import OFFLINE, Context

NAMESPACE = "alerts"
ENABLE = "--set=serviceMonitor.enabled=true,prometheusRule.enabled=true,prometheusRule.disabled={VioletNotReady}"


def check(context: Context) -> None:
    """Of the releases `live` and `dead`, the second stops reporting. Only its own rules may notice."""
    expect = context.report.expect
    control_plane.create_namespace(context.api, NAMESPACE, "restricted")
    for name in ("live", "dead"):
        only = "--show-only=templates/prometheusrule.yaml"
        (rule,) = objects(run("helm", "template", name, CHART, "--namespace", NAMESPACE, ENABLE, *OFFLINE, only))
        (SCRATCH / f"{name}.json").write_text(json.dumps(rule["spec"]))

    rules = [one for group in rule["spec"]["groups"] for one in group["rules"]]
    alerts = {one["alert"] for one in rules if "alert" in one}
    source = set(re.findall(r"- alert: (\w+)", (CHART / "files/alerts.yml").read_text()))
    expect(source - alerts == {"VioletNotReady"}, f"{len(alerts)} alerts: all but the disabled one")
    scope = re.escape(f'{{job="dead-violet-headless",namespace="{NAMESPACE}"')
    metric = rf'(?<!")\b(?:up|[\w:]*(?:violet|process)_[\w:]+)(?![\w:]|{scope})'
    unscoped = [name for one in rules for name in re.findall(metric, one["expr"])]
    expect(not unscoped, f"every metric is restricted to the release {' '.join(unscoped)}")

    live, dead = (f'job="{name}-violet-headless",namespace="{NAMESPACE}"' for name in ("live", "dead"))
    series = {
        f'violet_build_info{{{live},instance="0"}}': "1x20",
        f'up{{{live},instance="0"}}': "1x20",
        f'violet_build_info{{{dead},instance="0"}}': "1x5 stale",
        f'up{{{dead},instance="0"}}': "1x5 0x14",
    }
    firing = 'count by (alertname, job, namespace) (ALERTS{alertstate="firing"})'
    silent = {"labels": f'{{alertname="VioletSilent",{dead}}}', "value": 1}
    case = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [
            {"expr": firing, "eval_time": "4m", "exp_samples": []},
            {"expr": firing, "eval_time": "20m", "exp_samples": [silent]},
        ],
    }
    (SCRATCH / "alerts.json").write_text(json.dumps({"rule_files": ["live.json", "dead.json"], "tests": [case]}))
    result = attempt("promtool", "test", "rules", SCRATCH / "alerts.json")
    expect(result.returncode == 0, f"one alert fires, for the release that died {result.stderr}")
