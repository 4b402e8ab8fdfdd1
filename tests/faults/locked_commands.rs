//! Tests `client lock` as a command wrapper. However the holder exits, no process of its command
//! may remain when the lock passes to the next holder. Signals, the terminal and the standard
//! streams must behave as with `flock` and `timeout`.

use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;

use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::signal::Signal::{self, *};
use nix::sys::signal::killpg;
use nix::unistd::Pid;
use support::cluster::{PATIENCE, TestCluster};
use support::process::{command, finish, is_alive, signal};
use support::terminal::Terminal;
use support::{eventually, skipped};

/// A command with four more processes: a plain child, one in its own session, an orphan in its own
/// session, and one that ignores all signals that it can.
const FAMILY: &str = r#"
    child='echo $$ >> pids; exec sleep 200'
    echo $PPID > supervisor; echo $$ > pids
    sh -c "$child" &
    setsid sh -c "$child" &
    (setsid sh -c "$child" &)
    sh -c "trap '' TERM INT HUP QUIT; $child" &
    until [ $(wc -l < pids) = 5 ]; do sleep 0.05; done
    : > ready; wait"#;

/// Fails if one of these still runs.
const NONE_LEFT: &str = "for pid in $(cat pids); do
    if grep -s '^State:.[^Z]' /proc/$pid/status; then exit 9; fi; done";

/// Short, as tests wait for it to pass, but enough for renewals on a crowded machine.
const SHORT: &str = "--ttl 9s";
const LONG: &str = "--ttl 10m";

/// The beginning of each command line: a new session, whatever the test runner's terminal is.
const DETACHED: &str = "env --default-signal setsid";

/// A lock, and a folder for its commands.
struct Job {
    lb: String,
    name: String,
    dir: PathBuf,
}

/// A cluster, if the programs for the tests are there.
fn cluster() -> Option<TestCluster> {
    let probe = Command::new("sh").args(["-c", &format!("{DETACHED} bash -c true")]).output();
    if !probe.is_ok_and(|output| output.status.success()) {
        let remedy = "Install bash, util-linux, and coreutils 8.31 or later";
        skipped("`client lock` as a wrapper", "bash, setsid or env is missing", remedy);
        return None;
    }
    Some(TestCluster::start(1))
}

impl Job {
    fn new(cluster: &TestCluster, name: &str) -> Job {
        let dir = cluster.cwd().join(name);
        fs::create_dir(&dir).unwrap();
        Job { lb: cluster.lb_client().to_string(), name: name.to_owned(), dir }
    }

    /// `words`, in a new session.
    fn command(&self, words: &str) -> Command {
        let words: Vec<&str> = DETACHED.split(' ').chain(words.split_whitespace()).collect();
        let mut command = command(words[0], &self.dir, &words[1..]);
        command.env("STORE_LB", &self.lb);
        command
    }

    /// `client lock` behind the words in `before`.
    fn lock_after(&self, before: &str, options: &str, script: &str) -> Command {
        let name = &self.name;
        let mut command =
            self.command(&format!("{before} client --timeout 60s lock {name} {options} -- sh -c"));
        command.arg(script);
        command
    }

    fn lock(&self, options: &str, script: &str) -> Command {
        self.lock_after("", options, script)
    }

    /// Starts a holder, and waits until its script has made the file `ready`.
    fn start(&self, has_terminal: bool, options: &str, script: &str) -> (Child, Option<Terminal>) {
        let started = match has_terminal {
            true => {
                let mut command = self.lock_after("--ctty", options, script);
                let (holder, terminal) = Terminal::start(&mut command, None);
                (holder, Some(terminal))
            }
            false => (self.lock(options, script).stderr(Stdio::null()).spawn().unwrap(), None),
        };
        self.read("ready");
        started
    }

    /// Waits for a file.
    fn read(&self, file: &str) -> String {
        eventually(&format!("{} has made `{file}`", self.name), PATIENCE, || {
            fs::read_to_string(self.dir.join(file)).map_err(|error| error.to_string())
        })
    }

    fn pid(&self, file: &str) -> u32 {
        self.read(file).trim().parse().unwrap()
    }

    fn remove(&self, file: &str) {
        fs::remove_file(self.dir.join(file)).unwrap();
    }

    fn is_held(&self) -> bool {
        let get = format!("client --timeout 60s get {}.lock", self.name);
        let finished = finish(&mut self.command(&get));
        assert!(finished.code <= 1, "{finished:#?}");
        finished.code == 0
    }

    fn assert_none_left(&self) {
        let pids = self.read("pids");
        let left: Vec<_> = pids.lines().filter(|pid| is_alive(pid.parse().unwrap())).collect();
        assert!(left.is_empty(), "{}: {left:?} of {pids:?} still run", self.name);
    }
}

impl Drop for Job {
    /// A failed test may have left processes, also stopped ones. They all work in its folder.
    fn drop(&mut self) {
        let Ok(dir) = self.dir.canonicalize() else { return };
        for process in fs::read_dir("/proc").unwrap().flatten() {
            let is_ours = fs::read_link(process.path().join("cwd")).is_ok_and(|cwd| cwd == dir);
            if let (true, Ok(pid)) = (is_ours, process.file_name().to_string_lossy().parse()) {
                signal(pid, SIGKILL);
            }
        }
    }
}

fn ended(child: &mut Child) -> ExitStatus {
    eventually("the client ends", PATIENCE, || child.try_wait().unwrap().ok_or("it runs".into()))
}

fn shows(terminal: &Terminal, text: &str) {
    eventually(&format!("the terminal shows `{text}`"), PATIENCE, || {
        let screen = terminal.screen();
        if screen.contains(text) { Ok(()) } else { Err(screen.clone()) }
    });
}

/// Who gets a signal.
#[derive(Clone, Copy, Debug)]
enum Whom {
    Client,
    ClientsGroup,
    Supervisor,
}

/// Sends the signal to a holder while the next client waits. That one must find no process left.
fn pass_on(job: &Job, has_terminal: bool, whom: Whom, sent: Signal) {
    let (mut holder, _terminal) = job.start(has_terminal, SHORT, FAMILY);
    let mut next = job.lock(LONG, NONE_LEFT).stderr(Stdio::null()).spawn().unwrap();
    let pid = holder.id();
    match whom {
        Whom::Client => signal(pid, sent),
        Whom::ClientsGroup => killpg(Pid::from_raw(pid as i32), sent).unwrap(),
        Whom::Supervisor => signal(job.pid("supervisor"), sent),
    }
    let found = ended(&mut next).code();
    signal(pid, SIGCONT);
    let status = ended(&mut holder);
    assert_eq!(found, Some(0), "{}: a process has run under the next holder", job.name);
    let expected = match (whom, sent) {
        (Whom::Client | Whom::ClientsGroup, SIGKILL) => None,
        (_, SIGSTOP) => Some(3),
        _ => Some(128 + sent as i32),
    };
    assert_eq!(status.code(), expected, "{}", job.name);
}

#[test]
fn no_process_is_left_for_the_next_holder() {
    let Some(cluster) = cluster() else { return };
    let of_client = [SIGKILL, SIGSTOP, SIGTERM, SIGINT, SIGHUP].map(|sent| (Whom::Client, sent));
    let others =
        [(Whom::ClientsGroup, SIGKILL), (Whom::ClientsGroup, SIGSTOP), (Whom::Supervisor, SIGKILL)];
    thread::scope(|scope| {
        for (whom, sent) in of_client.into_iter().chain(others) {
            for has_terminal in [false, true] {
                let job = Job::new(&cluster, &format!("{sent}-{whom:?}-terminal-{has_terminal}"));
                scope.spawn(move || pass_on(&job, has_terminal, whom, sent));
            }
        }
    });
}

#[test]
fn losing_the_lock_terminates_all_processes_after_a_warning() {
    let Some(mut cluster) = cluster() else { return };
    let script = format!("trap ': > warned' TERM; {FAMILY}");
    let jobs = ["deleted", "away", "stuck"].map(|name| Job::new(&cluster, name));
    let mut holders = jobs.each_ref().map(|job| job.start(true, SHORT, &script));
    cluster.client("--timeout 60s delete deleted.lock").expect(0);
    // The client has to do the work of this one.
    signal(jobs[2].pid("supervisor"), SIGSTOP);
    cluster.kill9("srv-1");
    for (job, (holder, terminal)) in jobs.iter().zip(&mut holders) {
        assert_eq!(ended(holder).code(), Some(3), "{}", job.name);
        job.assert_none_left();
        shows(terminal.as_ref().unwrap(), &format!("the lock `{}` is lost", job.name));
        assert_eq!(job.dir.join("warned").exists(), job.name != "stuck", "{}", job.name);
    }
}

#[test]
fn processes_that_outlive_the_command_keep_the_lock() {
    let Some(cluster) = cluster() else { return };
    let leaves =
        "setsid sh -c 'echo $$ > pids; : > ready; while [ -e ready ]; do sleep 0.05; done' &";

    let job = Job::new(&cluster, "waits");
    let script = format!("{leaves} until [ -e ready ]; do sleep 0.05; done; exit 7");
    let (mut holder, terminal) = job.start(true, LONG, &script);
    shows(&terminal.unwrap(), &format!("sh (pid {})", job.pid("pids")));
    assert!(job.is_held());
    job.remove("ready");
    assert_eq!(ended(&mut holder).code(), Some(7));
    assert!(!job.is_held());

    // If they are ended, the work is not done.
    let job = Job::new(&cluster, "ended");
    let (mut holder, terminal) = job.start(true, LONG, &script.replace("exit 7", "exit 0"));
    shows(terminal.as_ref().unwrap(), "--leave-running");
    signal(holder.id(), SIGTERM);
    assert_eq!(ended(&mut holder).code(), Some(143));
    job.assert_none_left();

    let job = Job::new(&cluster, "daemon");
    let (mut holder, _) = job.start(false, &format!("{LONG} --leave-running"), &script);
    let outcome = (ended(&mut holder).code(), job.is_held(), is_alive(job.pid("pids")));
    assert_eq!(outcome, (Some(7), false, true));
}

#[test]
fn each_signal_is_forwarded_once_and_the_command_may_continue() {
    let Some(cluster) = cluster() else { return };
    let script = "for name in INT HUP TERM USR1; do trap \"echo $name >> got\" $name; done
        : > got; : > ready; while [ -e ready ]; do sleep 0.05; done 2> /dev/null";
    for has_terminal in [false, true] {
        let job = Job::new(&cluster, &format!("terminal-{has_terminal}"));
        let (mut holder, terminal) = job.start(has_terminal, LONG, script);
        let mut expected = String::new();
        let mut gets = |name: &str| {
            expected += &format!("{name}\n");
            eventually("the signal arrives", PATIENCE, || match job.read("got") {
                got if got == expected => Ok(()),
                got => Err(format!("{got:?}, not {expected:?}")),
            });
        };
        let _terminal = terminal.map(|mut terminal| {
            terminal.types("\x03");
            gets("INT");
            terminal
        });
        for sent in [SIGUSR1, SIGINT, SIGHUP, SIGTERM] {
            signal(holder.id(), sent);
            gets(&sent.as_str()[3..]);
        }
        assert!(job.is_held());
        job.remove("ready");
        assert_eq!(ended(&mut holder).code(), Some(0));
    }
}

#[test]
fn shell_job_control_works_on_a_locked_command() {
    let Some(cluster) = cluster() else { return };
    let job = Job::new(&cluster, "job");
    let scripts = [
        ("ask.sh", ": > ready; read word; echo \"got $word\""),
        ("loop.sh", "client lock job --ttl 10m -- sh -c ': > second; exec sleep 200'; : > went-on"),
        ("family.sh", FAMILY),
    ];
    scripts.iter().for_each(|(name, text)| fs::write(job.dir.join(name), text).unwrap());
    let mut shell = job.command("--ctty bash --norc --noediting -i");
    let (mut shell, mut terminal) = Terminal::start(shell.env("HISTFILE", ""), None);

    // The command reads the keyboard, also in a pipeline, and after Ctrl-Z and `fg`.
    terminal.types("client lock job --ttl 10m -- sh ask.sh | tr a-z A-Z\n");
    job.read("ready");
    terminal.types("\x1a");
    shows(&terminal, "Stopped");
    terminal.types("fg; echo first=$?\nyes\n");
    shows(&terminal, "GOT YES");
    shows(&terminal, "first=0");

    // Ctrl-C ends the script around the client, too.
    terminal.types("bash loop.sh\n");
    job.read("second");
    terminal.types("\x03");
    eventually("it is released", PATIENCE, || (!job.is_held()).ok_or("no".into()));
    terminal.types("echo second=$?\n");
    shows(&terminal, "second=130");
    assert!(!job.dir.join("went-on").exists());

    // A job that stays stopped loses the lock, and its processes.
    job.remove("ready");
    terminal.types(&format!("client lock job {SHORT} -- sh family.sh\n"));
    job.read("ready");
    terminal.types("\x1a");
    finish(&mut job.lock(LONG, NONE_LEFT)).expect(0);
    terminal.types("fg; exit $?\n");
    assert_eq!(ended(&mut shell).code(), Some(3));
}

#[test]
fn the_command_inherits_what_it_would_without_the_lock() {
    let Some(cluster) = cluster() else { return };
    let job = Job::new(&cluster, "job");
    // Only the standard signals: the C library does as it likes with the first real-time ones.
    let script = r#"look() {
            echo input | "$@" sh -c 'cat; ls /proc/$$/fd' 7< /dev/null
            nohup "$@" grep -E '^Sig(Blk|Ign)' /proc/self/status | sed -E 's/.{9}(.{7})$/\1/'
        }
        look; echo and; look client lock job --ttl 10m --"#;
    let seen = finish(job.command("sh -c").arg(script)).expect(0).says("SigIgn:\t0000001").out;
    let (plain, locked) = seen.split_once("and\n").unwrap();
    assert_eq!(plain, locked);

    finish(&mut job.lock_after("env --ignore-signal=CHLD", LONG, "exit 7")).expect(7);
    finish(&mut job.lock(LONG, "kill -40 $$")).expect(168);
    let lock = "client lock job --ttl 10m --";
    finish(&mut job.command(&format!("{lock} nothing-like-this"))).expect(127).complains("cannot");
    finish(&mut job.command(&format!("{lock} /"))).expect(126).complains("cannot run /");
    assert!(!job.is_held());

    // As with `timeout`, `kill -INT` also works for a background job of a script.
    let waits = ": > ready; exec sleep 200";
    let mut holder = job.lock_after("env --ignore-signal=INT", LONG, waits).spawn().unwrap();
    job.read("ready");
    signal(holder.id(), SIGINT);
    assert_eq!(ended(&mut holder).code(), Some(130));
}

/// Standard errors that take no message: a pipe without a reader, a full disk, and a full pipe. The
/// last one needs its reader.
fn deaf_streams() -> ([Stdio; 3], io::PipeReader) {
    let closed = io::pipe().unwrap().1;
    let disk = fs::File::options().write(true).open("/dev/full").unwrap();
    let (reader, mut full) = io::pipe().unwrap();
    let bytes = fcntl(&full, FcntlArg::F_GETPIPE_SZ).unwrap();
    full.write_all(&vec![b'.'; bytes as usize]).unwrap();
    ([closed.into(), disk.into(), full.into()], reader)
}

#[test]
fn unwritable_stderr_does_not_change_the_outcome() {
    let Some(cluster) = cluster() else { return };
    let job = Job::new(&cluster, "job");
    // Those who wait for a dead client at the head of the queue have time to say so.
    let (streams, _reader) = deaf_streams();
    for stream in streams {
        finish(job.command("sh -c").arg("echo dead | client set job.queue -")).expect(0);
        let mut waiter = job.lock(LONG, "exit 7").stderr(stream).spawn().unwrap();
        assert_eq!(ended(&mut waiter).code(), Some(7));
    }
    let (streams, _reader) = deaf_streams();
    for stream in streams {
        let mut missing = job.command("client lock job --ttl 10m -- nothing-like-this");
        assert_eq!(ended(&mut missing.stderr(stream).spawn().unwrap()).code(), Some(127));
    }
    let (streams, _reader) = deaf_streams();
    for stream in streams {
        let mut loser = job.lock(LONG, "client delete job.lock > /dev/null");
        assert_eq!(ended(&mut loser.stderr(stream).spawn().unwrap()).code(), Some(3));
    }
}
