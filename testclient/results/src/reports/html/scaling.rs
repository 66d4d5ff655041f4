//! Cost and throughput against the number of servers, with every repeat, their mean and their spread.
//!
//! The charts appear if the same load ran on at least two cluster sizes without injected faults, since a cluster with a
//! killed server is not equivalent to a smaller one.

use super::svg::{Area, Panel, Scale};
use super::{Reading, drawing, figure, table};
use crate::access::Access;
use crate::reports::digest::{Kind, Load, cost_us, latency_of};
use crate::reports::scaling::HONEST;
use crate::reports::{cost, scaling};
use crate::result::{Phase, RunResult};
use crate::words;

const WIDTH: f64 = 380.0;
const HEIGHT: f64 = 250.0;
/// A metric's value in each repetition at one cluster size.
struct Step {
    servers: usize,
    figures: Vec<f64>,
}

/// Renders the scaling section; empty unless the number of servers was varied.
pub fn section(result: &RunResult, loads: &[Load], caveats: &dyn Fn(&[&Load]) -> Vec<String>) -> String {
    let studies = scaling::studies(result, loads);
    let (mut figures, mut tables) = (String::new(), String::new());
    for (timing, same) in &studies {
        let apart = if studies.len() == 1 { String::new() } else { format!(" ({timing})") };
        let phases: Vec<&Phase> = same.iter().flat_map(|load| load.phases.iter().copied()).collect();
        figures += &of_one_load(&phases, &apart, &caveats(same));
        tables += &table(&scaling::table(&phases), "cards");
    }
    match figures.is_empty() {
        true => String::new(),
        false => format!(
            "<section><h2>Scaling by server count</h2><p>{HONEST}</p><div class=\"many\">{figures}</div>{tables}</section>"
        ),
    }
}

/// The charts alone, for phases of one load that come from several results.
pub fn scaling_charts(phases: Vec<&Phase>) -> String {
    format!(r#"<div class="many">{}</div>"#, of_one_load(&phases, "", &[]))
}

/// One chart per metric for a load that ran on several cluster sizes. `apart` is appended to each title.
fn of_one_load(phases: &[&Phase], apart: &str, caveats: &[String]) -> String {
    let mut figures = String::new();
    let mut chart = |title: &str, unit: &str, of: &dyn Fn(&Phase) -> Option<f64>| {
        let steps = steps(phases, of);
        // A metric that is always zero gets no chart; the resource usage table already shows it.
        let is_something = steps.iter().flat_map(|step| &step.figures).any(|figure| 0.0 < *figure);
        if 2 <= steps.len() && is_something {
            let title = format!("{title}{apart}");
            let legend = [("l1", "mean"), ("base", "repeats and their spread")];
            figures += &figure(&title, &legend, &draw(&title, unit, &steps), caveats);
        }
    };
    chart("Server CPU per successful request", "µs", &cost_us);
    chart("Successful requests per second", "/s", &|phase| Some(phase.good_per_second()));
    for (title, at) in [("Median latency", 50.0), ("99th percentile latency", 99.0)] {
        for &part in Access::parts(phases.iter().copied()) {
            chart(&part.of_load(title), "ms", &|phase| Some(latency_of(phase, part, Kind::Corrected).ms(at)));
        }
    }
    chart("Server datagrams per request", "", &|phase| cost::per_request(phase, phase.cost?.datagrams_sent?));
    chart("Server bytes per request", "", &|phase| cost::per_request(phase, phase.cost?.bytes_sent?));
    chart("Resident memory of all servers", "MB", &|phase| Some(phase.cost?.resident_bytes as f64 / 1e6));
    chart("Retransmissions between servers per 1,000 requests", "", &|phase| {
        Some(1e3 * cost::sent_again_per_request(phase)?)
    });
    figures
}

fn steps(phases: &[&Phase], of: &dyn Fn(&Phase) -> Option<f64>) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for phase in phases {
        let Some(figure) = of(phase) else { continue };
        match steps.iter_mut().find(|step| step.servers == phase.servers) {
            Some(step) => step.figures.push(figure),
            None => steps.push(Step { servers: phase.servers, figures: vec![figure] }),
        }
    }
    steps.sort_by_key(|step| step.servers);
    steps
}

fn draw(title: &str, unit: &str, steps: &[Step]) -> String {
    let area = Area { left: 54.0, top: 26.0, right: WIDTH - 20.0, bottom: HEIGHT - 44.0 };
    let last = steps.last().map_or(1, |step| step.servers) as f64;
    let x = Scale::linear((0.0, last * 1.03), (area.left, area.right));
    let most = steps.iter().flat_map(|step| &step.figures).copied().fold(0.0, f64::max);
    let mut panel = Panel::new(area, x, Scale::linear((0.0, most * 1.1), (area.bottom, area.top)));
    let short = |figure: f64| match figure {
        figure if 10_000.0 <= figure => format!("{:.0}k", figure / 1e3),
        // Rounding hides the floating-point error in multiples of 0.1.
        figure if figure < 10.0 => format!("{}", (figure * 1e3).round() / 1e3),
        figure => words::count(figure as u64),
    };
    panel.y_axis(unit, short);
    let ticks: Vec<(f64, String)> =
        steps.iter().map(|step| (step.servers as f64, step.servers.to_string())).collect();
    panel.x_axis("servers", &ticks);
    let mean = |step: &Step| step.figures.iter().sum::<f64>() / step.figures.len() as f64;
    let means: Vec<(f64, f64)> = steps.iter().map(|step| (step.servers as f64, mean(step))).collect();
    panel.curve("l1", "mean", &means);
    let mut readings = Vec::new();
    for step in steps {
        let servers = step.servers as f64;
        let low = step.figures.iter().copied().fold(f64::INFINITY, f64::min);
        let high = step.figures.iter().copied().fold(0.0, f64::max);
        let place = panel.x.at(servers);
        let (top, bottom) = (panel.y.at(high), panel.y.at(low));
        panel.line("base", (place, top), (place, bottom));
        for end in [top, bottom] {
            panel.line("base", (place - 5.0, end), (place + 5.0, end));
        }
        let text = format!(
            "{}: mean {:.1} {unit}, {low:.1} to {high:.1} in {}",
            words::several(step.servers as u64, "server", "servers"),
            mean(step),
            words::several(step.figures.len() as u64, "repeat", "repeats")
        );
        panel.dot("d1", "mean", (servers, mean(step)), 4.0, &text);
        for figure in &step.figures {
            panel.dot("d3", "repeats and their spread", (servers, *figure), 2.0, &text);
        }
        readings.push(Reading { at: place, text });
    }
    panel.base();
    drawing(
        "scaling",
        "small",
        (WIDTH, HEIGHT),
        &format!("{title} against the number of servers"),
        &readings,
        &panel.body,
    )
}
