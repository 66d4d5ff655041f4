//! Lays out the panels as a Grafana dashboard, with selectors for the cluster and its nodes.

use super::panels::{MODES, Panel, ROWS};
use serde_json::{Value, json};

/// The width of a dashboard in grid units.
const WIDTH: usize = 24;
/// The width and height of a graph.
const GRAPH: (usize, usize) = (12, 8);
/// The height of the table of modes.
const TABLE_HEIGHT: usize = 5;
/// The target labels that select nodes, with their captions. Each selector offers only what those before it leave.
const SELECTORS: [(&str, &str); 4] =
    [("job", "Job"), ("namespace", "Namespace"), ("cluster", "Cluster"), ("instance", "Node")];

pub(super) fn dashboard() -> Value {
    let mut variables = vec![
        json!({ "name": "source", "label": "Data source", "type": "datasource", "query": "prometheus" }),
    ];
    variables.extend((0..SELECTORS.len()).map(selector));
    json!({
        "title": "Violet",
        "uid": "violet",
        "tags": ["violet"],
        "schemaVersion": 39,
        "editable": true,
        "refresh": "10s",
        "time": { "from": "now-1h", "to": "now" },
        "templating": { "list": variables },
        "panels": panels(),
    })
}

fn source() -> Value {
    json!({ "type": "prometheus", "uid": "${source}" })
}

/// Label matchers for the first `count` selectors.
fn matchers(count: usize) -> String {
    let matchers: Vec<_> =
        SELECTORS[..count].iter().map(|(label, _)| format!("{label}=~\"${label}\"")).collect();
    matchers.join(",")
}

fn selector(index: usize) -> Value {
    let (label, caption) = SELECTORS[index];
    let query = format!("label_values(violet_build_info{{{}}}, {label})", matchers(index));
    json!({
        "name": label,
        "label": caption,
        "type": "query",
        "datasource": source(),
        "query": { "query": query, "refId": label },
        "refresh": 2,
        "sort": 1,
        "multi": true,
        "includeAll": true,
        // This also matches targets without the label.
        "allValue": ".*",
        "current": { "text": "All", "value": "$__all" },
    })
}

/// Replaces the placeholders of a query.
fn expand(query: &str) -> String {
    query
        .replace("$violet", "and on ($clusters, instance) violet_build_info{$nodes}")
        .replace("$clusters", "job, namespace, cluster")
        .replace("$nodes", &matchers(SELECTORS.len()))
}

fn panels() -> Vec<Value> {
    let mut panels = Vec::new();
    let mut place = |mut panel: Value, (x, y), (width, height)| {
        panel["id"] = json!(panels.len() + 1);
        panel["gridPos"] = json!({ "x": x, "y": y, "w": width, "h": height });
        panels.push(panel);
    };
    place(mode_table(), (0, 0), (WIDTH, TABLE_HEIGHT));
    let (columns, mut top) = (WIDTH / GRAPH.0, TABLE_HEIGHT);
    for row in ROWS {
        place(
            json!({ "title": row.title, "type": "row", "collapsed": false, "panels": [] }),
            (0, top),
            (WIDTH, 1),
        );
        for (index, panel) in row.panels.iter().enumerate() {
            place(graph(panel), (index % columns * GRAPH.0, top + 1 + index / columns * GRAPH.1), GRAPH);
        }
        top += 1 + row.panels.len().div_ceil(columns) * GRAPH.1;
    }
    panels
}

fn mode_table() -> Value {
    json!({
        "title": "Clusters and their modes",
        "type": "table",
        "datasource": source(),
        "targets": [
            { "refId": "A", "datasource": source(), "expr": expand(MODES), "instant": true, "format": "table" },
        ],
        "transformations": [{
            "id": "organize",
            "options": {
                "excludeByName": { "Time": true },
                "indexByName": { "job": 0, "namespace": 1, "cluster": 2, "Value": 3 },
                "renameByName": { "Value": "nodes" },
            },
        }],
    })
}

fn graph(panel: &Panel) -> Value {
    let target = |((query, legend), id): (&(&str, &str), char)| {
        // A line that names no node names its cluster.
        let cluster = if legend.contains("{{instance}}") { "" } else { " {{job}} {{namespace}} {{cluster}}" };
        json!({
            "refId": id.to_string(),
            "datasource": source(),
            "expr": expand(query),
            "legendFormat": format!("{legend}{cluster}"),
        })
    };
    json!({
        "title": panel.title,
        "type": "timeseries",
        "datasource": source(),
        "fieldConfig": { "defaults": { "unit": panel.unit, "min": 0 }, "overrides": [] },
        "targets": panel.queries.iter().zip('A'..).map(target).collect::<Vec<Value>>(),
    })
}
