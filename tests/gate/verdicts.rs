//! What makes `.ci/run` red. The script and `.ci/watchdog` are the real ones, and `step.sh` stands
//! in for the steps.

use std::fs;
use std::path::Path;
use std::process::Command;

use support::has;
use tempfile::NamedTempFile;

use crate::{ROOT, Repository, outcome};

/// The programs that the gate calls.
const STEPS: [&str; 19] = [
    ".ci/install",
    ".ci/lint",
    "benches/instructions",
    "benches/outages",
    "target/debug/simulator",
    "target/tools/bin/cargo",
    "target/tools/bin/git",
    "target/tools/bin/mdbook",
    "tests/browser/install",
    "tests/browser/run.mjs",
    "tests/clients/collectd",
    "tests/clients/install",
    "tests/clients/memcached_tests",
    "tests/clients/run",
    "tests/clients/run_move",
    "tests/clients/run_queues",
    "tests/clients/run_restarts",
    "tests/clients/run_redis",
    "tests/clients/run_watch",
];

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
        let repository = Repository::with(&["run", "watchdog", "path.sh"]);
        for step in STEPS {
            repository.link("tests/gate/step.sh", step);
        }
        Some(Gate(repository))
    }

    fn run(&self, variables: &[(&str, &str)]) -> Run {
        let played = NamedTempFile::new().unwrap();
        let mut gate = Command::new(self.0.path().join(".ci/run"));
        gate.envs(variables.iter().copied()).env("PLAYED", played.path());
        // The gate is strict by itself.
        let (is_green, printed) = outcome(gate.env_remove("CI").env_remove("STORE_PROGRAMS"));
        assert_eq!(printed.contains("All passed"), is_green, "{printed}");
        Run { is_green, printed, played: fs::read_to_string(played).unwrap() }
    }
}

impl Run {
    fn times(&self, step: &str) -> usize {
        self.played.lines().filter(|line| *line == step).count()
    }
}

#[test]
fn any_step_that_fails_makes_the_gate_red_and_is_not_repeated() {
    let Some(gate) = Gate::new() else { return };
    let green = gate.run(&[]);
    assert!(green.is_green, "{green:#?}");
    for program in STEPS.map(|path| path.trim_start_matches("target/tools/bin/")) {
        assert!(green.played.lines().any(|line| line.starts_with(program)), "{program}");
    }
    for step in green.played.lines() {
        let run = gate.run(&[("STEP", step), ("FAULT", "exit 1")]);
        assert!(!run.is_green && run.times(step) == 1, "{step}: {run:#?}");
    }
}

#[test]
fn tests_that_crash_hang_or_leave_something_out_make_the_gate_red() {
    let Some(gate) = Gate::new() else { return };
    for (fault, limit_s, complaint) in [
        ("kill -KILL $$", "600", "has failed with code -9"),
        ("echo '!! SKIPPED: a part' >&2", "600", "has left something out"),
        ("exec sleep 600", "1", "has not ended within 1 s"),
    ] {
        let run =
            gate.run(&[("STEP", TESTS), ("FAULT", fault), ("STORE_TEST_LIMIT_SECONDS", limit_s)]);
        assert!(!run.is_green && run.printed.contains(complaint), "{run:#?}");
    }
}

#[test]
fn the_gate_calls_the_readme_s_command_strictly_and_on_its_own_build() {
    let Some(gate) = Gate::new() else { return };
    let readme = fs::read_to_string(Path::new(ROOT).join("README.md")).unwrap();
    let line = readme.lines().find(|line| line.starts_with("$ cargo test")).unwrap();
    assert_eq!(line[2..].split('#').next().unwrap().trim(), TESTS);
    let run = gate.run(&[("STEP", TESTS), ("FAULT", "[[ $CI == true && ! -v STORE_PROGRAMS ]]")]);
    assert!(run.is_green && run.times(TESTS) == 1, "{run:#?}");
}

#[test]
fn faults_and_real_clients_get_the_release_build() {
    let Some(gate) = Gate::new() else { return };
    let faults = "cargo test --workspace --test faults";
    for step in [faults, "tests/clients/run_queues", "benches/outages --check"] {
        let run =
            gate.run(&[("STEP", step), ("FAULT", "[[ $STORE_PROGRAMS == */target/release ]]")]);
        assert!(run.is_green && run.times(step) == 1, "{run:#?}");
    }
}

#[test]
fn a_test_names_what_it_leaves_out_and_fails_for_that_only_in_ci() {
    let test = "verdicts::faults_and_real_clients_get_the_release_build";
    for (ci, passes) in [("", true), ("true", false)] {
        let mut without_programs = Command::new(std::env::current_exe().unwrap());
        without_programs.args(["--exact", test]).env("PATH", "").env("CI", ci);
        let (has_passed, printed) = outcome(&mut without_programs);
        assert_eq!(has_passed, passes, "{printed}");
        assert!(printed.contains("SKIPPED: the verdicts of the gate"), "{printed}");
    }
}
