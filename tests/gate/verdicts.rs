//! Tests the conditions under which `.ci/run` and `.ci/release` fail. The tests use the real
//! versions of these scripts and of `.ci/watchdog`, with `step.sh` as a stub for each step.

use std::fs;
use std::path::Path;
use std::process::Command;

use support::has;
use tempfile::NamedTempFile;

use crate::{ROOT, Repository, outcome};

/// The programs that the scripts call.
const STEPS: [&str; 23] = [
    ".ci/install",
    ".ci/lint",
    "benches/run",
    "packaging/build",
    "target/debug/simulator",
    "target/tools/bin/cargo",
    "target/tools/bin/mdbook",
    "tests/browser/install",
    "tests/browser/run.mjs",
    "tests/clients/collectd",
    "tests/clients/install",
    "tests/clients/memcached_tests",
    "tests/clients/run",
    "tests/clients/run_migration",
    "tests/clients/run_outages",
    "tests/clients/run_producers",
    "tests/clients/run_queues",
    "tests/clients/run_restarts",
    "tests/clients/run_redis",
    "tests/clients/run_shards",
    "tests/clients/run_forwarding",
    "tests/clients/run_watch",
    "tests/packages/image",
];

const SCRIPTS: [&str; 2] = ["run", "release"];

const TESTS: &str = "cargo test --workspace";

struct Gate(Repository);

/// One run of the gate.
#[derive(Debug)]
struct Run {
    is_green: bool,
    printed: String,
    /// A line for each step that has begun.
    played: String,
}

impl Gate {
    fn new() -> Option<Gate> {
        if !has(&["bash", "python3"], "the verdicts of the gate") {
            return None;
        }
        let repository = Repository::with(&[
            "run",
            "release",
            "advisories",
            "steps.sh",
            "suites.sh",
            "watchdog",
            "path.sh",
        ]);
        for step in STEPS {
            repository.link("tests/gate/step.sh", step);
        }
        Some(Gate(repository))
    }

    /// Runs a script of `.ci` with its arguments, such as `release lints`.
    fn run(&self, line: &str, variables: &[(&str, &str)]) -> Run {
        let played = NamedTempFile::new().unwrap();
        let mut words = line.split(' ');
        let mut gate = Command::new(self.0.path().join(".ci").join(words.next().unwrap()));
        gate.args(words).envs(variables.iter().copied()).env("PLAYED", played.path());
        // The gate is strict by itself.
        let (is_green, printed) = outcome(gate.env_remove("CI").env_remove("STORE_PROGRAMS"));
        assert_eq!(printed.contains("All passed"), is_green, "{printed}");
        Run { is_green, printed, played: fs::read_to_string(played).unwrap() }
    }

    /// The steps of a run without faults, a line each.
    fn steps(&self, line: &str) -> String {
        let run = self.run(line, &[]);
        assert!(run.is_green, "{run:#?}");
        run.played
    }
}

impl Run {
    fn times(&self, step: &str) -> usize {
        self.played.lines().filter(|line| *line == step).count()
    }
}

#[test]
fn failing_step_fails_the_gate_without_a_retry() {
    let Some(gate) = Gate::new() else { return };
    let mut played = String::new();
    for script in SCRIPTS {
        let steps = gate.steps(script);
        for step in steps.lines() {
            let run = gate.run(script, &[("STEP", step), ("FAULT", "exit 1")]);
            assert!(!run.is_green && run.times(step) == 1, "{step}: {run:#?}");
        }
        played += &steps;
    }
    for program in STEPS.map(|path| path.trim_start_matches("target/tools/bin/")) {
        assert!(played.lines().any(|line| line.split(' ').next() == Some(program)), "{program}");
    }
}

#[test]
fn tests_skipped_by_one_step_run_in_another() {
    let Some(gate) = Gate::new() else { return };
    let played = SCRIPTS.map(|script| gate.steps(script)).concat();
    for suite in ["faults", "shipping"] {
        let command = format!("{TESTS} --test {suite} -- ");
        let steps = Vec::from_iter(played.lines().filter_map(|line| line.strip_prefix(&command)));
        let runs_the_rest = |step: &&str| step.split(' ').all(|word| word.starts_with("--skip="));
        assert!(steps.iter().any(runs_the_rest), "{steps:#?}");
        let filters = Vec::from_iter(steps.iter().flat_map(|step| step.split(' ')));
        for skipped in filters.iter().filter_map(|filter| filter.strip_prefix("--skip=")) {
            assert!(filters.contains(&skipped), "no step runs {skipped}");
        }
    }
}

#[test]
fn release_runs_named_parts_and_rejects_unknown_ones() {
    let Some(gate) = Gate::new() else { return };
    assert_eq!(
        gate.steps("release browser"),
        ".ci/install\ncargo build-shipped\ntests/browser/install\ntests/browser/run.mjs\n"
    );
    let run = gate.run("release browser lint", &[]);
    assert!(!run.is_green && run.played.is_empty(), "{run:#?}");
    assert!(run.printed.contains("no part 'lint'") && run.printed.contains(" lints "), "{run:#?}");
}

#[test]
fn the_advisory_check_tells_a_finding_from_an_unreachable_database() {
    let Some(gate) = Gate::new() else { return };
    for (failing_step, status) in
        [("", 0), ("cargo deny --locked check advisories", 1), ("cargo deny fetch db", 3)]
    {
        let played = NamedTempFile::new().unwrap();
        let mut check = Command::new(gate.0.path().join(".ci/advisories"));
        check.envs([("STEP", failing_step), ("FAULT", "exit 2")]).env("PLAYED", played.path());
        let output = check.output().unwrap();
        assert_eq!(output.status.code(), Some(status), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("NOT CHECKED"), status == 3);
    }
}

#[test]
fn crashed_hung_or_skipped_tests_fail_the_gate() {
    let Some(gate) = Gate::new() else { return };
    for (fault, limit_s, complaint) in [
        ("kill -KILL $$", "600", "has failed with code -9"),
        ("echo '!! SKIPPED: a part' >&2", "600", "has left something out"),
        ("echo running 0 tests", "600", "has run no test"),
        ("exec sleep 600", "1", "has not ended within 1 s"),
    ] {
        let run = gate.run(
            "run",
            &[("STEP", TESTS), ("FAULT", fault), ("STORE_TEST_LIMIT_SECONDS", limit_s)],
        );
        assert!(!run.is_green && run.printed.contains(complaint), "{run:#?}");
    }
}

#[test]
fn gate_runs_the_readme_command_in_ci_mode_on_its_own_build() {
    let Some(gate) = Gate::new() else { return };
    let readme = fs::read_to_string(Path::new(ROOT).join("README.md")).unwrap();
    let line = readme.lines().find(|line| line.starts_with("$ cargo test")).unwrap();
    assert_eq!(line[2..].split('#').next().unwrap().trim(), TESTS);
    let run =
        gate.run("run", &[("STEP", TESTS), ("FAULT", "[[ $CI == true && ! -v STORE_PROGRAMS ]]")]);
    assert!(run.is_green && run.times(TESTS) == 1, "{run:#?}");
}

#[test]
fn release_runs_the_fault_suite_once_on_packaged_binaries() {
    let Some(gate) = Gate::new() else { return };
    let step = format!("{TESTS} --test faults");
    let run = gate.run(
        "release",
        &[("STEP", &step), ("FAULT", "[[ $STORE_PROGRAMS == */target/packaged ]]")],
    );
    assert!(run.is_green && run.times(&step) == 1, "{run:#?}");
}

#[test]
fn faults_and_real_clients_get_the_release_build() {
    let Some(gate) = Gate::new() else { return };
    let kinds = ["--test faults -- ", "--test shipping -- ", "clients/run", "benches/run outages"];
    let check = ("FAULT", "[[ $STORE_PROGRAMS == */target/release ]]");
    let played = gate.steps("release");
    let steps =
        Vec::from_iter(played.lines().filter(|step| kinds.iter().any(|it| step.contains(it))));
    assert!(!steps.is_empty(), "{played}");
    for step in steps {
        let run = gate.run("release", &[("STEP", step), check]);
        assert!(run.is_green && run.times(step) == 1, "{run:#?}");
    }
}

#[test]
fn skipped_test_is_reported_and_fails_only_in_ci() {
    let test = "verdicts::faults_and_real_clients_get_the_release_build";
    for (ci, passes) in [("", true), ("true", false)] {
        let mut without_programs = Command::new(std::env::current_exe().unwrap());
        without_programs.args(["--exact", test]).env("PATH", "").env("CI", ci);
        let (has_passed, printed) = outcome(&mut without_programs);
        assert_eq!(has_passed, passes, "{printed}");
        assert!(printed.contains("SKIPPED: the verdicts of the gate"), "{printed}");
    }
}
