//! A private network that a test can partition. Each node has its own network namespace, and all
//! nodes are attached to one bridge, which drops packets between selected nodes.
//!
//! Clients run in the bridge's own namespace. Their packets are never dropped, so they can reach
//! every node and observe both sides of a partition.

use std::net::Ipv4Addr;

use netpath::{Namespace, Path, Switch, run};

use super::skipped;

/// Where a node is.
#[derive(Clone, Debug)]
pub struct Place {
    pub ip: Ipv4Addr,
    /// The words before a command that run it in this namespace.
    pub prefix: Vec<String>,
}

/// The namespaces; gone when it is dropped.
#[derive(Debug)]
pub struct Network {
    hub: Namespace,
    nodes: Vec<Namespace>,
    places: Vec<Place>,
}

impl Network {
    /// Creates a network for this many nodes.
    pub fn create(places: usize) -> Result<Network, String> {
        let hub = Namespace::create()?;
        for command in [
            "link add bridge0 type bridge",
            "link set bridge0 up",
            "addr add 10.77.0.1/24 dev bridge0",
        ] {
            hub.ip(command)?;
        }
        let mut network = Network { hub, nodes: Vec::new(), places: Vec::new() };
        for number in 1..=places {
            let node = Namespace::create()?;
            let hub = &network.hub;
            let ip = Ipv4Addr::new(10, 77, 0, 10 + number as u8);
            let name = node.name();
            hub.ip(&format!("link add node{number} type veth peer name eth0 netns {name}"))?;
            hub.ip(&format!("link set node{number} master bridge0 up"))?;
            node.ip(&format!("addr add {ip}/24 dev eth0"))?;
            node.ip("link set eth0 up")?;
            network.places.push(Place { ip, prefix: node.prefix() });
            network.nodes.push(node);
        }
        network.nft(
            "table bridge chaos {\n\
             set cut { type ipv4_addr . ipv4_addr; }\n\
             chain forward {\n\
             type filter hook forward priority 0;\n\
             ip saddr . ip daddr @cut drop\n\
             }\n}\n",
        )?;
        network.enter();
        Ok(network)
    }

    /// [`Self::create`], or `None` where there can be none, which is said loudly.
    pub fn create_or_skip(places: usize, what: &str) -> Option<Network> {
        let created = Network::create(places);
        if let Err(why) = &created {
            skipped(what, why, "It takes root, `ip` and `nft`");
        }
        created.ok()
    }

    pub fn places(&self) -> &[Place] {
        &self.places
    }

    /// Gives a place another address in 10.0.0.0/8. Nobody answers at its former one.
    pub fn readdress(&mut self, place: usize, ip: Ipv4Addr) {
        for command in ["-4 addr flush dev eth0".to_owned(), format!("addr add {ip}/8 dev eth0")] {
            self.nodes[place].ip(&command).expect("an address can be changed");
        }
        self.hub.ip(&format!("route replace {ip} dev bridge0")).expect("a route can be added");
        self.places[place].ip = ip;
    }

    /// Connects the places a second time, by a path that may be bad.
    pub fn connect(&self, path: Path) -> std::io::Result<Switch> {
        Switch::connect(&self.nodes.iter().collect::<Vec<_>>(), path, 1)
    }

    fn nft(&self, rules: &str) -> Result<(), String> {
        run(&["ip", "netns", "exec", self.hub.name(), "nft", "-f", "-"], rules)
    }

    /// Nothing that the first of a pair sends reaches the second, as of now;
    /// everything else is heard.
    pub fn cut(&self, pairs: &[(Ipv4Addr, Ipv4Addr)]) {
        let mut rules = "flush set bridge chaos cut\n".to_owned();
        for (from, to) in pairs {
            rules.push_str(&format!("add element bridge chaos cut {{ {from} . {to} }}\n"));
        }
        self.nft(&rules).expect("the network can be cut");
    }

    /// From now on, drops the packets between nodes that match this expression of nftables.
    pub fn drop_packets(&self, matching: &str) {
        self.nft(&format!("add rule bridge chaos forward {matching} drop\n"))
            .expect("a valid rule");
    }

    /// The calling thread, and what it starts, is where the clients are.
    pub fn enter(&self) {
        self.hub.enter().expect("a namespace can be entered");
    }
}
