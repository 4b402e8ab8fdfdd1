//! Tests commands that root runs on the directory of a service that runs as another user. After any
//! such command, all files must still belong to the service, and the service must start again.
//!
//! Requires root, `ip` and `nft`.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use nix::sys::signal::Signal;
use support::background::Background;
use support::foreground::Foreground;
use support::network::Network;
use support::process::{Finished, command, finish_in_time, run, store_program};

/// The id of the service's user and group. It is outside the range of login accounts.
const SERVICE: u32 = 64_321;

/// The state of the service when root runs a command.
#[derive(Clone, Copy, PartialEq)]
enum State {
    Running,
    Stopped,
    /// It was killed after a write, so Redis's files are stale.
    Killed,
    /// Its directory is empty, as on a new machine.
    Empty,
}

use State::{Empty, Killed, Running, Stopped};

/// Root's shell lines, with their exit status. They run in a directory that only root can enter,
/// which holds `dump.rdb` and `monday.backup`. `$DIR` is the service's `dir`.
const CASES: &[(State, &str, i32)] = &[
    (Stopped, "store up --servers 1 --dir $DIR", 0),
    (Stopped, "store redis-server --dir $DIR --appendonly yes --daemonize yes", 0),
    (Running, "store addlb --name lb-2 --cport 5012 --sport 5011 --dir $DIR", 0),
    (Running, "store addsrv --dir $DIR && store removesrv srv-2 --force --dir $DIR", 0),
    (Running, "store stop srv-1 --dir $DIR && store start srv-1 --dir $DIR", 0),
    (Running, "store pre-stop --wait 0s --dir $DIR", 0),
    (Running, "store restart --all --force --dir $DIR", 0),
    (Running, "store down --dir $DIR", 0),
    (Killed, "store down --dir $DIR", 0),
    (Killed, "cd $DIR && store down", 0),
    (Stopped, "store restore dump.rdb --replace --dir $DIR", 0),
    (Stopped, "cp dump.rdb $DIR && cd $DIR && store restore dump.rdb --replace", 0),
    (Stopped, "rm -r $DIR/store-data/srv-1 && store restore dump.rdb --replace --dir $DIR", 0),
    (
        Stopped,
        "store restore /dev/null --replace --dir $DIR && \
         store restore $DIR/store-data/replaced-1 --replace --dir $DIR",
        0,
    ),
    (Stopped, "store restore monday.backup --dir $DIR/new-data", 0),
    (Empty, "store restore monday.backup --dir $DIR", 0),
    (Empty, "store restore - --dir $DIR/store-data < monday.backup", 0),
    (Stopped, "store recover $DIR/store-data/srv-1 --i-understand-data-may-be-lost", 0),
    (Stopped, "store recover $DIR/store-data/srv-1 --rehearse --into $DIR/copy", 0),
    (Stopped, "store recover $DIR/store-data/srv-1 --rehearse && test -O rehearsal-data", 0),
    (Running, "store backup $DIR/tuesday.backup --dir $DIR", 0),
    (Running, "store backup own.backup --dir $DIR && test -O own.backup", 0),
    (Stopped, "store backup $DIR/dump.rdb --rdb redis --force --from monday.backup", 0),
    (Running, "store status --dir $DIR && store doctor --dir $DIR", 0),
    (Running, "store config set keep 3 --dir $DIR && store user list --dir $DIR", 0),
    (Running, "store reset-time --dir $DIR && store clear-rivals --dir $DIR", 0),
    (Running, "store shards form --dir $DIR", 0),
    (Running, "store switchover srv-1 --dir $DIR && store transfer srv-1 --dir $DIR", 0),
    (Running, "store removelb lb-1 --dir $DIR", 1),
    (Running, "store migrate --from dump.rdb --dir $DIR", 0),
    (Running, "cd $DIR && store healthcheck", 0),
    (Killed, "store log srv-1 --dir $DIR && store keystore srv-1 --dir $DIR", 0),
    (Killed, "store verify $DIR", 0),
];

/// The commands that take no data directory.
const WITHOUT_DIRECTORY: [&str; 2] = ["completions", "man"];

/// The command that [`root_runs_a_fixed_server_as_its_owner`] covers.
const FIXED_SERVER: &str = "run";

/// A machine with the directories `service` and `root`, and a network of its own.
struct Machine {
    // Declared first, so that its processes end before their network does.
    home: Background,
    _network: Network,
}

impl Machine {
    fn new() -> Option<Machine> {
        let network = Network::create_or_skip(1, "root's commands on a service's directory")?;
        let machine = Machine { home: Background::new(), _network: network };
        let cwd = machine.home.cwd();
        fs::set_permissions(cwd, Permissions::from_mode(0o755)).unwrap();
        // The service's user may be unable to reach the build directory.
        fs::copy(store_program(), cwd.join("store")).unwrap();
        let directories = format!("mkdir -m 700 root service && chown {SERVICE}:{SERVICE} service");
        run("sh", cwd, &["-c", &directories]).expect(0);
        Some(machine)
    }

    fn shell(&self, prefix: &[&str], dir: &str, line: &str) -> Command {
        let cwd = self.home.cwd();
        let line = format!("umask 077; PATH={}:$PATH; {line}", cwd.display());
        let words = [prefix, &["sh", "-c", &line]].concat();
        let mut shell = command(words[0], &cwd.join(dir), &words[1..]);
        shell.env("DIR", cwd.join("service"));
        shell
    }

    fn root_shell(&self, line: &str) -> Command {
        self.shell(&[], "root", line)
    }

    fn service_shell(&self, line: &str) -> Command {
        let id = SERVICE.to_string();
        self.shell(&["setpriv", "--reuid", &id, "--regid", &id, "--clear-groups"], "service", line)
    }

    fn as_root(&self, line: &str) -> Finished {
        finish_in_time(&mut self.root_shell(line))
    }

    fn start_service(&self) -> Foreground {
        let start = "exec store redis-server --appendonly yes";
        let service = Foreground::start(&mut self.service_shell(start));
        service.wait_until_ready();
        service
    }

    /// Lists the files in the service's directory that belong to another user or group.
    fn foreign_files(&self) -> String {
        self.as_root(&format!("cd $DIR && find . ! -uid {SERVICE} -o ! -gid {SERVICE}"))
            .expect(0)
            .out
    }

    /// Gives the service a key, and root a snapshot, a backup and a copy of the service's directory.
    fn prepare(&self) {
        let mut service = self.start_service();
        self.as_root("redis-cli set color blue && redis-cli --rdb dump.rdb").expect(0);
        self.as_root("store backup monday.backup --dir $DIR").expect(0);
        service.stop(Signal::SIGTERM);
        self.as_root("cp -a $DIR template").expect(0);
    }

    /// Runs one of [`CASES`]. Returns what went wrong.
    fn check(&self, state: State, line: &str, status: i32) -> Result<(), String> {
        self.as_root("find $DIR -mindepth 1 -delete").expect(0);
        if state != Empty {
            self.as_root("cp -a template/. $DIR").expect(0);
        }
        let mut service = matches!(state, Running | Killed).then(|| self.start_service());
        if state == Killed {
            self.as_root("redis-cli set shape round").says("OK");
            service.take().unwrap().process.kill9();
        }
        let finished = self.as_root(line);
        let foreign = self.foreign_files();
        if finished.code != status || !foreign.is_empty() {
            self.as_root("store down --dir $DIR");
            return Err(format!("$ {line}\n{finished:?}\nfiles of other users:\n{foreign}"));
        }
        finish_in_time(&mut self.service_shell("store down --dir $DIR")).expect(0);
        drop(service);
        let mut service = self.start_service();
        self.as_root("redis-cli get color").says("blue");
        service.stop(Signal::SIGTERM);
        Ok(())
    }
}

/// The names of all commands of `store`, including hidden ones.
fn all_commands() -> BTreeSet<String> {
    let completions = run(store_program(), "/".as_ref(), &["completions", "fish"]).expect(0).out;
    let lines = completions.lines().filter(|line| line.contains("_needs_command\""));
    let names = lines.filter_map(|line| line.split_once(" -a \"")?.1.split('"').next());
    names.filter(|name| *name != "help").map(str::to_owned).collect()
}

#[test]
fn every_command_has_a_case_or_takes_no_data_directory() {
    let calls = CASES.iter().flat_map(|(_, line, _)| line.split("&& "));
    let tested = calls.filter_map(|call| call.strip_prefix("store ")?.split(' ').next());
    let covered = tested.chain(WITHOUT_DIRECTORY).chain([FIXED_SERVER]);
    assert_eq!(all_commands(), covered.map(str::to_owned).collect());
    for name in WITHOUT_DIRECTORY {
        let help = run(store_program(), "/".as_ref(), &[name, "--help"]).expect(0).out;
        assert!(!help.contains("--dir <"), "`store {name}` needs a case");
    }
}

#[test]
fn commands_run_as_root_preserve_file_ownership() {
    let Some(machine) = Machine::new() else { return };
    if !support::has(&["redis-cli"], "root's commands on a service's directory") {
        return;
    }
    machine.prepare();
    let results = CASES.iter().map(|&(state, line, status)| machine.check(state, line, status));
    let failures = Vec::from_iter(results.filter_map(Result::err));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn root_runs_a_fixed_server_as_its_owner() {
    let Some(machine) = Machine::new() else { return };
    let cluster = r#"{"object": {"total": 1, "Servers": [{"mypid": 1, "url": "127.0.0.1:6001"}]}}"#;
    let configure = format!("echo '{cluster}' > config.json");
    finish_in_time(&mut machine.service_shell(&configure)).expect(0);
    let start = format!("cd $DIR && exec store {FIXED_SERVER} 1 config.json log keystore");
    for mut shell in [machine.service_shell(&start), machine.root_shell(&start)] {
        let mut server = Foreground::start(&mut shell);
        server.says("serves clients");
        machine.as_root("client --server 127.0.0.1:7001 --timeout 20s set color blue").expect(0);
        server.stop(Signal::SIGTERM);
        assert_eq!(machine.foreign_files(), "");
    }
}

/// A host that root has always run may need root, for example for its TLS key or a low port.
#[test]
fn root_stays_root_where_no_other_user_runs_the_store() {
    let Some(machine) = Machine::new() else { return };
    let serve = |dir: &str| {
        let start = format!("store redis-server --port 443 --daemonize yes --dir {dir}");
        let started = machine.as_root(&start).expect(0);
        machine.as_root(&format!("store down --dir {dir}")).expect(0);
        started
    };
    // The directory around the store belongs to another user.
    serve("$DIR");
    machine.as_root("test -O $DIR/store-data/srv-1/settings.json").expect(0);

    // A network share shows root's own files as those of another user.
    let squash = support::preload::library("squash");
    let on_share = format!("LD_PRELOAD={} store addlb --cport 443 --dir $DIR", squash.display());
    machine.as_root(&format!("chmod 755 $DIR && {on_share} && store down --dir $DIR")).expect(0);

    // Root has restored into the directory of a login account.
    machine.as_root("store backup monday.backup --from $DIR/store-data/srv-1").expect(0);
    machine.as_root("install -d -o 1234 ../home").expect(0);
    machine.as_root("store restore monday.backup --dir ../home/new-data").expect(0);
    serve("../home/new-data");

    // The store is a copy in a place that its owner cannot reach.
    machine.as_root(&format!("chown -R {SERVICE}:{SERVICE} $DIR && cp -a $DIR copy")).expect(0);
    serve("copy");

    // An earlier release has run as root on the service's files.
    machine.as_root("chown 0 $DIR/store-data/srv-1/settings.json").expect(0);
    serve("$DIR").complains(&format!("chown -R {SERVICE}"));
}
