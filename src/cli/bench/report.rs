//! Figures: collected, printed for people, written for scripts (guarantee N7).

use serde_json::{Map, Value, json};

use super::plot;

/// What went wrong, counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checks {
    /// What never came.
    pub(crate) lost: u64,
    /// What came twice.
    pub(crate) doubled: u64,
    /// What came at a place, by fence and number under it, that was not behind the last one.
    pub(crate) out_of_order: u64,
}

/// One figure: all its samples.
#[derive(Clone, Debug)]
pub(crate) struct Measurement {
    pub(crate) name: String,
    pub(crate) unit: &'static str,
    pub(crate) sorted: Vec<f64>,
}

/// All figures of a measurement.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    command: String,
    runs: usize,
    figures: Vec<Measurement>,
    checks: Checks,
    /// Remarks on the method, printed below the table.
    notes: Vec<String>,
    /// What else went wrong, in words.
    failed: Option<String>,
}

impl Report {
    pub(crate) fn new(command: impl Into<String>, runs: usize) -> Self {
        let (figures, checks) = (Vec::new(), Checks::default());
        Self { command: command.into(), runs, figures, checks, notes: Vec::new(), failed: None }
    }

    /// Replaces the command and the number of runs.
    pub(crate) fn titled(self, command: String, runs: usize) -> Self {
        Self { command, runs, ..self }
    }

    /// Adds a remark that a reader needs in order to interpret the results.
    pub(crate) fn note(&mut self, text: impl Into<String>) {
        self.notes.push(text.into());
    }

    /// Adds a figure; none where nothing was measured.
    pub(crate) fn add(
        &mut self,
        name: impl Into<String>,
        unit: &'static str,
        mut samples: Vec<f64>,
    ) {
        samples.sort_by(f64::total_cmp);
        if !samples.is_empty() {
            self.figures.push(Measurement { name: name.into(), unit, sorted: samples });
        }
    }

    pub(crate) fn checked(&mut self, checks: Checks) {
        self.checks.lost += checks.lost;
        self.checks.doubled += checks.doubled;
        self.checks.out_of_order += checks.out_of_order;
    }

    /// What no count tells.
    pub(crate) fn failed(&mut self, why: String) {
        self.failed = Some(why);
    }

    /// What went wrong, in words.
    pub(crate) fn fault(&self) -> Option<String> {
        let bad = self.checks != Checks::default();
        let broken =
            bad.then(|| "at least one message was lost, duplicated or reordered".to_owned());
        self.failed.clone().or(broken)
    }

    /// The table for people.
    pub(crate) fn table(&self) -> String {
        let head = ["metric", "n", "p50", "p95", "p99", "max", "unit"].map(str::to_owned);
        let rows = self.figures.iter().map(|figure| {
            let at = |part| match figure.at(part) {
                small if small < 10.0 => format!("{small:.2}"),
                large => format!("{large:.1}"),
            };
            let (name, unit) = (figure.name.clone(), figure.unit.to_owned());
            let count = figure.sorted.len().to_string();
            [name, count, at(0.50), at(0.95), at(0.99), at(1.0), unit]
        });
        let width = self.figures.iter().map(|figure| figure.name.len()).fold(36, usize::max);
        let mut text = String::new();
        for [name, count, p50, p95, p99, max, unit] in std::iter::once(head).chain(rows) {
            let row =
                format!("{name:<width$} {count:>6} {p50:>8} {p95:>8} {p99:>8} {max:>8}  {unit}\n");
            text.push_str(&row);
        }
        text.extend(self.notes.iter().map(|note| format!("note: {note}\n")));
        let Checks { lost, doubled, out_of_order } = self.checks;
        text + &format!("lost {lost}, duplicated {doubled}, out of order {out_of_order}\n")
    }

    /// The picture.
    pub(crate) fn svg(&self) -> String {
        let Checks { lost, doubled, out_of_order } = self.checks;
        let title = format!(
            "{}: {} runs, lost {lost}, duplicated {doubled}, out of order {out_of_order}",
            self.command, self.runs
        );
        plot::svg(&title, &self.figures)
    }

    /// The document for scripts.
    pub(crate) fn json(&self) -> String {
        let mut figures = Map::new();
        for figure in &self.figures {
            let at = |part| figure.at(part);
            let (p50, p95, p99, max) = (at(0.50), at(0.95), at(0.99), at(1.0));
            let value =
                json!({ "p50": p50, "p95": p95, "p99": p99, "max": max, "unit": figure.unit });
            figures.insert(figure.name.clone(), value);
        }
        let Checks { lost, doubled, out_of_order } = self.checks;
        let report = json!({
            "command": self.command, "version": env!("CARGO_PKG_VERSION"), "machine": machine(),
            "runs": self.runs, "figures": figures, "notes": self.notes,
            "lost": lost, "doubled": doubled, "out_of_order": out_of_order,
        });
        format!("{report:#}\n")
    }
}

impl Measurement {
    /// Nearest rank.
    pub(crate) fn at(&self, part: f64) -> f64 {
        let last = self.sorted.len() - 1;
        self.sorted[((last as f64) * part).round() as usize]
    }
}

fn machine() -> Value {
    let cpu = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpu
        .lines()
        .find_map(|line| line.strip_prefix("model name")?.split_once(':'))
        .map_or("unknown", |(_, model)| model.trim());
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    json!({ "cpu": model, "cores": cores, "kernel": kernel.trim() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn n7_the_document_has_the_agreed_shape() {
        let mut report = Report::new("botmesh bench failover", 4);
        report.add("holder", "ms", vec![3.0, 1.0, 2.0, 9.0]);
        report.add("nothing", "ms", Vec::new());
        report.checked(Checks { lost: 1, doubled: 0, out_of_order: 2 });
        let found: Value = serde_json::from_str(&report.json()).unwrap();
        assert_eq!(found["figures"]["holder"]["max"], 9.0);
        assert_eq!(found["figures"]["holder"]["p50"], 3.0);
        assert_eq!(found["figures"].as_object().unwrap().len(), 1);
        let counts = ["runs", "lost", "doubled", "out_of_order"].map(|name| found[name].clone());
        assert_eq!(counts, [json!(4), json!(1), json!(0), json!(2)]);
        assert!(found["command"].is_string() && found["machine"]["cores"].is_u64());
        assert!(report.table().contains("holder") && report.table().contains("lost 1"));
        assert!(report.fault().is_some());
        assert!(Report::new("well", 1).fault().is_none());
    }
}
