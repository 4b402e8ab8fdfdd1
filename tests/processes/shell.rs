//! Tests `client shell` on a terminal, including completion and history.

use std::fs;
use std::path::Path;
use std::process::Child;

use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::process::{client_program, command};
use support::terminal::Terminal;

/// A shell, and who sits in front of it.
struct Typist {
    shell: Child,
    terminal: Terminal,
}

impl Typist {
    fn sit_down(cluster: &TestCluster, home: &Path) -> Typist {
        let lb = cluster.lb_client().to_string();
        let mut shell = command(client_program(), cluster.cwd(), &["shell", "--lb", &lb]);
        let (shell, terminal) = Terminal::start(shell.env("HOME", home).env("TERM", "xterm"), None);
        let mut typist = Typist { shell, terminal };
        typist.sees("store> ");
        typist
    }

    /// Waits for a text, and forgets all up to there.
    fn sees(&mut self, text: &str) {
        eventually(text, PATIENCE, || {
            let mut screen = self.terminal.screen();
            let at = screen.find(text).ok_or_else(|| format!("{:?}", *screen))?;
            screen.drain(..at + text.len());
            Ok(())
        });
    }

    fn types(&mut self, keys: &str) {
        self.terminal.types(keys);
    }

    fn leaves(mut self) {
        self.types("quit\r");
        assert!(self.shell.wait().unwrap().success());
    }
}

#[test]
fn shell_completes_lines_and_saves_history() {
    const UP: &str = "\x1b[A";
    let cluster = TestCluster::start(1);
    cluster.wait_for_leader(PATIENCE);
    let home = tempfile::TempDir::new().unwrap();
    let mut typist = Typist::sit_down(&cluster, home.path());
    typist.types("app\tgreeting !\r");
    typist.sees("not stored: there is no `greeting`");
    typist.sees("store> ");
    typist.types("se\tgreeting hello\r");
    typist.sees("Success");
    typist.sees("store> ");
    typist.types(&format!("{UP}{UP}\r"));
    typist.sees("Success");
    typist.sees("store> ");
    typist.types(" set secret x\r");
    typist.sees("Success");
    typist.sees("store> ");
    typist.leaves();
    cluster.client("get greeting").expect(0).says("greeting hello!");

    let mut typist = Typist::sit_down(&cluster, home.path());
    typist.types(&format!("{UP}{UP}\r"));
    typist.sees("Success");
    typist.sees("store> ");
    typist.leaves();
    cluster.client("get greeting").expect(0).says("greeting hello!!");
    let remembered = fs::read_to_string(home.path().join(".store_history")).unwrap();
    assert!(remembered.contains("set greeting hello") && !remembered.contains("secret"));
}

#[test]
fn lines_that_are_pasted_together_run_one_by_one() {
    let cluster = TestCluster::start(1);
    cluster.wait_for_leader(PATIENCE);
    let home = tempfile::TempDir::new().unwrap();
    let mut typist = Typist::sit_down(&cluster, home.path());
    typist.types("\x1b[200~set a 1\r set secret 2\r# a comment\rSet c 3\x1b[201~\r");
    (0..3).for_each(|_| typist.sees("Success"));
    typist.sees("store> ");
    typist.leaves();
    assert_eq!(cluster.client("get a secret c").expect(0).out, "a 1\nsecret 2\nc 3\n");
    let remembered = fs::read_to_string(home.path().join(".store_history")).unwrap();
    assert!(remembered.contains("set a 1\n") && !remembered.contains("secret"), "{remembered}");
}

#[test]
fn lines_that_are_typed_ahead_all_run() {
    let cluster = TestCluster::start(1);
    cluster.wait_for_leader(PATIENCE);
    let home = tempfile::TempDir::new().unwrap();
    let mut typist = Typist::sit_down(&cluster, home.path());
    typist.types(&format!("set n 0\r{}get n\r", "incr n 1\r".repeat(200)));
    typist.sees("n 200");
    typist.leaves();
}

#[test]
fn shell_runs_redis_syntax_with_redis_semantics() {
    let cluster = TestCluster::start(1);
    cluster.wait_for_leader(PATIENCE);
    let home = tempfile::TempDir::new().unwrap();
    let mut typist = Typist::sit_down(&cluster, home.path());
    for (line, reply) in [
        ("SET lock \"held by me\" NX", "OK"),
        ("SET lock mine NX", "(nil)"),
        ("set lock mine px 500 nx", "(nil)"),
        ("DECR n", "(integer) -1"),
        ("set -- text mine NX", "Success"),
    ] {
        typist.types(&format!("{line}\r"));
        typist.sees(reply);
        typist.sees("store> ");
    }
    typist.leaves();
    assert_eq!(cluster.client("get lock text").expect(0).out, "lock held by me\ntext mine NX\n");
}
