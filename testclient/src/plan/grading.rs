//! Derives from the built-in `grade-*` plans which stages of `check` the course grades.

use violet_results::cell::Asked;

use super::shipped::{SHIPPED, file_name};
use super::step::{Fault, Kind};
use super::{conformance, file};
use crate::check::stages::Grading;

/// Reads the grading plans.
pub fn grading() -> Grading {
    let mut grading = Grading::default();
    for (name, text) in SHIPPED.into_iter().filter(|(name, _)| name.starts_with(Grading::PREFIX)) {
        let plan = file::parse(&file_name(name), text, &[]).expect("a test parses every shipped plan");
        for step in &plan.steps {
            for stage in stages(&step.kind) {
                grading.add(name, step.settings.format.format(), stage);
            }
        }
    }
    grading
}

/// The stages that a step runs, or whose subject it verifies with a load of its own.
fn stages(kind: &Kind) -> Vec<&'static str> {
    match kind {
        Kind::Conformance(kind) => {
            let chosen = conformance::chosen(kind).into_iter();
            chosen.flat_map(|stage| stage.covers.iter().copied().chain([stage.name])).collect()
        }
        Kind::Capacity(_) => vec!["capacity"],
        // Each client of an R cell writes through one server and at once reads through another.
        Kind::Grid(grid) if grid.cells.iter().any(|cell| cell.0.asked == Asked::Random) => {
            vec!["read-your-writes"]
        }
        Kind::Faults(faults) => match faults.fault {
            Fault::Kill | Fault::Shutdown => vec!["crash"],
            Fault::Suspend => vec!["suspend"],
            Fault::Rolling | Fault::BadNode => Vec::new(),
        },
        Kind::Grid(_)
        | Kind::Load(_)
        | Kind::Search(_)
        | Kind::Bulk(_)
        | Kind::Scaling(_)
        | Kind::Wipe(_)
        | Kind::Pause(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use violet_client::Format;

    use super::*;

    #[test]
    fn each_kind_of_step_grades_its_stages_in_its_format() {
        let grading = grading();
        for (stage, raw, protobuf) in [
            ("alive", "2015 2016", "2019 2023"),
            ("key-limits", "not graded", "2019 2023"),
            ("at-most-once-port", "2015 2016", "2019 2023"),
            ("malformed", "2015 2016", "2023"),
            ("read-your-writes", "2015 2016", "2019 2023"),
            ("capacity", "2015 2016", "2019 2023"),
            ("crash", "2015 2016", "2019"),
            ("suspend", "not graded", "2019 2023"),
            ("id-reuse", "not graded", "not graded"),
        ] {
            let years = [Format::Raw, Format::Protobuf].map(|format| grading.years(stage, &[format]));
            assert_eq!(years, [raw, protobuf], "{stage}");
        }
    }
}
