//! Runs the manual's recipes for Valkey GLIDE with the real client, against three hosts started as
//! in `docs/high-availability.md`. Requires `tests/clients/install python`.

use std::fs;
use std::net::Ipv4Addr;

use nix::sys::signal::Signal;
use support::background::{Background, own_ip};
use support::cluster::PATIENCE;
use support::foreground::Foreground;
use support::places::undisturbed;
use support::process::{command, run, signal, store_program};
use support::resp::Redis;
use support::{eventually, has, root};

const PYTHON: &str = "./target/clients/python/bin/python";

/// Counts forever with the client that a recipe creates. The first argument names the counter. The
/// second one says whether to create a new client after an error.
const COUNTING: &str = r#"
import asyncio, sys
from glide import GlideError

async def count():
    client, last = None, 0
    while True:
        try:
            client = client or await connect()
            value = await client.incr(sys.argv[1])
            assert value > last, "an acknowledged write was lost"
            last = value
            print("counted", flush=True)
        except GlideError as error:
            print(repr(error), flush=True)
            if client and sys.argv[2] == "true":
                await client.close()
                client = None
        await asyncio.sleep(0.1)

asyncio.run(count())
"#;

/// The Python blocks of the manual's section: a standalone client for all hosts, a standalone
/// client for one address, and a cluster client.
fn recipes() -> [String; 3] {
    let page = fs::read_to_string(root().join("docs/reference/sentinel.md")).unwrap();
    let (_, section) = page.split_once("## Valkey GLIDE\n").unwrap();
    let blocks = section.split("```python\n").skip(1).map(|it| it.split("```").next().unwrap());
    Vec::from_iter(blocks.map(str::to_owned)).try_into().unwrap()
}

struct Hosts {
    ips: [Ipv4Addr; 3],
    home: Background,
}

impl Hosts {
    fn start(&self, host: usize) -> Foreground {
        let ip = self.ips[host];
        let dir = self.home.cwd().join(host.to_string());
        fs::create_dir_all(dir.join("store-data")).unwrap();
        fs::write(dir.join("store-data/cluster.key"), "a".repeat(64)).unwrap();
        let join = self.ips.map(|ip| ip.to_string()).join(",");
        let line = format!(
            "redis-server --ip {ip} --bind {ip} --join {join} --requirepass secret \
             --sentinel-port 26379"
        );
        Foreground::start(&mut command(store_program(), &dir, &Vec::from_iter(line.split(' '))))
    }

    /// Waits until exactly one host reports the role of the master, and returns its index.
    fn master(&self) -> usize {
        eventually("the hosts agree on a master", PATIENCE, || {
            let roles = self.ips.map(|ip| {
                let mut client = Redis::open((ip, 6379).into()).unwrap();
                client.expect(&[("AUTH secret", "+OK")]);
                client.ask("ROLE")
            });
            match Vec::from_iter((0..3).filter(|host| roles[*host].starts_with("[master")))[..] {
                [master] => Ok(master),
                _ => Err(format!("{roles:?}")),
            }
        })
    }

    /// Runs a recipe as the body of `connect`. The manual's first address becomes that of `first`.
    fn count(&self, recipe: &str, first: usize, name: &str, reconnects: bool) -> Foreground {
        let mut body = recipe.replace('\n', "\n    ");
        for offset in 0..3 {
            let ip = self.ips[(first + offset) % 3];
            body = body.replace(&format!("\"10.0.0.{}\"", offset + 1), &format!("\"{ip}\""));
        }
        let program =
            format!("import glide\nasync def connect():\n    {body}return client{COUNTING}");
        let python = root().join(PYTHON).display().to_string();
        let arguments = ["-c", &program, name, &reconnects.to_string()];
        Foreground::start(&mut command(&python, self.home.cwd(), &arguments))
    }
}

#[track_caller]
fn assert_counts_on(client: &Foreground) {
    let count = || client.output().matches("counted").count();
    let wanted = count() + 3;
    eventually("the client counts", PATIENCE, || {
        if count() >= wanted { Ok(()) } else { Err(format!("{} of {wanted}", count())) }
    });
}

#[test]
fn the_recipes_connect_and_survive_the_loss_of_the_master() {
    if !has(&[PYTHON], "the recipes for Valkey GLIDE") {
        return;
    }
    let ips = [own_ip(), own_ip(), own_ip()];
    let hosts = Hosts { ips, home: Background::with(undisturbed()) };
    let mut running = [0, 1, 2].map(|host| hosts.start(host));
    running.iter().for_each(Foreground::wait_until_ready);
    let [all_hosts, one_address, cluster] = recipes();

    // The standalone recipes need no setting, whichever host comes first.
    for host in 0..3 {
        assert_counts_on(&hosts.count(&one_address, host, "one address", false));
    }
    let standalone = hosts.count(&all_hosts, (hosts.master() + 1) % 3, "standalone", true);
    assert_counts_on(&standalone);

    let arguments = ["config", "set", "cluster-clients", "true"];
    run(store_program(), &hosts.home.cwd().join("0"), &arguments).expect(0);
    let clients = [standalone, hosts.count(&cluster, 0, "cluster", false)];
    clients.iter().for_each(assert_counts_on);

    let killed = hosts.master();
    running[killed].process.kill9();
    clients.iter().for_each(assert_counts_on);
    running[killed] = hosts.start(killed);
    running[killed].wait_until_ready();
    clients.iter().for_each(assert_counts_on);

    // Like a machine that has lost its power, a stopped process closes no connection.
    signal(running[hosts.master()].process.id(), Signal::SIGSTOP);
    clients.iter().for_each(assert_counts_on);
}
