//! A cluster on several hosts, made with the commands of `docs/hosts.md`. A host that restarts
//! starts only its own nodes.
//!
//! Each host is a network namespace with a data folder. This needs root, `ip` and `nft`.

use std::fs;

use serde_json::Value;
use support::background::Background;
use support::network::Network;
use support::process::{Finished, command, finish, store_program};

/// The hosts A, B and C.
struct Hosts {
    // Its processes end before their network does.
    home: Background,
    network: Network,
}

impl Hosts {
    fn ip(&self, host: usize) -> String {
        self.network.places()[host].ip.to_string()
    }

    /// Runs `store` on a host.
    fn store(&self, host: usize, line: &str) -> Finished {
        let dir = format!("host-{host}");
        let mut words: Vec<_> =
            self.network.places()[host].prefix.iter().map(String::as_str).collect();
        words.push(store_program());
        words.extend(line.split_whitespace());
        words.extend(["--dir", &dir]);
        finish(&mut command(words[0], self.home.cwd(), &words[1..]))
    }

    /// The names of all servers, as host A sees them.
    fn servers(&self) -> Vec<String> {
        let status = self.store(0, "status --json").expect(0).out;
        let status: Value = serde_json::from_str(&status).unwrap();
        status["servers"].as_object().unwrap().keys().cloned().collect()
    }
}

#[test]
fn a_cluster_on_several_hosts_is_made_as_documented_and_outlives_their_restarts() {
    let Some(network) = Network::create_or_skip(3, "a cluster on several hosts") else { return };
    let hosts = Hosts { home: Background::new(), network };
    let [a, b, c] = [0, 1, 2].map(|host| hosts.ip(host));
    hosts.store(0, &format!("addlb --cip {a} --sip {a} --expect 2")).expect(0);

    // Without the key of host A, a server is not started, and makes no key of its own.
    let add = |host: usize, ip: &str| {
        hosts.store(host, &format!("addsrv --cip {ip} --sip {ip} --join {a}"))
    };
    add(1, &b).expect(2).complains("this host has no cluster key: copy cluster.key");
    for host in 1..=2 {
        let folder = hosts.home.cwd().join(format!("host-{host}"));
        fs::create_dir_all(&folder).unwrap();
        fs::copy(hosts.home.cwd().join("host-0/cluster.key"), folder.join("cluster.key")).unwrap();
    }
    // The same command on each host gives each server a name of its own.
    add(1, &b).expect(0).says("srv-1 is registered");
    add(2, &c).expect(0).says("srv-2 is a voter");
    assert_eq!(hosts.servers(), ["srv-1", "srv-2"]);

    // A host starts what it had, and neither more servers nor another load balancer.
    hosts.store(2, "down").expect(0);
    hosts.store(0, "doctor").says(&format!("on its host, {c}: look at the end of its server.log"));
    hosts.store(2, "up").expect(0).says("srv-2").says("restarted");
    hosts.store(0, "down").expect(0);
    hosts.store(0, "up").expect(0).says("lb-1").says("restarted");
    assert_eq!(hosts.servers(), ["srv-1", "srv-2"]);

    let wrong_port = hosts.store(0, &format!("addsrv --join {a}:5002")).expect(3);
    wrong_port.complains(&format!("servers register with it at {a}:5001"));
}

/// Plays `docs/hosts.md`. Each host has a folder of its own, so `scp` becomes `cp`.
#[test]
fn three_hosts_get_tls_and_passwords_as_their_page_says() {
    let Some(network) = Network::create_or_skip(3, "three hosts with TLS") else { return };
    if !support::has(&["openssl", "curl", "redis-cli"], "three hosts with TLS") {
        return;
    }
    let hosts = Hosts { home: Background::new(), network };
    let folder = |host: usize| hosts.home.cwd().join(format!("host-{host}"));
    let types = |host: usize, line: &str| {
        let mut line = line.replace("scp ", "cp ");
        for other in 0..3 {
            let address = format!("10.0.0.{}", other + 1);
            line = line.replace(&format!(" {address}:"), &format!(" ../host-{other}/"));
            line = line.replace(&address, &hosts.ip(other));
        }
        fs::create_dir_all(folder(host)).unwrap();
        let mut words: Vec<_> =
            hosts.network.places()[host].prefix.iter().map(String::as_str).collect();
        words.extend(["sh", "-c", &line]);
        finish(&mut command(words[0], &folder(host), &words[1..]))
    };
    for step in super::documents::steps("docs/hosts.md".as_ref()) {
        let (line, names) = step.line.rsplit_once("# on ").expect("each command names its hosts");
        for name in names.split(" and ") {
            types("ABC".find(name).unwrap(), line).expect(0);
        }
    }
    let get = "client --lb 10.0.0.1,10.0.0.2 --tls-ca ca.pem get greeting --timeout 20s";
    types(0, get).expect(3).complains("unauthenticated");
    // As Python does from 3.13 on.
    types(0, "openssl verify -x509_strict -purpose sslserver -CAfile ca.pem cert.pem").expect(0);
    // lb-1 is older than the user, and lb-2 is newer.
    for host in [0, 1] {
        let curl = format!("curl --noproxy '*' -si http://10.0.0.{}:5080", host + 1);
        for path in ["/", "/metrics", "/health/cluster", "/api/stream"] {
            types(2, &format!("{curl}{path}")).says("403 Forbidden").says("--http");
        }
        types(2, &format!("{curl}/ready")).says("200 OK");
        types(host, &format!("{curl}/metrics")).says("200 OK");
    }
    types(0, "store restart lb-1 --http 5080").expect(0);
    types(0, &format!("{get} --login app.login")).expect(0);
    types(2, "curl --noproxy '*' -si http://10.0.0.1:5080/metrics").says("200 OK");
    types(0, "store down").expect(0);
    types(0, &format!("{get} --login app.login")).expect(0).says("greeting hello");
    let sentinel = "REDISCLI_AUTH=$(cat password) redis-cli -h 10.0.0.2 -p 26379 --user app --tls \
                    --cacert ca.pem sentinel get-master-addr-by-name mymaster";
    support::eventually("lb-2 is the master", support::cluster::PATIENCE, || {
        match types(0, sentinel) {
            named if named.out == format!("{}\n5002\n", hosts.ip(1)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}
