//! What makes `.ci/run` red, and what it repeats. The script and `.ci/attempt` are the real ones.
//! `step.sh` stands in for the steps, and `stand_in.rs` for the tests.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::NamedTempFile;

use crate::{ROOT, Repository, outcome};
use support::has;

/// The programs that the gate calls.
const STEPS: [&str; 17] = [
    ".ci/install",
    ".ci/lint",
    "benches/instructions",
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

const LISTED: &str = "!! REPEATED after a deadline of the harness: ";

struct Gate(Repository);

/// One run of the gate.
#[derive(Debug)]
struct Run {
    is_green: bool,
    printed: String,
    /// A line for each step and test that has begun.
    played: String,
}

impl Gate {
    fn new() -> Option<Gate> {
        if !has(&["bash", "python3", "renice"], "the verdicts of the gate") {
            return None;
        }
        let repository = Repository::with(&["run", "attempt", "path.sh"]);
        for step in STEPS {
            repository.link("tests/gate/step.sh", step);
        }
        for module in ["deadline", "memcached", "missing", "waiting"] {
            repository.link(&format!("tests/support/src/{module}.rs"), &format!("src/{module}.rs"));
        }
        repository.link("tests/gate/stand_in.rs", "src/lib.rs");
        let package = "[package]\nname = 'stand-in'\nedition = '2024'\n[lib]\ndoctest = false\n";
        repository.write("Cargo.toml", &format!("{package}[workspace]\n"));
        let lock = "version = 4\n\n[[package]]\nname = \"stand-in\"\nversion = \"0.0.0\"\n";
        repository.write("Cargo.lock", lock);
        Some(Gate(repository))
    }

    fn run(&self, variables: &[(&str, &str)]) -> Run {
        let played = NamedTempFile::new().unwrap();
        let mut gate = Command::new(self.0.path().join(".ci/run"));
        gate.envs(variables.iter().copied()).env("PLAYED", played.path());
        gate.env("REAL_CARGO", env!("CARGO")).env("CARGO_TARGET_DIR", self.0.path().join("target"));
        // The gate is strict by itself.
        let (is_green, printed) = outcome(gate.env_remove("CI"));
        assert_eq!(printed.contains("All passed"), is_green, "{printed}");
        Run { is_green, printed, played: fs::read_to_string(played).unwrap() }
    }

    /// Runs the gate with each fault of the safety test, side by side.
    fn with_each(&self, faults: &[&str], is_right: impl Fn(&Run) -> bool + Sync) {
        std::thread::scope(|scope| {
            for fault in faults {
                scope.spawn(|| {
                    let run = self.run(&[("FAULT", fault)]);
                    assert!(is_right(&run), "{}:\n{}\n{}", *fault, run.played, run.printed);
                });
            }
        });
    }
}

impl Run {
    fn times(&self, begin: &str) -> usize {
        self.played.lines().filter(|line| line.starts_with(begin)).count()
    }

    fn listed(&self) -> Vec<&str> {
        self.printed.lines().filter_map(|line| line.strip_prefix(LISTED)).collect()
    }
}

/// Each of these would pass the second time.
#[test]
fn a_failing_safety_test_makes_the_gate_red_and_is_not_repeated() {
    let Some(gate) = Gate::new() else { return };
    let faults = [
        "lost write",
        "lost write always",
        "replicas differ",
        "replicas differ, and the last look is late",
        "lost write beside a deadline",
        "deadline, and another test loses a write",
        "a node panics before a deadline",
        "half an answer",
        "crash",
        "skip",
        "skip in a thread that nobody asks",
    ];
    gate.with_each(&faults, |run| {
        let ends_at_once = run.times("safety") == 1 && run.times("tests/") == 0;
        !run.is_green && ends_at_once && run.listed().is_empty()
    });
    let run = gate.run(&[("FAULT", "hang"), ("STORE_TEST_LIMIT_SECONDS", "1")]);
    assert!(!run.is_green && run.times("safety") <= 1, "{run:#?}");
    assert!(run.printed.contains("has not ended within 1 s"), "{run:#?}");
}

#[test]
fn a_deadline_of_the_harness_is_repeated_once_and_listed() {
    let Some(gate) = Gate::new() else { return };
    let is_repeated = |run: &Run| {
        run.times("safety") == 2 && run.times("other") == 1 && run.listed() == ["safety"]
    };
    let faults = ["no leader", "no leader in a thread", "no answer"];
    gate.with_each(&faults, |run| run.is_green && is_repeated(run));
    gate.with_each(&["no leader always"], |run| !run.is_green && is_repeated(run));

    let suite = "tests/clients/run_redis";
    for (codes, is_green) in [("75 0", true), ("75 75 0", false), ("75 1 0", false)] {
        let run = gate.run(&[("STEP", suite), ("CODES", codes)]);
        assert_eq!((run.is_green, run.times(suite), run.listed()), (is_green, 2, vec![suite]));
    }
}

#[test]
fn any_step_that_fails_once_makes_the_gate_red() {
    let Some(gate) = Gate::new() else { return };
    let green = gate.run(&[]);
    assert!(green.is_green && green.listed().is_empty(), "{green:#?}");
    for program in STEPS {
        assert_ne!(green.times(program.trim_start_matches("target/tools/bin/")), 0, "{program}");
    }
    for step in green.played.lines() {
        let run = gate.run(&[("STEP", step), ("CODES", "1")]);
        assert!(!run.is_green && run.listed().is_empty(), "{step}: {run:#?}");
    }
}

#[test]
fn the_gate_calls_the_readme_s_command() {
    let Some(gate) = Gate::new() else { return };
    let readme = fs::read_to_string(Path::new(ROOT).join("README.md")).unwrap();
    let line = readme.lines().find(|line| line.starts_with("$ cargo test")).unwrap();
    let command = line[2..].split('#').next().unwrap().trim();
    let run = gate.run(&[]);
    assert!(run.played.lines().any(|line| line == command), "no `{command}` in {run:#?}");
}

#[test]
fn a_test_names_what_it_leaves_out_and_fails_for_that_only_in_ci() {
    let Some(gate) = Gate::new() else { return };
    for (ci, passes) in [("", true), ("true", false)] {
        let played = NamedTempFile::new().unwrap();
        let mut cargo = Command::new(env!("CARGO"));
        cargo.arg("test").current_dir(gate.0.path()).env("CARGO_TARGET_DIR", "target");
        cargo.env("FAULT", "skip").env("PLAYED", played.path()).env("CI", ci);
        let (has_passed, printed) = outcome(&mut cargo);
        assert_eq!(has_passed, passes, "{printed}");
        assert!(printed.contains("SKIPPED: a part (not installed: no-such-program)"), "{printed}");
    }
}
