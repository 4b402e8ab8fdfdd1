//! Runs every subcommand of `store` and `client` on three shards. The keys `bar`, `c` and `foo`
//! belong to the first, second and third shard.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;

use support::cluster::PATIENCE;
use support::eventually;
use support::process::Finished;

use super::Deployment;

/// The subcommands that never act on a deployment, with the reasons.
const UNRELATED: [(&str, &str); 5] = [
    ("store run", "a fixed cluster has no load balancer, and so cannot be a shard"),
    ("store healthcheck", "it checks the only host of its container"),
    ("store pre-stop", "it waits for the only host of its pod"),
    ("client supervise-locked", "only `client lock` starts it"),
    ("client run-locked", "only `client lock` starts it"),
];

/// A deployment that records which subcommands have been run on it.
struct Recorder {
    deployment: Deployment,
    used: RefCell<BTreeSet<String>>,
}

impl Recorder {
    fn store(&self, line: &str) -> Finished {
        self.record("store", line);
        self.deployment.0.store(line)
    }

    fn client(&self, line: &str) -> Finished {
        self.record("client", line);
        self.deployment.0.client(line)
    }

    /// Records the subcommand in `line`, both alone and with the argument that may be its action.
    fn record(&self, program: &str, line: &str) {
        let args = Vec::from_iter(line.split(' ').take(2));
        let names = [args[0].to_owned(), args.join(" ")];
        self.used.borrow_mut().extend(names.map(|name| format!("{program} {name}")));
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.deployment.0.cwd().join(file), text).unwrap();
    }

    /// Returns the reply of each shard to a Redis command.
    fn replies(&self, line: &str) -> [String; 3] {
        [1, 2, 3].map(|shard| self.deployment.connect(shard).ask(line))
    }

    /// Returns all subcommands that the two programs have, including hidden ones.
    fn all_subcommands(&self) -> BTreeSet<String> {
        // The completion script has a case such as `store,up)` for each subcommand.
        let script = self.store("completions bash").expect(0).out;
        let cases = script.lines().filter_map(|it| it.trim().strip_suffix(')')?.split_once(','));
        let path = |(parent, name): (&str, &str)| {
            format!("{} {name}", parent.replace("__subcmd__", " ").replace("__", " "))
        };
        let mut all = BTreeSet::from_iter(cases.map(path).filter(|it| it.starts_with("store ")));
        all.retain(|name| !name.split(' ').any(|word| word == "help"));

        // The actions of these commands are values rather than subcommands.
        for command in ["user", "config"] {
            let error = self.deployment.0.store(&format!("{command} nonsense")).expect(2).err;
            let (_, rest) = error.split_once("[possible values: ").unwrap();
            let actions = rest.split_once(']').unwrap().0.split(", ");
            all.extend(actions.map(|action| format!("store {command} {action}")));
        }
        let client = client_tools::command_line();
        all.extend(client.get_subcommands().map(|it| format!("client {}", it.get_name())));
        all
    }
}

#[test]
fn every_subcommand_covers_all_shards_or_a_chosen_one_or_refuses() {
    let run = Recorder { deployment: Deployment::start("--shards 3"), used: RefCell::default() };
    client_reaches_the_shard_of_each_key(&run);
    client_covers_the_keys_of_all_shards(&run);
    unsupported_commands_refuse(&run);
    settings_and_users_change_on_all_shards(&run);
    data_is_copied_and_moved(&run);
    node_commands_act_on_the_chosen_shard(&run);
    run.store("man pages").expect(0);

    let all = run.all_subcommands();
    for known in ["store pre-stop", "store shards add", "store user passwd", "client list"] {
        assert!(all.contains(known), "{known} is not in {all:?}");
    }
    let used = run.used.borrow();
    let is_unrelated = |name: &String| UNRELATED.iter().any(|(unrelated, _)| unrelated == name);
    let forgotten = Vec::from_iter(all.difference(&used).filter(|name| !is_unrelated(name)));
    assert!(forgotten.is_empty(), "decide what these do with shards, and run them: {forgotten:?}");
}

fn client_reaches_the_shard_of_each_key(run: &Recorder) {
    for line in ["set bar 1", "add c 2", "set foo 0", "replace foo 3", "touch foo 1h"] {
        run.client(line).expect(0);
    }
    assert_eq!(run.replies("DBSIZE"), [":1", ":1", ":1"]);
    run.client("add c 9").expect(1).complains("exists already");
    assert!(run.client("ttl foo").expect(0).out.trim().parse::<u32>().unwrap() > 3000);
    for line in ["get foo bar c", "gat 0 foo bar c"] {
        assert_eq!(run.client(line).expect(0).out, "foo 3\nbar 1\nc 2\n");
    }
    run.client("ttl foo").expect(0).says("never");
    run.client("append foo 0").expect(0);
    run.client("prepend foo 1").expect(0);
    run.client("incr foo 5").expect(0).says("135");
    run.client("decr foo 100").expect(0).says("35");
    let token = run.client("gets foo").expect(0).out.split(' ').nth(1).unwrap().to_owned();
    run.client(&format!("cas foo {token} 4")).expect(0);
    run.client(&format!("cas foo {token} 5")).expect(1);
    run.client("redis rpush a x").expect(0).says("(integer) 1");
    run.client("get a").expect(0).says("x");
    run.client("delete a").expect(0);
    run.client("get a").expect(1).complains("not found");
    run.client("version").expect(0);
    run.client("lock foo -- true").expect(0);
    run.client("stats --shard 2").expect(0).says("curr_items 1");
    run.client("stats --shard 4").expect(2).complains("the shards are 1, 2, 3");
    run.client("ping").expect(0);
    run.client("ping --shard 3").expect(0).says(&run.deployment.address(3).to_string());

    let home = &run.deployment.0;
    let lb = home.lb.to_string();
    let client = |args: &[&str]| {
        support::process::command(support::process::client_program(), home.cwd(), args)
    };
    run.record("client", "txn");
    let txn = ["--lb", &lb, "txn", "--then", "set foo 3"];
    support::process::finish_in_time(&mut client(&txn)).expect(0);
    run.record("client", "shell");
    run.write("script", "get foo\nMULTI\nGET c\nEXEC\n");
    let script = fs::File::open(home.cwd().join("script")).unwrap();
    let shell = support::process::finish_in_time(client(&["--lb", &lb, "shell"]).stdin(script));
    shell.expect(0).says("foo 3").says("1) \"2\"");
}

fn client_covers_the_keys_of_all_shards(run: &Recorder) {
    let mut items = String::new();
    let mut keys = BTreeSet::from(["bar", "c", "foo"].map(str::to_owned));
    for number in 0..100 {
        items += &format!("{{\"key\":\"k:{number}\",\"value\":\"{number}\",\"flags\":7}}\n");
        keys.insert(format!("k:{number}"));
    }
    items += "{\"key\":\"k:hash\",\"hash\":{\"a\":\"b\"}}\n";
    keys.insert("k:hash".to_owned());
    run.write("items", &items);
    run.client("load items").expect(0);
    assert!(run.client("list").expect(0).out.lines().eq(&keys));
    assert_eq!(run.client("list f --shard 3").expect(0).out, "foo\n");
    let dump = run.client("dump --prefix k:").expect(0).out;
    assert_eq!(BTreeSet::from_iter(dump.lines()), BTreeSet::from_iter(items.lines()));
    run.client("delete --prefix k:").expect(0);
    assert_eq!(run.replies("DBSIZE"), [":1", ":1", ":1"]);
    run.client("flush --yes").expect(0);
    assert_eq!(run.replies("DBSIZE"), [":0", ":0", ":0"]);
}

fn unsupported_commands_refuse(run: &Recorder) {
    run.client("watch foo").expect(1).complains("spread");
    run.client("bench --redis --requests 1").expect(1).complains("cluster-clients is on");
    let ip = run.deployment.0.lb.ip();
    let line = format!("redis-server --bind {ip}");
    run.store(&line).expect(2).complains("runs several shards");
    run.store("recover store-data/shard-3/srv-1").expect(1);
}

fn settings_and_users_change_on_all_shards(run: &Recorder) {
    run.store("config set memory-limit 64m").expect(0).says("Shard 3: memory-limit");
    assert_eq!(run.replies("CONFIG GET maxmemory"), ["[maxmemory, 67108864]"; 3]);
    run.store("config unset memory-limit").expect(0);
    assert_eq!(run.replies("CONFIG GET maxmemory"), ["[maxmemory, 0]"; 3]);
    let place = run.deployment.0.cwd().join("scheduled").display().to_string();
    run.store(&format!("config set backup-to {place}")).expect(0);
    for (shard, subdirectory) in [(1, ""), (2, "/shard-2"), (3, "/shard-3")] {
        let shown = run.store(&format!("config get backup-to --shard {shard}")).expect(0).out;
        assert_eq!(shown.trim(), format!("{place}{subdirectory}"));
    }
    run.store("config set backup-to none --shard 2").expect(0);
    run.deployment.await_difference("backup-to");
    run.store("config set backup-to none").expect(0);
    run.store("reset-time").expect(0).says("Shard 3: ");
    run.store("clear-rivals").expect(0).says("no rival");

    run.write("password", "old");
    run.store("user add app --password-file password").expect(0).says("clients must log in");
    assert!(run.replies("DBSIZE").iter().all(|reply| reply.starts_with("-NOAUTH")));
    run.write("password", "new");
    run.store("user passwd app --password-file password").expect(0);
    assert!(run.replies("AUTH app old").iter().all(|reply| reply.starts_with("-WRONGPASS")));
    assert_eq!(run.replies("AUTH app new"), ["+OK"; 3]);
    run.store("user set app --prefix app:").expect(0);
    run.store("user list --shard 3").expect(0).says("app:");
    run.store("user remove app").expect(0);
    assert!(run.replies("AUTH app new").iter().all(|reply| reply.starts_with("-WRONGPASS")));
    run.store("config unset users").expect(0);
    assert_eq!(run.replies("DBSIZE"), [":0"; 3]);
}

fn data_is_copied_and_moved(run: &Recorder) {
    let set = |key: &str| format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n$1\r\n1\r\n", key.len());
    run.write("keys.aof", &["bar", "c", "foo"].map(set).concat());
    run.store("migrate --from keys.aof").expect(0);
    assert_eq!(run.replies("DBSIZE"), [":1"; 3]);
    run.store("backup all").expect(0);
    let ip = run.deployment.0.lb.ip();
    run.store(&format!("restore all/shard-3.backup --dir copy --cip {ip} --sip {ip}")).expect(0);
    run.store("verify store-data").expect(0);
    run.store("keystore srv-1 --shard 3").expect(0).says("foo");
    run.store("log srv-1 --shard 3").expect(0).says("foo");

    run.store("shards form").expect(0);
    run.store(&format!("shards add {}", run.deployment.address(3))).expect(0);
    run.store("shards move --key foo --to 2 --dry-run").expect(0).says("Would move");
    run.store("shards remove 3 --dry-run").expect(0).says("Would move");
    run.store("shards balance").expect(0);
    run.store("shards spread").expect(0).says("already spread");
    run.store("shards move --database 0 --to 2").expect(1).complains("cannot move as a whole");
    run.store("config get cluster-clients").expect(0).says("true");
    run.store("shards cancel").expect(0);
}

fn node_commands_act_on_the_chosen_shard(run: &Recorder) {
    let home = run.deployment.0.home();
    run.store("status --shard 2").expect(0).says("(shard 2)");
    run.store("status --shard 4").expect(1).complains("the shards are 1, 2, 3");
    run.store("addsrv --shard 2").expect(0);
    assert!(home.join("shard-2/srv-2").exists() && !home.join("srv-2").exists());
    run.store("transfer srv-2 --shard 2").expect(0);
    run.store("switchover srv-1 --force --shard 2").expect(0);
    run.store("removesrv srv-2 --force --shard 2").expect(0);
    run.store("addlb --name lb-2 --cport 5112 --sport 5111 --http off --shard 2").expect(0);
    assert!(home.join("shard-2/lb-2").exists());
    run.store("stop lb-2 --shard 2").expect(0);
    run.store("removelb lb-9 --shard 2").expect(0).says("does not list lb-9");
    run.store("removelb lb-9 --shard 4").expect(1).complains("there is no shard 4");
    run.store("restart --all --force").expect(0).says("shard-3:");

    run.store("stop srv-1 --shard 3").expect(0);
    assert!(run.deployment.await_finding("shard-down").contains("shard 3"));
    run.store("doctor").expect(1).says("shard-3/").says("shard 3 has no leader");
    run.store("start srv-1 --shard 3").expect(0);
    run.store("down --shard 3").expect(0);
    assert_eq!(run.deployment.connect(1).ask("GET bar"), "1");
    assert_ne!(run.deployment.0.client("list --timeout 1s").code, 0);
    run.store("up --servers 1").expect(0);
    eventually("shard 3 serves again", PATIENCE, || {
        let listed = run.client("list");
        (listed.out == "bar\nc\nfoo\n").ok_or(listed.err)
    });
}
