//! Memory over time: one small chart per node, all on the same scales.

use super::svg::{Area, Panel, Scale};
use super::{drawing, figure};

const WIDTH: f64 = 380.0;
const HEIGHT: f64 = 170.0;

/// The memory of one node.
#[derive(Clone, Debug)]
pub struct Trace {
    /// The node.
    pub name: String,
    /// Its resident memory: one series for each start of the node.
    pub processes: Vec<Series>,
    /// The same for the owners of that memory that are known, at most three.
    pub owners: Vec<(&'static str, Vec<Series>)>,
}

/// Points of (seconds, MiB).
type Series = Vec<(f64, f64)>;

/// The charts, with these spans of seconds shaded.
pub fn memory_charts(traces: &[Trace], spans: &[(f64, f64)]) -> String {
    let owners = traces.iter().flat_map(|trace| &trace.owners).flat_map(|(_, series)| series);
    let points = traces.iter().flat_map(|trace| &trace.processes).chain(owners).flatten();
    let (end, peak) = points.fold((1.0, 0.0), |(end, peak), (at, mib)| (at.max(end), mib.max(peak)));
    let units = [("hours", 3_600.0), ("minutes", 60.0)];
    let (unit, seconds) =
        units.into_iter().find(|(_, seconds)| 6.0 * seconds <= end).unwrap_or(("seconds", 1.0));
    let label = |value: f64| ((value * 1e3).round() / 1e3).to_string();
    let ticks = Scale::linear((0.0, end / seconds), (0.0, 1.0)).ticks(6);
    let ticks: Vec<_> = ticks.into_iter().map(|tick| (tick * seconds, label(tick))).collect();
    let area = Area { left: 54.0, top: 26.0, right: WIDTH - 20.0, bottom: HEIGHT - 44.0 };
    let x = Scale::linear((0.0, end), (area.left, area.right));
    let chart = |trace: &Trace| {
        let mut panel = Panel::new(area, x, Scale::linear((0.0, peak * 1.1), (area.bottom, area.top)));
        for (from, to) in spans.iter().filter(|(from, to)| 0.0 < *to && *from < end) {
            panel.rectangle("phase", Area { left: x.at(*from), right: x.at(*to), ..area });
        }
        panel.y_axis("MiB", label);
        panel.x_axis(unit, &ticks);
        let owners = ["l3", "l2", "l4"]
            .into_iter()
            .zip(&trace.owners)
            .map(|(class, (name, series))| (class, *name, series));
        let mut legend = Vec::new();
        for (class, name, series) in std::iter::once(("l1", "resident", &trace.processes)).chain(owners) {
            series.iter().for_each(|points| panel.curve(class, name, points));
            legend.extend((!trace.owners.is_empty()).then_some((class, name)));
        }
        panel.base();
        let about = format!("Resident memory of {} over time", trace.name);
        figure(
            &trace.name,
            &legend,
            &drawing("memory", "small", (WIDTH, HEIGHT), &about, &[], &panel.body),
            &[],
        )
    };
    format!(r#"<div class="many">{}</div>"#, traces.iter().map(chart).collect::<String>())
}
