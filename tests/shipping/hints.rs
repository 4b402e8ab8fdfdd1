//! Tests that every command suggested by a message works exactly as printed, in directories whose
//! names contain a space and a quote, and on both default and custom ports.

use std::cell::RefCell;

use base::os::folder_lock::holder;
use nix::sys::signal::Signal;
use support::background::Background;
use support::cluster::PATIENCE;
use support::eventually;
use support::namespace::Namespace;
use support::process::{Finished, signal};

/// As it is typed, and as it lies on the disk.
const TYPED: &str = r#""it's my data""#;
const FOLDER: &str = "it's my data";

/// Commands that cannot be tested here, because they need a file, a directory, a name or a wrong clock.
const MENTIONS: &[&str] = &[
    "store backup",
    "store restore",
    "store restore --log",
    "store recover",
    "store log",
    "store keystore",
    "store verify",
    "store reset-time",
    "store switchover",
    "store switchover --help",
    // `rivals.rs` plays these.
    "store clear-rivals",
    "store log DIR",
    "store recover DIR --rehearse",
    "store up --servers 1 --dir {dir}{tls}",
    // `lives` follows this.
    "store recover {dir}",
    // `health.rs` and `settings.rs` play these.
    "store config",
    "store config set memory-limit {mebibytes}",
    "store config set voters {voters}",
    "store removesrv NAME",
    "store user add NAME",
    "store config set NAME VALUE",
    "store config set backup-to PLACE",
    "client --login FILE",
    "client load",
    // `other_hosts.rs` and `users.rs` play these.
    "store addsrv --name {name} --existing",
    "store user set {name} --prefix PREFIX",
    "store user passwd {name} --drop-old",
    // `handover/sentinel.rs` plays this.
    "store removelb {name}",
    // `redis_migration` plays the first, and the manual the second.
    "store migrate --repair",
    "store config set {NOTIFY_KEYSPACE_EVENTS} '{events}'",
    // `redis_migration/files.rs` plays these.
    "store migrate --from FILE",
    "store migrate --from {snapshot}",
    // These name commands or kinds of them, and advise no command line.
    "client bench",
    "store config set",
    "client lock",
    "store migrate --follow",
    // These need the user's own arguments. `advice.rs` plays them.
    "store redis-server",
    "store redis-server --dir {dir}",
    "store up --foreground",
    // These need hosts, a number or a restored shard. `processes/shards` plays them.
    "store up --shards",
    "store shards add",
    "store shards move --database",
    "store shards move --database 0",
    "store shards move --database N --to S",
    "store shards spread",
    "store shards remove",
    "store shards remove {id} --accept-loss",
    "store shards form",
    "store shards form a:6379 b:6379",
    "store shards form --accept-loss",
    // `watch.rs` plays this.
    "client watch --list",
    // A line of the audit log, about Redis's command.
    "client kill, {killed} closed",
];

/// A shell in a network that is its own, and what was typed there because a message said so.
struct Shell {
    network: Namespace,
    home: Background,
    followed: RefCell<Vec<String>>,
}

impl Shell {
    fn types(&self, line: &str) -> Finished {
        self.network.types(self.home.cwd(), line)
    }

    /// Types the advice in what a command has printed that begins like this.
    fn follows(&self, printed: &Finished, begin: &str) -> Finished {
        let lines = advice(printed);
        let line = lines.iter().find(|line| line.starts_with(begin));
        let line = line.unwrap_or_else(|| panic!("no `{begin}` in {lines:?}: {printed:#?}"));
        self.followed.borrow_mut().push(line.clone());
        println!("{line}");
        self.types(line)
    }

    fn pid(&self, node: &str) -> u32 {
        holder(&self.home.cwd().join(FOLDER).join(node)).expect("it runs")
    }
}

/// The suggested command lines in the output: in backquotes, or on their own lines with an
/// explanation.
fn advice(printed: &Finished) -> Vec<String> {
    let text = format!("{}\n{}", printed.out, printed.err);
    let quoted = text.split('`').skip(1).step_by(2).map(str::to_owned);
    let own = text.lines().filter_map(|line| line.strip_prefix("  "));
    let own = own.map(|line| line.split("  ").next().unwrap_or_default().to_owned());
    quoted.chain(own).collect()
}

#[test]
fn every_command_that_a_message_advises_works_as_printed() {
    let Some(network) = Namespace::private_loopback() else { return };
    let shell = Shell { network, home: Background::new(), followed: RefCell::default() };
    beginners(&shell);
    operators(&shell);
    users(&shell);
    balancers(&shell);
    last_resorts(&shell);
    by_hand(&shell);
    fixed_clusters(&shell);
    redis_files(&shell);
    shards(&shell);
    shell.follows(&shell.types("store redis-server --help"), "store up --help").expect(0);
    let followed = shell.followed.borrow();
    let missing: Vec<_> = advised()
        .into_iter()
        .filter(|advice| !followed.iter().any(|line| is_made_of(line, advice)))
        .collect();
    assert!(missing.is_empty(), "advice that this test does not follow: {missing:#?}");
}

/// The first minutes, with everything at its default.
fn beginners(shell: &Shell) {
    let nobody = shell.types("client get hello").expect(3);
    let up = shell.follows(&nobody, "store up").expect(0);
    shell.follows(&up, "client set hello world").expect(0);
    shell.follows(&up, "client get hello").expect(0).says("hello world");
    redis_cli_reads(shell, &up, "redis-cli -p 5002");
    shell.follows(&up, "store status").expect(0).says("srv-3");
    let nowhere = shell.types("store log nowhere").expect(2);
    shell.follows(&nowhere, "store log").expect(0).says("hello world");
    let which = shell.types("store keystore store-data").expect(2);
    shell.follows(&which, "store keystore").expect(0).says("hello world");
    let runs = shell.types("store start lb-1 -c 99").expect(1);
    shell.follows(&runs, "store restart lb-1").expect(0);
    shell.types("store stop srv-3").expect(0);
    let down = shell.types("store restart --all --wait 0").expect(1);
    shell.follows(&down, "store start srv-3").expect(0);
    shell.follows(&up, "store down").expect(0);
}

/// The advice opens a prompt, so a command is piped into it.
fn redis_cli_reads(shell: &Shell, up: &Finished, line: &str) {
    assert!(advice(up).iter().any(|advised| advised == line), "{up:#?}");
    if support::has(&["redis-cli"], "the hint at redis-cli") {
        shell.types(&format!("echo GET hello | {line}")).expect(0).says("world");
    }
}

/// Nodes that run, lead or are removed, in an odd directory on other ports.
fn operators(shell: &Shell) {
    let ports = "--cport 15002 --sport 15001";
    let up = shell.types(&format!("store up --servers 2 --dir {TYPED} {ports}")).expect(0);
    shell.follows(&up, "client set").expect(0);
    shell.follows(&up, "client get").expect(0).says("hello world");
    redis_cli_reads(shell, &up, "redis-cli -p 15002");
    shell.follows(&up, "store status").expect(0).says("srv-2");
    let runs = shell.types(&format!("store addsrv --name srv-1 --dir {TYPED}")).expect(1);
    shell.follows(&runs, "store stop srv-1").expect(0).says("stopped");
    shell.types(&format!("store addsrv --name srv-1 --dir {TYPED}")).expect(0);
    // It may lead already.
    shell.types(&format!("store transfer srv-1 --dir {TYPED}"));
    let leads = shell.types(&format!("store removesrv srv-1 --dir {TYPED}")).expect(1);
    shell.follows(&leads, "store transfer").expect(0).says("srv-2");
    let removed = shell.types(&format!("store removesrv srv-1 --force --dir {TYPED}")).expect(0);
    shell.follows(&removed, "store addsrv --name srv-1").expect(0).says("is a voter");
    let unknown = shell.types(&format!("store backup a.backup --name srv-9 --dir {TYPED}"));
    shell.follows(&unknown.expect(1), "store status").expect(0);
    // One of two voters cannot lead alone.
    shell.types(&format!("store stop srv-1 --dir {TYPED}")).expect(0);
    let status = || shell.types(&format!("store status --dir {TYPED}")).expect(0);
    let halved = eventually("no majority", PATIENCE, || {
        let status = status();
        if status.out.contains("1 of 2 voters") { Ok(status) } else { Err(status.out) }
    });
    shell.follows(&halved, "store doctor").expect(1).says("store start srv-1");
    shell.types(&format!("store addsrv --name srv-1 --dir {TYPED}")).expect(0);
}

/// Users come and go.
fn users(shell: &Shell) {
    let add = format!("echo secret | store user add alice --dir {TYPED}");
    shell.types(&add).expect(0);
    let exists = shell.types(&add).expect(1);
    shell.follows(&exists, "store user passwd").expect(2).complains("the password is empty");
    let unknown = shell.types(&format!("store user remove bob --dir {TYPED}")).expect(1);
    shell.follows(&unknown, "store user list").expect(0).says("alice");
    let last = shell.types(&format!("store user remove alice --dir {TYPED}")).expect(0);
    shell.follows(&last, "store config unset users").expect(0).says("no login");
}

/// Load balancers that hang, do not answer, do not run, or are new.
fn balancers(shell: &Shell) {
    let status = || shell.types(&format!("store status --dir {TYPED}"));
    signal(shell.pid("lb-1"), Signal::SIGSTOP);
    shell.follows(&status().expect(3), "kill -CONT").expect(0);
    status().expect(0);
    // It is not where its folder says.
    let settings = shell.home.cwd().join(FOLDER).join("lb-1/settings.json");
    let text = std::fs::read_to_string(&settings).unwrap();
    std::fs::write(&settings, text.replace(":15002", ":15003")).unwrap();
    let lost = status().expect(3);
    shell.follows(&lost, "store stop lb-1").expect(0);
    let stopped = shell.types(&format!("store stop srv-2 --dir {TYPED}")).expect(0);
    assert!(advice(&stopped).is_empty(), "{stopped:?}");
    let alone = shell.types(&format!("store addsrv --name srv-2 --dir {TYPED}")).expect(0);
    shell.follows(&alone, "store start lb-1").expect(0);
    eventually("both servers are back", PATIENCE, || {
        let status = status().expect(0).out;
        if status.matches(" live ").count() == 2 { Ok(()) } else { Err(status) }
    });
    let ports = "--cport 15013 --sport 15014";
    let second = shell.types(&format!("store addlb --name lb-2 --dir {TYPED} {ports}")).expect(0);
    second.says("srv-1, srv-2");
    // A name that was mistyped.
    shell.types(&format!("store addsrv --name srv-3 --dir {TYPED}")).expect(0);
    shell.types(&format!("store stop srv-2 --dir {TYPED}")).expect(0);
    let mistyped = shell.types(&format!("store addsrv --name srv2 --dir {TYPED}")).expect(0);
    shell.follows(&mistyped, "store removesrv srv2").expect(0);
    // Another system takes the port of a server that does not run.
    let ports = "--cport 7002 --sport 15016";
    shell.types(&format!("store addlb --dir other {ports}")).expect(0);
    let taken = shell.types(&format!("store addsrv --name srv-2 --dir {TYPED}")).expect(2);
    shell.follows(&taken, "store addsrv --name srv-2 --cport=0").expect(0).says("is a voter");
}

/// One survivor, and a backup.
fn last_resorts(shell: &Shell) {
    shell.types(&format!("store backup a.backup --dir {TYPED}")).expect(0);
    let recover = "store recover \"it's my data/srv-2\" --i-understand-data-may-be-lost";
    let runs = shell.types(&format!("store stop srv-2 --dir {TYPED} && {recover}")).expect(1);
    shell.follows(&runs, "store down").expect(0);
    let recovered = shell.types(recover).expect(0);
    shell.follows(&recovered, "store addlb").expect(0);
    shell.follows(&recovered, "store addsrv --name srv-2").expect(0);
    shell.follows(&recovered, "store addsrv --dir").expect(0);
    shell.types(&format!("store down --dir {TYPED}")).expect(0);

    let restored = shell.types("store restore a.backup --dir 'a copy'").expect(0);
    shell.follows(&restored, "store addlb").expect(0);
    shell.follows(&restored, "store addsrv --name srv-1").expect(0);
    shell.follows(&restored, "store up").expect(0);
    shell.types("store down --dir 'a copy'").expect(0);
}

/// Nodes that are added one by one.
fn by_hand(shell: &Shell) {
    let nobody = shell.types("store addsrv --join 127.0.0.1:1 --dir 'by hand'").expect(3);
    let lb = shell.follows(&nobody, "store addlb").expect(0);
    let status = shell.follows(&lb, "store status").expect(0);
    let first = shell.follows(&status, "store addsrv --join").expect(0);
    shell.follows(&first, "store addsrv").expect(0).says("is a voter");
    shell.types("store down --dir 'by hand'").expect(0);
}

/// A server that no load balancer looks after.
fn fixed_clusters(shell: &Shell) {
    let config = r#"{"Ser": {"1": "127.0.0.1:16001"}}"#;
    std::fs::write(shell.home.cwd().join("config.json"), config).unwrap();
    let run = "store run 1 config.json 'a log' keys";
    shell.types(&format!("{run} >run.log 2>&1 &")).expect(0);
    let folder = shell.home.cwd().join("a log.server");
    eventually("it runs", PATIENCE, || holder(&folder).ok_or_else(String::new));
    shell.follows(&shell.types(run).expect(1), "kill").expect(0);
    eventually("it has ended", PATIENCE, || match holder(&folder) {
        None => Ok(()),
        Some(pid) => Err(pid.to_string()),
    });
    let refused = shell.types("store recover 'a log.server'").expect(1);
    shell.follows(&refused, "store backup").expect(0);
    shell.follows(&refused, "store restore").expect(0);
}

/// An AOF that Redis would not load either.
fn redis_files(shell: &Shell) {
    let folder = shell.home.cwd().join("a volume");
    std::fs::create_dir(&folder).unwrap();
    std::fs::write(folder.join("appendonly.aof"), "*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n").unwrap();
    shell.types("store redis-server --bind 127.0.0.1 --dir 'a volume' >redis.log 2>&1 &").expect(0);
    let started = eventually("it serves", PATIENCE, || {
        let log = shell.types("cat redis.log");
        if log.out.contains("Ready to accept") { Ok(log) } else { Err(log.out) }
    });
    shell.follows(&started, "store migrate").expect(0);
    shell.types("client get --lb 127.0.0.1:6379 n").expect(0).says("n 1");
    shell.types("store down --dir 'a volume'").expect(0);
}

/// Shards whose slots move, and one that stops serving.
fn shards(shell: &Shell) {
    let dir = "--dir 'my shards'";
    let ports = "--cport 17002 --sport 18001";
    shell.types(&format!("store up --shards 2 --servers 1 {dir} {ports}")).expect(0);
    let moved = shell.types(&format!("store shards move --slots 0-16383 --to 1 {dir}")).expect(0);
    let uneven = shell.follows(&moved, "store shards cancel").expect(0);
    shell.follows(&uneven, "store shards balance").expect(0).says("Moving 8192 slots");
    shell.types("store stop srv-1 --dir 'my shards/shard-2'").expect(0);
    let degraded = eventually("a finding about the shard", PATIENCE, || {
        let doctor = shell.types(&format!("store doctor {dir}"));
        if doctor.out.contains("shows that shard") { Ok(doctor) } else { Err(doctor.out) }
    });
    shell.follows(&degraded, "store status --lb").expect(0).says("srv-1");
    shell.types(&format!("store down {dir}")).expect(0);

    // Restore the second shard in place, and then the whole deployment elsewhere.
    shell.types(&format!("store up {dir} --servers 1")).expect(0);
    shell.follows(&moved, "store backup DIR").expect(0).complains("cover all slots");
    shell.types(&format!("store down {dir} && rm -r 'my shards/shard-2'")).expect(0);
    let one = shell.types("store restore DIR --shard 2 --dir 'my shards/shard-2'").expect(0);
    shell.follows(&one, "store up").expect(1).complains("--readmit");
    shell.follows(&one, "store shards form --readmit").expect(0);
    shell.types(&format!("store down {dir}")).expect(0);
    let all = shell.types("store restore DIR --dir 'restored shards'").expect(0);
    shell.follows(&all, "store up").expect(0).says("serving");
    shell.types("store down --dir 'restored shards'").expect(0);
}

/// The commands in messages of the source code, with `{...}` for inserted values.
fn advised() -> Vec<String> {
    let mut found = Vec::new();
    for path in support::tracked_files("*src/*.rs") {
        let name = path.to_string_lossy();
        if !["tests/", "tests.rs", "benches/"].iter().any(|it| name.contains(it)) {
            found.extend(advised_in(&std::fs::read_to_string(&path).unwrap()));
        }
    }
    found.retain(|advice| !MENTIONS.contains(&advice.as_str()));
    found.sort();
    found.dedup();
    assert!(found.len() > 10, "they are written differently now: {found:?}");
    found
}

fn advised_in(source: &str) -> Vec<String> {
    let code = source.split("\nmod tests {").next().unwrap_or_default();
    // First joins continued strings, then removes comments and help texts.
    let mut text = String::new();
    let mut is_help = false;
    for line in code.lines().map(str::trim_start) {
        is_help |= line.starts_with("#[command(");
        if !is_help && !line.starts_with("//") {
            text.push_str(line.trim_suffix('\\'));
            if !line.ends_with('\\') {
                text.push('\n');
            }
        }
        is_help &= !line.ends_with(")]");
    }
    let mut found = Vec::new();
    // In backquotes, or a text that makes a line of its own.
    for (place, quote) in text.match_indices(['`', '"']) {
        let rest = &text[place + 1..];
        let is_advice = quote == "`" || text[..place].ends_with('(');
        if is_advice && ["store ", "client ", "kill "].iter().any(|name| rest.starts_with(name)) {
            found.push(rest.split(['`', '"']).next().unwrap_or_default().trim().to_owned());
        }
    }
    found
}

/// Whether a line that was typed came from this advice: it may have more options.
fn is_made_of(line: &str, advice: &str) -> bool {
    let mut typed = line.split(' ');
    advice.split(' ').all(|word| {
        let typed = typed.next().unwrap_or_default();
        word == typed || (word.contains('{') && !typed.is_empty())
    })
}
