//! Which stages the course grades. The `plan` module derives this from the built-in grading plans.

use violet_client::Format;

/// The stages whose subjects the grading plans check.
#[derive(Debug, Default)]
pub struct Grading {
    /// Plan, format and stage, in the order of the plans.
    entries: Vec<(&'static str, Format, &'static str)>,
}

impl Grading {
    /// What the name of a grading plan has before its year.
    pub const PREFIX: &str = "grade-";

    /// Records that a plan checks the subject of a stage in a format.
    pub fn add(&mut self, plan: &'static str, format: Format, stage: &'static str) {
        self.entries.push((plan, format, stage));
    }

    /// The plans that check a stage in any of these formats.
    pub fn plans(&self, stage: &str, formats: &[Format]) -> Vec<&'static str> {
        let entries =
            self.entries.iter().filter(|(_, format, name)| *name == stage && formats.contains(format));
        let mut plans: Vec<&'static str> = entries.map(|&(plan, ..)| plan).collect();
        plans.dedup();
        plans
    }

    /// The years whose plans check a stage in any of `formats`, or "not graded".
    pub fn years(&self, stage: &str, formats: &[Format]) -> String {
        let years: Vec<&str> =
            self.plans(stage, formats).iter().map(|plan| plan.trim_start_matches(Self::PREFIX)).collect();
        if years.is_empty() { "not graded".to_owned() } else { years.join(" ") }
    }
}
