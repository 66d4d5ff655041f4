//! What others need to watch a cluster: a dashboard for Grafana, and alert rules for Prometheus.

use serde_json::{Value, json};

/// The width of a dashboard, in the unit of its panels, and the size of one of these.
const WIDTH: usize = 24;
const PANEL: (usize, usize) = (12, 8);

/// Title, unit, and what is drawn: each an expression with the name of its lines. `$by` stands for the chosen nodes.
type Panel = (&'static str, &'static str, &'static [(&'static str, &'static str)]);

const PANELS: &[Panel] = &[
    (
        "Requests by command",
        "reqps",
        &[("sum by (command) (rate(violet_requests_total{$by}[$__rate_interval]))", "{{command}}")],
    ),
    (
        "Server-side latency by command",
        "s",
        &[
            (
                "histogram_quantile(0.5, sum by (le, command) \
                 (rate(violet_request_duration_seconds_bucket{$by}[$__rate_interval])))",
                "{{command}} p50",
            ),
            (
                "histogram_quantile(0.99, sum by (le, command) \
                 (rate(violet_request_duration_seconds_bucket{$by}[$__rate_interval])))",
                "{{command}} p99",
            ),
        ],
    ),
    (
        "Replica read latency by member",
        "s",
        &[("avg by (member) (violet_member_read_seconds{$by})", "{{member}}")],
    ),
    (
        "Requests dropped and shed, by reason",
        "reqps",
        &[
            (
                "sum by (reason) (rate(violet_requests_dropped_total{$by,reason!=\"replayed\"}[$__rate_interval])) > 0",
                "dropped: {{reason}}",
            ),
            (
                "sum by (reason) (rate(violet_requests_shed_total{$by}[$__rate_interval])) > 0",
                "shed: {{reason}}",
            ),
        ],
    ),
    (
        "Kernel drops (receive buffer full)",
        "pps",
        &[("rate(violet_kernel_drops_total{$by}[$__rate_interval])", "{{instance}}")],
    ),
    (
        "Access refusals (a few admin, not_allowed and replayed are normal)",
        "reqps",
        &[
            (
                "sum by (reason) \
                 (rate(violet_requests_refused_total{$by,reason!~\"no_key|unverified\"}[$__rate_interval]))",
                "{{reason}}",
            ),
            (
                "sum(rate(violet_requests_dropped_total{$by,reason=\"replayed\"}[$__rate_interval]))",
                "replayed",
            ),
        ],
    ),
    (
        "Cookie handshakes and requests without a key",
        "reqps",
        &[
            (
                "sum by (reason) \
                 (rate(violet_requests_refused_total{$by,reason=~\"no_key|unverified\"}[$__rate_interval]))",
                "{{reason}}",
            ),
            ("sum(rate(violet_replies_withheld_total{$by}[$__rate_interval]))", "replies withheld"),
        ],
    ),
    (
        "Memory used",
        "percentunit",
        &[("violet_memory_used_bytes{$by} / violet_memory_limit_bytes{$by}", "{{instance}}")],
    ),
    ("Keys", "short", &[("violet_keys{$by}", "{{instance}}")]),
    ("Members by state", "short", &[("max by (state) (violet_members{$by})", "{{state}}")]),
    (
        "Pending hints and syncing partitions",
        "short",
        &[
            ("violet_hints{$by}", "{{instance}} hints"),
            ("violet_partitions_to_copy{$by}", "{{instance}} partitions"),
        ],
    ),
    (
        "Disk",
        "bytes",
        &[
            ("violet_disk_log_bytes{$by}", "{{instance}} log"),
            ("violet_disk_free_bytes{$by}", "{{instance}} free"),
        ],
    ),
    ("Ready", "short", &[("violet_ready{$by}", "{{instance}}")]),
];

/// Alert rules, as Prometheus reads them.
#[must_use]
pub fn alerts() -> String {
    include_str!("print/alerts.yml").to_owned()
}

/// A dashboard, as Grafana imports it.
#[must_use]
pub fn grafana() -> String {
    let source = json!({ "type": "prometheus", "uid": "${source}" });
    let panels: Vec<Value> =
        PANELS.iter().enumerate().map(|(place, one)| panel(place, one, &source)).collect();
    let dashboard = json!({
        "title": "Violet",
        "uid": "violet",
        "tags": ["violet"],
        "schemaVersion": 39,
        "editable": true,
        "refresh": "10s",
        "time": { "from": "now-1h", "to": "now" },
        "templating": { "list": [
            { "name": "source", "label": "Data source", "type": "datasource", "query": "prometheus" },
            {
                "name": "instance",
                "label": "Node",
                "type": "query",
                "datasource": source,
                "query": { "query": "label_values(violet_build_info, instance)", "refId": "instance" },
                "refresh": 2,
                "sort": 1,
                "multi": true,
                "includeAll": true,
                "allValue": ".*",
                "current": { "text": "All", "value": "$__all" },
            },
        ] },
        "panels": panels,
    });
    format!("{dashboard:#}\n")
}

fn panel(place: usize, (title, unit, lines): &Panel, source: &Value) -> Value {
    let (width, height) = PANEL;
    let target = |(number, (expression, name)): (usize, &(&str, &str))| {
        json!({
            "refId": char::from(b'A' + number as u8).to_string(),
            "datasource": source,
            "expr": expression.replace("$by", "instance=~\"$instance\""),
            "legendFormat": name,
        })
    };
    json!({
        "id": place + 1,
        "title": title,
        "type": "timeseries",
        "datasource": source,
        "gridPos": {
            "x": place * width % WIDTH,
            "y": place * width / WIDTH * height,
            "w": width,
            "h": height,
        },
        "fieldConfig": { "defaults": { "unit": unit, "min": 0 }, "overrides": [] },
        "targets": lines.iter().enumerate().map(target).collect::<Vec<Value>>(),
    })
}
