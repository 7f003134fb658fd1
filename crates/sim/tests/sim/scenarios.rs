//! Tests that every scenario shipped with the simulator parses, is documented and runs.

use std::time::Duration;

use peerchannel_sim::World;
use peerchannel_sim::report::Report;
use peerchannel_sim::scenario::{Overrides, Scenario, Shelf};
use peerchannel_sim::suite::{CODE, Suite};

fn shipped() -> Vec<Scenario> {
    let shelf = Shelf::own();
    let names = shelf.names().expect("the folder of scenarios is there");
    names.iter().map(|name| shelf.load(name).expect("a scenario that comes along is valid")).collect()
}

#[test]
fn every_scenario_has_description_and_targets() {
    let scenarios = shipped();
    assert!(scenarios.len() > 30, "{}", scenarios.len());
    for scenario in &scenarios {
        assert!(!scenario.shows.is_empty(), "{} has no `shows`", scenario.name);
        assert!(!scenario.targets.is_empty(), "{} has no target", scenario.name);
        assert!(scenario.title.len() <= 90, "{}: the title is too long for a table", scenario.name);
        let end = scenario.plan.duration;
        let late = scenario.targets.iter().find(|target| target.part.from.is_some_and(|from| from >= end));
        assert!(late.is_none(), "{}: a target begins after the end", scenario.name);
        for event in &scenario.plan.events {
            assert!(event.at < end, "{}: {event:?} is after the end", scenario.name);
        }
    }
}

#[test]
#[ignore = "slow"]
fn every_scenario_passes_invariants_with_30_nodes() {
    for scenario in shipped() {
        // Run until the first event, plus some time for its effects.
        let first = scenario.plan.events.first().map_or(Duration::ZERO, |event| event.at);
        let duration = (first + Duration::from_secs(40)).min(scenario.plan.duration);
        let overrides = Overrides { nodes: Some(30), duration: Some(duration) };
        let plan = scenario.plan(1, overrides).unwrap();
        let outcome = World::run(plan).unwrap_or_else(|error| panic!("{}: {error}", scenario.name));
        assert_eq!(outcome.violations, [], "{}", scenario.name);
        assert!(outcome.events > 0, "{}: nothing happened", scenario.name);
        let report = Report::new(&scenario, overrides, CODE, vec![outcome]);
        assert!(report.to_text().contains(&scenario.title));
    }
}

#[test]
fn suite_lists_exactly_the_scenario_files_that_exist() {
    let rows: Vec<String> = Suite::own().unwrap().entries.into_iter().map(|entry| entry.scenario).collect();
    let names = Shelf::own().names().unwrap();
    assert_eq!(rows.iter().find(|row| !names.contains(row)), None, "in the list, but there is no such file");
    assert_eq!(names.iter().find(|name| !rows.contains(name)), None, "not in suite.toml");
}
