//! What became worse since it was recorded.
//!
//! Speeds are compared as ratios to raw QUIC of the same run: a machine is slower today than
//! yesterday, and so is raw QUIC on it. What has a wanted bound without raw QUIC, as losses have,
//! must go on keeping it. A number that was recorded and is not there any more is a fault, too.

use serde_json::Value;

use super::{array, text_of};

/// How much worse all of the middle half of the goes must be.
const TOLERATED: f64 = 0.10;

/// Below this share of its recorded rate raw QUIC is no measure: the machine is busy, or another kind.
const VOID_BELOW: f64 = 0.7;

/// What is worse when it is less. Of everything else more is worse.
const MORE_IS_BETTER: [&str; 1] = ["deliveries_per_second"];

/// What is right or wrong, and not faster on a better machine: each go must keep its bound.
const EXACT: [&str; 4] = ["delivered_share", "works_afterwards", "lost", "lost_silently"];

/// Systems that are ours.
const OURS: [&str; 2] = ["ours", "unsigned"];

/// What came of comparing some rows.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Comparison {
    /// How many figures were.
    pub(crate) compared: usize,
    /// What is wrong, a line each.
    pub(crate) faults: Vec<String>,
}

impl Comparison {
    /// Compares these rows of a run with what is recorded of them.
    pub(super) fn new(run: &Value, recorded: &Value, rows: &[&str]) -> Self {
        let mut comparison = Self::default();
        for name in rows {
            let now = array(&run["rows"]).iter().find(|row| row["row"] == **name);
            match now {
                None => comparison.faults.push(format!("{name}: it was not measured")),
                Some(now) if is_void(now, &recorded[name]["row"]) => comparison
                    .faults
                    .push(format!("{name}: void, raw QUIC itself is much slower than when it was recorded")),
                Some(now) => comparison.row(name, now, &recorded[name]["row"]),
            }
        }
        comparison
    }

    fn row(&mut self, name: &str, now: &Value, before: &Value) {
        for system in OURS {
            let Some(recorded) = find(before, system) else { continue };
            let goes = find(now, system).map_or(&[][..], |found| array(&found["goes"]));
            if let Some(why) = goes.iter().find_map(|go| go["failed"].as_str()) {
                self.faults.push(format!("{name}, {system}: not every go has a result: {why}"));
            }
            for median in array(&recorded["medians"]) {
                self.compared += 1;
                let fault = fault(now, before, system, median);
                self.faults.extend(
                    fault.map(|why| format!("{name}, {system}, {}: {why}", text_of(&median["metric"]))),
                );
            }
        }
    }
}

/// Whether a row cannot be compared with its record. How fast the machine of the wanted numbers was has no
/// part in that.
fn is_void(now: &Value, before: &Value) -> bool {
    let rate = |row| quartiles(figures(row, "raw", "deliveries_per_second")).map(|[_, median, _]| median);
    rate(now).zip(rate(before)).is_some_and(|(now, before)| now < before * VOID_BELOW)
}

/// What is wrong with a metric of a system, of which this median is recorded.
fn fault(now: &Value, before: &Value, system: &str, median: &Value) -> Option<String> {
    let metric = text_of(&median["metric"]);
    let Some([low, middle, high]) = quartiles(figures(now, system, metric)) else {
        return Some("it was recorded and is missing".into());
    };
    if median["as_wanted"] == true
        && let Some(bound) = Bound::parse(text_of(&median["wanted"]))
    {
        let broken = if EXACT.contains(&metric) {
            figures(now, system, metric).into_iter().flatten().any(|value| !bound.holds(value))
        } else {
            !bound.holds(low) && !bound.holds(high)
        };
        if broken {
            return Some(format!("{middle:.2}, wanted is {}", text_of(&median["wanted"])));
        }
    }
    let then = quartiles(ratios(before, system, metric)).filter(|_| !EXACT.contains(&metric))?;
    let Some(now) = quartiles(ratios(now, system, metric)) else {
        return Some("raw QUIC has no figure beside it".into());
    };
    is_worse(metric, now, then[1])
        .then(|| format!("{:.2} to {:.2} times raw QUIC's, recorded is {:.2}", now[0], now[2], then[1]))
}

/// Whether the whole middle half is worse by more than is tolerated.
fn is_worse(metric: &str, now: [f64; 3], recorded: f64) -> bool {
    if MORE_IS_BETTER.contains(&metric) {
        now[2] < recorded * (1.0 - TOLERATED)
    } else {
        now[0] > recorded * (1.0 + TOLERATED)
    }
}

/// A wanted bound that is a number of its own, not a share of what raw QUIC does.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Bound {
    Least(f64),
    Most(f64),
}

impl Bound {
    /// Reads it as the table shows it.
    fn parse(text: &str) -> Option<Self> {
        let (sign, number) = text.split_once(' ')?;
        let number = number.parse().ok()?;
        match sign {
            ">=" => Some(Self::Least(number)),
            "<=" => Some(Self::Most(number)),
            _ => None,
        }
    }

    fn holds(self, value: f64) -> bool {
        match self {
            Self::Least(least) => value >= least,
            Self::Most(most) => value <= most,
        }
    }
}

fn find<'a>(row: &'a Value, system: &str) -> Option<&'a Value> {
    array(&row["systems"]).iter().find(|found| found["system"] == system)
}

/// A system's figure in each go; `None` of one that failed.
fn figures(row: &Value, system: &str, metric: &str) -> Vec<Option<f64>> {
    let goes = find(row, system).map_or(&[][..], |found| array(&found["goes"]));
    goes.iter().map(|go| go["figures"][metric].as_f64()).collect()
}

/// A system's figure over raw QUIC's, go by go.
fn ratios(row: &Value, system: &str, metric: &str) -> Vec<Option<f64>> {
    let pairs = figures(row, system, metric).into_iter().zip(figures(row, "raw", metric));
    pairs.map(|(ours, raw)| Some(ours? / raw?).filter(|ratio| ratio.is_finite())).collect()
}

/// The middle half of the goes that have a value, and the median.
fn quartiles(values: Vec<Option<f64>>) -> Option<[f64; 3]> {
    let mut values: Vec<f64> = values.into_iter().flatten().collect();
    values.sort_by(f64::total_cmp);
    let last = values.len().checked_sub(1)?;
    Some([values[last / 4], values[last / 2], values[last - last / 4]])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const RATE: &str = "deliveries_per_second";

    fn system(name: &str, medians: &Value, goes: &[Value]) -> Value {
        json!({ "system": name, "medians": medians, "goes": goes })
    }

    fn rates(values: [f64; 5]) -> Vec<Value> {
        values.map(|rate| json!({ "figures": { RATE: rate, "lost": 0 } })).to_vec()
    }

    fn row(ours: &[Value]) -> Value {
        let medians = json!([
            { "metric": RATE, "as_wanted": false, "wanted": ">= 0.5x raw" },
            { "metric": "lost", "as_wanted": true, "wanted": "<= 0" },
        ]);
        let raw = rates([10.0, 20.0, 10.0, 10.0, 10.0]);
        json!({ "row": "r", "systems": [system("raw", &json!([]), &raw), system("ours", &medians, ours)] })
    }

    /// What is said of a run after one with half of what raw QUIC does.
    fn faults(run: &Value) -> String {
        let recorded = json!({ "r": { "row": row(&rates([5.0, 10.0, 5.0, 5.0, 5.0])) } });
        Comparison::new(run, &recorded, &["r"]).faults.join("\n")
    }

    #[test]
    fn ratios_are_taken_go_by_go() {
        let quartiles = |ours| quartiles(ratios(&row(&rates(ours)), "ours", RATE));
        assert_eq!(quartiles([5.0, 10.0, 4.0, 6.0, 1.0]), Some([0.4, 0.5, 0.5]));
        assert_eq!(super::quartiles(ratios(&row(&[]), "ours", RATE)), None);
    }

    #[test]
    fn one_slow_go_is_the_machine_and_all_of_them_are_a_loss() {
        assert!(!is_worse(RATE, [0.2, 0.3, 0.46], 0.5));
        assert!(is_worse(RATE, [0.2, 0.3, 0.44], 0.5));
        assert!(is_worse("delay_p50_ms", [1.2, 1.5, 1.9], 1.0));
        assert!(!is_worse("delay_p50_ms", [1.05, 1.5, 1.9], 1.0));
    }

    #[test]
    fn what_became_worse_or_has_no_result_is_a_fault() {
        let run = |ours: &[Value]| json!({ "rows": [row(ours)], "void": [] });
        assert_eq!(faults(&run(&rates([5.0, 9.0, 5.0, 5.0, 1.0]))), "");
        assert!(faults(&run(&rates([4.0; 5]))).contains("recorded is 0.50"));
        let hung = json!({ "failed": "no result within 10 s" });
        let mut goes = rates([5.0, 10.0, 5.0, 5.0, 5.0]);
        goes[3] = hung.clone();
        assert_eq!(faults(&run(&goes)), "r, ours: not every go has a result: no result within 10 s");
        assert!(faults(&run(&[hung])).contains("lost: it was recorded and is missing"));
        goes[3] = json!({ "figures": { RATE: 5.0, "lost": 2 } });
        assert!(faults(&run(&goes)).contains("wanted is <= 0"), "one loss in five goes is one");
        assert_eq!(faults(&json!({ "rows": [] })), "r: it was not measured");
    }

    #[test]
    fn a_row_is_void_by_its_own_record() {
        let mut run = json!({ "rows": [row(&rates([5.0; 5]))], "void": ["r"] });
        assert_eq!(faults(&run), "", "slower than the machine of the wanted numbers, as it was then");
        run["rows"][0]["systems"][0]["goes"] = rates([6.0; 5]).into();
        assert!(faults(&run).contains("void"));
    }

    #[test]
    fn bounds_are_read_as_the_table_shows_them() {
        assert_eq!(Bound::parse(">= 1"), Some(Bound::Least(1.0)));
        assert_eq!(Bound::parse("<= 1.1"), Some(Bound::Most(1.1)));
        assert_eq!(Bound::parse(">= 0.5x raw"), None);
        assert_eq!(Bound::parse(""), None);
        assert!(Bound::Most(0.0).holds(0.0) && !Bound::Least(1.0).holds(0.99));
    }
}
