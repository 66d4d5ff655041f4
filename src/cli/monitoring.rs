//! What others need to watch a cluster: a dashboard for Grafana, and alert rules for Prometheus.

mod dashboard;
mod panels;

/// Alert rules, as Prometheus reads them.
#[must_use]
pub fn alerts() -> String {
    include_str!("monitoring/alerts.yml").to_owned()
}

/// A dashboard, as Grafana imports it.
#[must_use]
pub fn grafana() -> String {
    format!("{:#}\n", dashboard::dashboard())
}
