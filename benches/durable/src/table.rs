//! The table of results.

use crate::Result;

pub(crate) struct Table {
    has_miss: bool,
}

impl Table {
    pub(crate) fn begin(other_system: &str) -> Self {
        println!("| Metric | {other_system} | ours | Result (target) |\n|---|---:|---:|---|");
        Self { has_miss: false }
    }

    pub(crate) fn row(&mut self, cells: [&str; 4], is_met: bool) {
        println!("| {}{} |", cells.join(" | "), if is_met { "" } else { " **missed**" });
        self.has_miss |= !is_met;
    }

    /// Prints a figure that has no target.
    pub(crate) fn figure(&mut self, name: &str, value: f64) {
        self.row([name, "", &format!("{value:.0}"), ""], true);
    }

    pub(crate) fn finish(self) -> Result {
        if self.has_miss { Err("a target was missed".into()) } else { Ok(()) }
    }
}
