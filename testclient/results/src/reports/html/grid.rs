//! A table and a bar chart that compare the graders' load grid with the original 2015 server.

use super::svg::{Area, Panel, Scale};
use super::{drawing, figure, for_both_widths, table};
use crate::reports::digest::Load;
use crate::reports::text;
use crate::result::Phase;
use crate::words;

const ROW_HEIGHT: f64 = 34.0;

/// Renders the grid section; empty if no load is a grid cell.
pub fn section(loads: &[Load], caveats: &dyn Fn(&[&Load]) -> Vec<String>) -> String {
    let cells = text::grid_cells(loads);
    if cells.is_empty() {
        return String::new();
    }
    let of_cells: Vec<&Load> = cells.iter().map(|(load, _)| *load).collect();
    let legend = [("bar1", "this run"), ("bar2", "2015 original, measured on other hardware")];
    let both = for_both_widths(|class, width| draw(&cells, class, width));
    let figure = figure("Replies per second", &legend, &both, &caveats(&of_cells));
    let table = table(&text::grid_table(&cells), "cards");
    format!(
        "<section><h2>Grid compared with the 2015 original (measured on other hardware)</h2>{figure}{table}</section>"
    )
}

fn draw(cells: &[(&Load, Option<u32>)], class: &str, width: f64) -> String {
    let area =
        Area { left: 52.0, top: 8.0, right: width - 70.0, bottom: 8.0 + ROW_HEIGHT * cells.len() as f64 };
    let rate = |load: &Load| load.rate(Phase::answered_per_second);
    let most = cells
        .iter()
        .map(|(load, original)| rate(load).max(f64::from(original.unwrap_or(0))))
        .fold(1.0, f64::max);
    let x = Scale::linear((0.0, most), (area.left, area.right));
    let mut panel = Panel::new(area, x, Scale::linear((0.0, 1.0), (area.bottom, area.top)));
    let ticks: Vec<(f64, String)> =
        x.ticks(5).into_iter().map(|tick| (tick, words::count(tick as u64))).collect();
    panel.x_axis("requests /s", &ticks);
    for (index, (load, original)) in cells.iter().enumerate() {
        let top = area.top + ROW_HEIGHT * index as f64 + 4.0;
        panel.text("tick end", (area.left - 6.0, top + 14.0), &load.name);
        let right = x.at(rate(load));
        panel.rectangle("bar1", Area { left: area.left, top, right, bottom: top + 14.0 });
        panel.text("tick", (right + 5.0, top + 11.0), &words::rate(rate(load)));
        if let Some(original) = original {
            let right = x.at(f64::from(*original));
            panel.rectangle("bar2", Area { left: area.left, top: top + 16.0, right, bottom: top + 23.0 });
        }
    }
    let label = "Replies per second in each cell, with the 2015 original's figures from other hardware";
    drawing("grid", class, (width, area.bottom + 40.0), label, &[], &panel.body)
}
