//! The alert rules and the dashboard, as `promtool` evaluates them.

mod dashboard;
mod faults;
mod healthy;

use crate::fixture::violet;
use serde_json::{Value, json};
use std::process::Command;

/// The output of `violet print WHAT`.
fn printed(what: &str) -> String {
    let output = violet(&["print", what]).output().expect("the binary runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Runs `promtool VERB rules` on `input`, with the alert rules beside it in `alerts.yml`. The error is what it printed.
fn promtool(verb: &str, input: &Value) -> Result<(), String> {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join("alerts.yml"), printed("alerts")).expect("a file");
    std::fs::write(directory.path().join("input.yml"), format!("{input:#}")).expect("a file");
    let mut command = Command::new("promtool");
    let output =
        command.args([verb, "rules", "input.yml"]).current_dir(&directory).output().expect("it runs");
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Input series, and the alerts that they must fire.
#[derive(Default)]
struct Scenario {
    series: Vec<Value>,
    checks: Vec<Value>,
    annotated: Vec<Value>,
}

impl Scenario {
    /// Adds a metric such as `up` or `violet_members{state="down"}` of the target with these labels. `values` is in promtool's
    /// notation, where `5+2x3` is 5 7 9 11.
    fn add(&mut self, target: &str, metric: &str, values: &str) {
        let series = match metric.split_once('{') {
            Some((name, labels)) => format!("{name}{{{target},{labels}"),
            None => format!("{metric}{{{target}}}"),
        };
        self.series.push(json!({ "series": series, "values": values }));
    }

    /// Expects exactly the alerts with these labels to fire at `time`.
    fn expect(&mut self, time: &str, alerts: &[String]) {
        let sample =
            |labels| json!({ "labels": format!(r#"ALERTS{{alertstate="firing",{labels}}}"#), "value": 1 });
        let samples: Vec<Value> = alerts.iter().map(sample).collect();
        self.checks.push(
            json!({ "expr": r#"ALERTS{alertstate="firing"}"#, "eval_time": time, "exp_samples": samples }),
        );
    }

    /// Plays the series with one sample and one evaluation per `step`.
    fn run(&self, step: &str) -> Result<(), String> {
        let test = json!({
            "interval": step,
            "input_series": self.series,
            "promql_expr_test": self.checks,
            "alert_rule_test": self.annotated,
        });
        promtool(
            "test",
            &json!({ "rule_files": ["alerts.yml"], "evaluation_interval": step, "tests": [test] }),
        )
    }
}
