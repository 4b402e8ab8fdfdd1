//! Checks authentication on hosts whose configuration sets a password for the user `default`. A
//! client disables the password once during the run.
//!
//! Each node uses the production access rules. One client connects as soon as the node starts, and
//! more connect whenever the node's settings change.
//!
//! - No client is served without logging in, except at a node that was running when the password
//!   was disabled.
//! - The initial password always works.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::BufMut;
use frontend::connection::{Ending, Step};
use frontend::handler::Handler;
use frontend::{Access, ClientAddress, PortConfig, return_channel};
use model::commands::acl::User;
use model::request::{Request, RequestKind};
use model::settings::{ACL_USER, ClusterSettings, Options};
use protocol::Protocol;
use replica::control::Input;

use crate::jobs::Node;
use crate::rng::Rng;
use crate::world::World;

const DEFAULT: &str = "user.default";

/// The access rules of the nodes.
#[derive(Default)]
pub(crate) struct Logins {
    ports: BTreeMap<Node, Port>,
    is_off_proposed: bool,
    /// A version of the settings without the password.
    off_in: Option<u64>,
}

struct Port {
    config: PortConfig,
    /// The version of its settings, and whether they are confirmed.
    seen: (u64, bool),
    /// All servers knew at its start that the password was turned off.
    has_started_later: bool,
    /// Clients that wait, and whether each has sent the password.
    clients: Vec<(Handler, bool)>,
}

fn stored_user(login: &str) -> String {
    let rules = ["on", login, "~*", "&*", "+@all"].map(str::as_bytes);
    User::new(false).with_rules(rules, false).expect("the rules are valid").to_stored()
}

impl Port {
    fn connect(&mut self) {
        for (line, logs_in) in [("GET k\r\n", false), ("AUTH default secret\r\n", true)] {
            let address = ClientAddress::Unix { uid: None, pid: None };
            let mut handler = Handler::new(Protocol::Resp, address, self.config.clone());
            handler.connection_mut().input_buffer().put(line.as_bytes());
            handler.handle_input(Duration::ZERO, line.len());
            self.clients.push((handler, logs_in));
        }
    }

    /// Lets the waiting clients go on. Returns the rule that breaks.
    fn serve(&mut self, may_be_open: bool) -> Option<&'static str> {
        for (mut handler, logs_in) in std::mem::take(&mut self.clients) {
            match handler.poll(Duration::ZERO) {
                Step::Call(_) => {}
                // It has connected while the password was off, and has none.
                Step::Close(Ending::Revoked) if !logs_in && !may_be_open => continue,
                _ => {
                    self.clients.push((handler, logs_in));
                    continue;
                }
            }
            match &handler.take_batch(Duration::ZERO, return_channel().0).requests[0] {
                Request::Replied(reply) if logs_in && reply.starts_with(b"+OK") => {}
                _ if logs_in => return Some("the password of a start works"),
                request if request.kind() == RequestKind::Read && !may_be_open => {
                    return Some("stored state never removes the password of a start");
                }
                _ => {}
            }
        }
        (self.seen.1 && !self.clients.is_empty())
            .then_some("no login waits once the settings are known")
    }
}

impl World {
    /// Opens the port of a node that starts.
    pub(crate) fn open_port(&mut self, node: Node) {
        if !self.plan.has_one_process() {
            return;
        }
        let access =
            Arc::new(Access::from_directives(&format!("user default {}", stored_user(">secret"))));
        access.set_settings(&Arc::default(), false);
        let known = self
            .hosts
            .iter()
            .filter_map(|it| Some(it.process.as_ref()?.replica.cluster_settings()));
        let mut confirmed = known.filter(|(_, is_confirmed)| *is_confirmed);
        let mut port = Port {
            config: PortConfig { access, ..PortConfig::default() },
            seen: (0, false),
            has_started_later: self
                .logins
                .off_in
                .is_some_and(|off| confirmed.all(|(it, _)| it.version() >= off)),
            clients: Vec::new(),
        };
        port.connect();
        self.logins.ports.insert(node, port);
        if let Node::Host(host) = node {
            self.give_options(host, Options::new());
        }
    }

    /// Gives a server these options, with those of its access rules.
    pub(crate) fn give_options(&mut self, host: usize, given: Options) {
        let options =
            match self.logins.ports.get(&Node::Host(host)).zip(self.hosts[host].disk.cluster) {
                Some((port, cluster)) => port.config.access.options(cluster, &given),
                None => given,
            };
        self.give(host, Input::Options(options));
    }

    /// Lets a client turn the password off, if none has yet.
    pub(crate) fn turn_password_off(&mut self) {
        let is_due = self.plan.has_one_process()
            && !self.logins.is_off_proposed
            && Rng::new(self.plan.seed, self.now).chance(500);
        let Some(leader) = self.leader().filter(|_| is_due) else { return };
        let mut off = ClusterSettings::default();
        off.set_by_client(
            1,
            DEFAULT.as_bytes(),
            format!("{ACL_USER}{}", stored_user("nopass")).as_bytes(),
        );
        let change = off.set_by_clients_since(&ClusterSettings::default());
        let now = self.hosts[leader].clock.now(self.now);
        if let Some(process) = &mut self.hosts[leader].process {
            self.logins.is_off_proposed =
                process.replica.driver_mut().local.configure(now, &change).is_ok();
        }
    }

    /// Gives a port the settings of its node, and tries to get in.
    pub(crate) fn check_logins(&mut self, node: Node) {
        let Logins { ports, off_in, .. } = &mut self.logins;
        let Some(port) = ports.get_mut(&node) else { return };
        let known = match node {
            Node::Host(host) => {
                self.hosts[host].process.as_ref().map(|it| it.replica.cluster_settings())
            }
            Node::Lb(lb) => self.lbs[lb].balancer.as_ref().map(lb::Balancer::cluster_settings),
        };
        let Some((settings, is_confirmed)) = known.filter(|it| (it.0.version(), it.1) != port.seen)
        else {
            return;
        };
        let is_off = settings.entry(DEFAULT).is_some_and(|it| it.source.is_client());
        *off_in = off_in.or(is_off.then_some(settings.version()));
        port.seen = (settings.version(), is_confirmed);
        port.config.access.set_settings(settings, is_confirmed);
        port.connect();
        if let Some(rule) = port.serve(is_off && !port.has_started_later) {
            let what = format!("at {node}, with the settings {:?}", port.seen);
            self.fail(rule, what);
        }
    }
}
