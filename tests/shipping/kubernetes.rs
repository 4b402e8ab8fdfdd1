//! Simulates the manifests in `packaging/kubernetes` without Kubernetes, and runs the commands from
//! `docs/reference/nodes.md`. Load balancers and servers are replaced and scaled, names resolve to
//! new addresses, and a volume is lost, while clients write without errors. Requires root, `ip` and
//! `nft`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::{fs, io};

use support::cluster::PATIENCE;
use support::kubernetes::{Family, IPV4, IPV6, Kubernetes, LOGIN};
use support::memcached::Connection;
use support::places::beside_another;
use support::pulse::Pulse;
use support::{eventually, skipped};

/// The workloads of the manifests.
const LBS: &str = "store-lb";
const SERVERS: &str = "store";

/// The commands in a section about the chart or the manifests, in their order.
pub(crate) fn commands(section: &str) -> Vec<String> {
    let pages = ["kubernetes", "nodes"].map(|page| format!("docs/reference/{page}.md"));
    let page = pages.map(|path| fs::read_to_string(path).unwrap()).join("\n##");
    let (_, section) = page.split_once(&format!("## {section}\n")).expect("there is this section");
    let section = section.split("\n##").next().unwrap();
    let typed = section.lines().filter_map(|line| line.strip_prefix("$ "));
    let typed: Vec<_> = typed.map(|line| line.split(" #").next().unwrap().to_owned()).collect();
    assert!(!typed.is_empty());
    typed
}

fn log_in(address: SocketAddr) -> io::Result<Connection> {
    Connection::open_as(address, LOGIN)
}

/// Waits until these servers vote and no others, by what each load balancer says.
fn wait_for_voters(cluster: &Kubernetes, count: usize) {
    let wanted: BTreeSet<_> = (0..count).map(|number| format!("{SERVERS}-{number}")).collect();
    for lb in cluster.clients_of(LBS) {
        eventually("these servers vote", PATIENCE, || {
            let stats = log_in(lb).and_then(|mut lb| lb.stats());
            let stats = stats.map_err(|error| error.to_string())?;
            let voters = stats.iter().filter(|(_, value)| *value == "1");
            let name = |key: &String| Some(key.strip_circumfix("server.", ".voter")?.to_owned());
            let voters: BTreeSet<_> = voters.filter_map(|(key, _)| name(key)).collect();
            if voters == wanted { Ok(()) } else { Err(format!("{lb}: {voters:?}")) }
        });
    }
}

/// Writes that were acknowledged. Each has a connection of its own.
struct Kept(usize);

impl Kept {
    fn write(&mut self, cluster: &Kubernetes) {
        let mut client = log_in(cluster.service(LBS)).unwrap();
        assert_eq!(client.set(&format!("kept-{}", self.0), "value").unwrap(), "STORED");
        self.0 += 1;
    }

    /// Asserts that all are there.
    fn check(&self, client: &mut Connection) {
        for number in 0..self.0 {
            let found = client.get(&format!("kept-{number}")).unwrap();
            assert_eq!(found.as_deref(), Some("value"), "write {number} of {}", self.0);
        }
    }
}

/// A cluster whose pods are all ready. `None`: there can be none here, which has been said.
fn applied(family: Family) -> Option<Kubernetes> {
    let mut cluster = match Kubernetes::create(family) {
        Ok(cluster) => cluster,
        Err(why) => {
            let remedy = "Install iproute2 and nftables, and run this as root";
            skipped("the manifests for Kubernetes", why, remedy);
            return None;
        }
    };
    for workload in [SERVERS, LBS] {
        cluster.scale(workload, cluster.replicas(workload));
    }
    cluster.wait_until_ready();
    cluster.check_selectors();
    wait_for_voters(&cluster, 3);
    cluster.kubectl("kubectl exec store-0 -- store status").expect("it says something").expect(0);
    Some(cluster)
}

#[test]
fn the_pods_become_ready_with_ipv6_and_have_a_memory_limit() {
    let _place = beside_another();
    let Some(cluster) = applied(IPV6) else { return };
    Kept(0).write(&cluster);
    for node in [LBS, SERVERS].into_iter().flat_map(|workload| cluster.clients_of(workload)) {
        let reply = Connection::open(node).unwrap().ask("get kept-0\r\n").unwrap();
        assert_eq!(reply, "CLIENT_ERROR unauthenticated", "{node}");
    }
    eventually("the limit is in force", PATIENCE, || {
        let stats = log_in(cluster.service(LBS)).unwrap().stats().unwrap();
        let limit = &stats["limit_maxbytes"];
        if *limit == (400 << 20).to_string() { Ok(()) } else { Err(limit.clone()) }
    });
}

#[test]
fn the_pods_are_replaced_scaled_and_lose_a_volume_while_clients_write() {
    let _place = beside_another();
    let Some(mut cluster) = applied(IPV4) else { return };
    let pulse = Pulse::start_with(vec![cluster.service(LBS)], log_in);
    pulse.wait_for(10);
    let mut kept = Kept(0);

    // Each load balancer in turn, as in an upgrade. Meanwhile, clients connect to the other one.
    for lb in ["store-lb-1", "store-lb-0"] {
        cluster.stop(lb);
        (0..20).for_each(|_| kept.write(&cluster));
        cluster.start(LBS, lb);
        kept.write(&cluster);
        cluster.wait_until_ready();
        wait_for_voters(&cluster, 3);
    }
    // Once more, and their names lead to other addresses. The servers have to look them up again.
    for lb in ["store-lb-1", "store-lb-0"] {
        cluster.stop(lb);
        cluster.recreate_service(&format!("{lb}-servers"));
        cluster.start(LBS, lb);
        cluster.wait_until_ready();
        wait_for_voters(&cluster, 3);
    }
    // Each server in turn.
    for number in 0..3 {
        cluster.replace(&format!("{SERVERS}-{number}"));
        kept.write(&cluster);
        cluster.wait_until_ready();
        wait_for_voters(&cluster, 3);
    }

    for line in commands("Scaling") {
        kept.write(&cluster);
        if let Some(finished) = cluster.kubectl(&line) {
            finished.expect(0);
            continue;
        }
        cluster.wait_until_ready();
        wait_for_voters(&cluster, cluster.clients_of(SERVERS).len());
        kept.check(&mut log_in(cluster.service(LBS)).unwrap());
    }
    for line in commands("A lost volume") {
        if let Some(finished) = cluster.kubectl(&line) {
            finished.expect(0);
        }
    }
    cluster.wait_until_ready();
    wait_for_voters(&cluster, 3);
    for server in cluster.clients_of(SERVERS) {
        kept.check(&mut log_in(server).unwrap());
    }
    pulse.wait_for(10);
    let beats = pulse.finish();
    assert_eq!(beats.errors, Vec::<String>::new());
    assert!(beats.broken <= 4, "a replaced load balancer breaks a connection, and nothing else");

    let made = fs::read_dir(cluster.folder("store-0").join("store-data")).unwrap();
    let made: Vec<_> = made.map(|entry| entry.unwrap().file_name()).collect();
    assert!(!made.iter().any(|name| name == "cluster.key"), "the secret's key is used: {made:?}");
}
