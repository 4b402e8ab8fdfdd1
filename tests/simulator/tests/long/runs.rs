//! Tests that simulation runs reach rare cases, are exactly reproducible and detect the bugs
//! planted in the simulated components.

use simulator::{
    Bug, Counts, Fault, FaultSet, Hunt, JobCounts, Options, Tally, WatchCounts, catch, on_a_runner,
};

fn hunt(options: Options, runs: u64) -> Tally {
    let hunt = Hunt { options, runs, within: None, jobs: 2, first_only: false };
    let tally = hunt.play(|_, _| {});
    assert_eq!(tally.runs, runs);
    tally
}

fn failures(tally: &Tally) -> Vec<String> {
    let failures = tally.failures.iter();
    failures
        .filter_map(|(options, report)| {
            let violation = report.violation.as_ref()?;
            Some(format!("cargo simulate --seed {}: {violation}", options.seed))
        })
        .collect()
}

#[test]
fn a_few_dozen_seeds_break_no_rule() {
    let tally = hunt(Options::of_seed(1), 36);
    assert_eq!(failures(&tally), Vec::<String>::new());
    let Counts { applied, repeated, partial_changes, aborted, series, .. } = tally.transactions;
    let reached = [applied, repeated, partial_changes, aborted, series];
    assert!(!reached.contains(&0), "the runs miss a case: {:?}", tally.transactions);
    let Counts { trees, moved_trees, chunked, continued, tree_series, .. } = tally.transactions;
    let reached = [trees, moved_trees, chunked, continued, tree_series];
    assert!(!reached.contains(&0), "the runs miss a case: {:?}", tally.transactions);
    let WatchCounts {
        events,
        long_hashes,
        listings,
        too_old,
        from_edge,
        from_future,
        timed_expiries,
    } = tally.watches;
    let reached = [events, long_hashes, listings, too_old, from_edge, from_future, timed_expiries];
    assert!(!reached.contains(&0), "the runs miss a case: {:?}", tally.watches);
    let JobCounts { runs, elements, failovers, timeouts, messages, aborted, follow_ups, .. } =
        tally.jobs;
    let reached = [runs, elements, failovers, timeouts, messages, aborted, follow_ups];
    assert!(!reached.contains(&0), "the runs miss a case: {:?}", tally.jobs);
}

#[test]
fn seeds_with_high_databases_break_no_rule() {
    assert_eq!(failures(&hunt(Options::of_seed(1_000_000_000), 12)), Vec::<String>::new());
}

#[test]
fn seeds_with_standbys_complete_switchovers() {
    let reports =
        [40, 44, 47, 66, 122, 126, 144, 151].map(|seed| on_a_runner(Options::of_seed(seed)));
    assert_eq!(reports.iter().find_map(|report| report.violation.as_ref()), None);
    assert!(reports.iter().any(|report| report.switchovers > 0));
}

#[test]
fn seeds_with_an_upgrade_roll_servers_back() {
    let faults = FaultSet::NONE.with(Fault::Upgrade).with(Fault::Crash);
    let reports =
        [16, 55, 114, 197].map(|seed| on_a_runner(Options { faults, ..Options::of_seed(seed) }));
    assert_eq!(reports.iter().find_map(|report| report.violation.as_ref()), None);
    assert!(reports.iter().any(|report| report.rollbacks > 0));
}

#[test]
fn seeds_with_an_old_log_check_its_replay() {
    let faults = FaultSet::NONE.with(Fault::OldLog).with(Fault::Crash);
    let reports =
        [27, 28, 43, 48].map(|seed| on_a_runner(Options { faults, ..Options::of_seed(seed) }));
    assert_eq!(reports.iter().find_map(|report| report.violation.as_ref()), None);
    assert!(reports.iter().any(|report| report.checked_replays > 0));
}

#[test]
fn seeds_of_rare_cases_break_no_rule() {
    for seed in [
        1300000211, 1300000430, 1300002174, 770_282, 880_507, 881_621, 881_805, 990_055, 991_099,
        995_901, 2_100_168, 2_100_238, 3_100_020, 3_101_518, 3_103_091, 4_100_409, 5_018_057,
        6_029_743, 8_200_863, 726, 1600004326, 2000008198, 3200004420, 3200007011, 8700001547,
        8800016315, 9000003820, 9100002548, 9100007599, 9200008396, 9900014862, 9900025896,
        9900044811, 9900052734, 9900063361, 9900063956, 9900072067, 9900072223, 9900073442,
        9900075067, 9900076153, 9900072143, 9900077422, 9900078449, 9900079140, 9900082468,
        9900083260, 9900084020, 9900120166, 9900130158, 9900130549, 9900131694, 9900163964,
        9900301882, 9900302893, 9900307156,
    ] {
        assert_eq!(on_a_runner(Options::of_seed(seed)).violation, None, "seed {seed}");
    }
}

#[test]
fn one_minute_of_churn_causes_no_violation() {
    let options = Options { churn_us: Some(60_000_000), ..Options::of_seed(1) };
    let report = on_a_runner(options);
    assert_eq!(report.violation, None);
    assert!(report.simulated_us >= 60_000_000 && report.rounds >= 2, "{report:?}");
}

#[test]
fn same_seed_reproduces_the_same_run() {
    for seed in [3, 12] {
        let options = Options { trace: true, ..Options::of_seed(seed) };
        let one = on_a_runner(options);
        let other = on_a_runner(options);
        assert!(!one.trace.is_empty());
        assert_eq!(one.trace, other.trace);
        assert_eq!(one.fingerprint, other.fingerprint);
        let untraced = on_a_runner(Options { trace: false, ..options });
        assert_eq!(untraced.fingerprint, one.fingerprint, "looking changes nothing");
    }
    let fingerprint = |seed| on_a_runner(Options::of_seed(seed)).fingerprint;
    assert_ne!(fingerprint(3), fingerprint(4));
}

/// Those in the product take a build each: `cargo simulate --bug all`.
#[test]
fn planted_bugs_are_caught() {
    for name in ["ack-before-sync", "vote-not-synced", "damage-for-tear"] {
        let bug = Bug::named(name);
        assert!(bug.is_some() && catch(bug, None, &[1], 2).median().is_some(), "{name} was missed");
    }
}
