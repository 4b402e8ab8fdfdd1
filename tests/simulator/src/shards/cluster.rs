//! Simulates one cluster: three hosts that each run a server and a load balancer, an optional
//! standby, and the network between them. The network delays messages, and the disks delay syncs.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cluster::control::ToLb;
use cluster::ids::ClusterId;
use lb::cluster::registry::LinkId;
use model::request::Request;
use model::shards::{ImportStage, Layout, Member};
use raft::{Index, Time};
use replica::control::Input;
use replica::requests::{Forwarder, Now};
use state::keystore::{Keystore, KeystoreLimits};

use super::balancer::{LoadBalancer, ToLink};
use super::counts::Census;
use super::devices::Outgoing;
use super::disk::{Checkpoint, Disk};
use super::request::Pending;
use super::server::{Server, id_of};
use super::site::{HOSTS, Site};
use crate::control::TICK;
use crate::oracle::Violation;
use crate::rng::Rng;

/// The longest delay of a sync, or of a message between servers.
const MAX_DELAY_US: Time = 6_000;

pub(super) struct Cluster {
    /// The cluster's position in the scene.
    pub(super) number: usize,
    pub(super) site: Site,
    /// Every layout that the cluster has committed, in order. The first is its initial one.
    pub(super) layouts: Vec<Option<Arc<Layout>>>,
    /// How far the clocks of the cluster's machines are ahead.
    pub(super) skew_ms: u64,
    pub(super) limits: KeystoreLimits,
    /// The load balancer of each host, unless it is down.
    pub(super) balancers: [Option<LoadBalancer>; HOSTS],
    /// When each load balancer that is down starts again.
    down_until: [Time; HOSTS],
    /// The server of each host. The list is empty while the cluster is stopped.
    servers: Vec<Server>,
    /// The servers' disks while the cluster is stopped.
    idle_disks: Vec<Disk>,
    /// The open links, each with the hosts of its load balancer and its server.
    links: BTreeMap<LinkId, (usize, usize)>,
    last_link: u64,
    in_flight: Vec<Packet>,
    /// The hosts whose servers are cut off from the other servers, and the periods in which they are.
    isolated: BTreeMap<usize, Range<Time>>,
    /// The highest index that any server has applied.
    applied: Index,
    /// The last CAS token that a committed entry has issued.
    pub(super) last_token: u64,
    pub(super) census: Census,
}

/// A server or a load balancer, by the position of its host.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Node {
    Server(usize),
    Balancer(usize),
}

struct Packet {
    due_at: Time,
    from: Node,
    to: Node,
    content: Content,
}

enum Content {
    Input(Box<Input>),
    /// The end of a sync that began at the given time.
    Synced(Time),
    Frame(LinkId, Bytes),
    Message(LinkId, Box<ToLb>),
}

/// Checks the state of a cluster after one of its servers has applied entries that no other has.
pub(super) type Observer<'a> = &'a mut dyn FnMut(&Cluster, &Keystore) -> Result<(), Violation>;

impl Cluster {
    pub(super) fn start(
        number: usize,
        site: Site,
        now: Now,
        rng: &mut Rng,
        state: &Checkpoint,
    ) -> Cluster {
        let mut cluster = Cluster {
            number,
            site,
            layouts: Vec::new(),
            skew_ms: 0,
            limits: KeystoreLimits::default(),
            balancers: Default::default(),
            down_until: [0; HOSTS],
            servers: Vec::new(),
            idle_disks: vec![Disk::with(state.clone()); site.servers()],
            links: BTreeMap::new(),
            last_link: 0,
            in_flight: Vec::new(),
            isolated: BTreeMap::new(),
            applied: 0,
            last_token: 0,
            census: Census::default(),
        };
        cluster.restart(now, rng);
        cluster.layouts.push(cluster.keystore().settings().recorded_layout().cloned());
        cluster
    }

    /// Starts the hosts of a stopped cluster from their disks.
    pub(super) fn restart(&mut self, now: Now, rng: &mut Rng) {
        let (id, site, now) = (Cluster::id_of(self.number), self.site, self.local(now));
        let disks = self.idle_disks.drain(..).enumerate();
        self.servers =
            disks.map(|(host, disk)| Server::start(id, site, host, now, rng, disk)).collect();
    }

    /// Cuts the power of all hosts, which stay down.
    pub(super) fn stop(&mut self, rng: &mut Rng) {
        self.idle_disks.extend(self.servers.drain(..).map(|server| server.devices.disk));
        self.idle_disks.iter_mut().for_each(|disk| disk.cut_power(rng));
        self.balancers = Default::default();
        self.links.clear();
        self.in_flight.clear();
    }

    pub(super) fn is_running(&self) -> bool {
        !self.servers.is_empty()
    }

    /// Returns the id by which layouts refer to this cluster.
    pub(super) fn id(&self) -> String {
        Cluster::id_of(self.number).to_string()
    }

    pub(super) fn id_of(number: usize) -> ClusterId {
        ClusterId(number as u128 + 1)
    }

    /// Returns the newest committed layout.
    pub(super) fn layout(&self) -> Option<&Layout> {
        self.layouts.last()?.as_deref()
    }

    /// Summarizes the newest committed layout in one line.
    pub(super) fn describe_layout(&self) -> String {
        let Some(Layout { revision, stage, own, members, slots, moves, is_whole, .. }) =
            self.layout()
        else {
            return "no layout".to_owned();
        };
        let describe = |member: &Member| {
            let (site, master) = Site::locate(member.hosts[0].client);
            let slots = slots.slots_of(member.id);
            let state = if member.is_removed { " removed" } else { "" };
            format!("{}.{} at {site}/{master}{state} [{slots}]", member.id, member.generation)
        };
        let members = Vec::from_iter(members.iter().map(describe)).join(", ");
        let moves = serde_json::to_string(moves).expect("the moves serialize to JSON");
        let whole = if *is_whole { ", database 0 whole" } else { "" };
        format!("shard {own} is {stage:?} in revision {revision}{whole}: {members}; {moves}")
    }

    fn newest(&self) -> &Server {
        let applied = |server: &&Server| {
            let keystore = server.driver().keystore();
            (keystore.applied(), !keystore.is_ahead())
        };
        self.servers.iter().max_by_key(applied).expect("the cluster runs")
    }

    /// Undoes the entries that the leader has executed ahead, so that [`Cluster::keystore`] has only
    /// committed ones.
    pub(super) fn rewind(&mut self) {
        self.servers.iter_mut().for_each(Server::rewind);
    }

    /// Returns the newest state that a running server has applied.
    pub(super) fn keystore(&self) -> &Keystore {
        self.newest().driver().keystore()
    }

    /// Returns whether [`Cluster::keystore`] is the newest state that the cluster has ever had. That
    /// is not the case while the servers replay their logs after a power cut.
    pub(super) fn is_current(&self) -> bool {
        self.is_running() && self.keystore().applied() >= self.applied
    }

    pub(super) fn disks(&self) -> impl Iterator<Item = &Disk> {
        self.servers.iter().map(|server| &server.devices.disk).chain(&self.idle_disks)
    }

    /// Returns the state from which `store restore` would start a copy of this cluster.
    pub(super) fn backup(&mut self) -> Checkpoint {
        self.rewind();
        let server = self.newest();
        let term = server.driver().node().term().max(1);
        let mut backup = Checkpoint::of(server.driver().keystore(), term, true);
        backup.message_bytes = server.devices.disk.checkpoint.message_bytes;
        backup
    }

    /// Returns the state that `store recover` would produce on the standby, if there is one.
    pub(super) fn recover(&self, rng: &mut Rng) -> Option<Checkpoint> {
        Some(self.disks().nth(HOSTS)?.recover(rng))
    }

    /// Submits `request` to the own port of a server that believes that it leads, if there is one.
    pub(super) fn submit(&mut self, now: Now, request: Request, rng: &mut Rng) -> Option<Pending> {
        let (now, host) = (self.local(now), self.pick_leader(rng)?);
        let (batch, pending) = Pending::batch(request);
        self.servers[host].handle(now, Input::Client(batch));
        Some(pending)
    }

    /// Cuts the power of the leader's host or of all hosts, which restart at once.
    pub(super) fn cut_power(&mut self, now: Now, hits_all: bool, rng: &mut Rng) {
        let (now, leader) = (self.local(now), self.pick_leader(rng));
        for host in (0..self.servers.len()).filter(|host| hits_all || leader == Some(*host)) {
            let mut disk = std::mem::take(&mut self.servers[host].devices.disk);
            disk.cut_power(rng);
            self.in_flight.retain(|packet| packet.to != Node::Server(host));
            let id = Cluster::id_of(self.number);
            self.servers[host] = Server::start(id, self.site, host, now, rng, disk);
            self.relink(now, host);
            self.close_links(|_, (_, server)| server == host);
            if host < HOSTS {
                self.stop_balancer(host, now.mono_us);
            }
        }
    }

    /// Ends the process of a load balancer, which starts again at `until`.
    pub(super) fn stop_balancer(&mut self, host: usize, until: Time) {
        (self.balancers[host], self.down_until[host]) = (None, until);
        self.close_links(|_, (balancer, _)| balancer == host);
    }

    /// Cuts off the leader, after a delay in which its newest entries may or may not get out.
    pub(super) fn isolate_leader(&mut self, now: Now, rng: &mut Rng) {
        let start = now.mono_us + rng.below(2 * MAX_DELAY_US);
        let period = start..start + rng.between(100_000, 1_000_000);
        self.isolated.extend(self.pick_leader(rng).map(|host| (host, period)));
    }

    /// Cuts off the standby, if there is one, so that it lags during `period`.
    pub(super) fn isolate_standby(&mut self, period: Range<Time>) {
        self.isolated.extend(self.site.has_standby.then_some((HOSTS, period)));
    }

    pub(super) fn has_lagging_standby(&self) -> bool {
        self.isolated.contains_key(&HOSTS)
    }

    /// Ends all faults within the cluster.
    pub(super) fn heal(&mut self) {
        self.isolated.values_mut().for_each(|period| period.end = 0);
        self.down_until = [0; HOSTS];
    }

    /// Returns the host whose load balancer clients are directed to, if it runs.
    pub(super) fn master(&self) -> Option<usize> {
        let is_master = |it: &LoadBalancer| !it.balancer().shard().is_replica();
        self.balancers.iter().position(|it| it.as_ref().is_some_and(is_master))
    }

    /// Runs the nodes that have work, and delivers the packets that are due.
    pub(super) fn step(
        &mut self,
        now: Now,
        rng: &mut Rng,
        observer: Observer<'_>,
    ) -> Result<(), Violation> {
        let now = self.local(now);
        if now.mono_us.is_multiple_of(TICK) {
            self.reconnect(now, rng);
        }
        for host in 0..HOSTS {
            let Some(balancer) = &mut self.balancers[host] else { continue };
            balancer.step(now.mono_us)?;
            for (link, output) in std::mem::take(&mut balancer.to_links) {
                self.send_to_server(now, link, output, rng);
            }
        }
        self.deliver(now, |to| matches!(to, Node::Server(_)));
        for host in 0..self.servers.len() {
            if self.servers[host].turn(now, self.limits) {
                let totals = self.servers[host].driver().keystore().applied_totals();
                self.last_token = self.last_token.max(totals.cas_counter);
                self.send_from_server(now, host, rng);
                self.observe(host, observer)?;
            }
        }
        self.deliver(now, |to| matches!(to, Node::Balancer(_)));
        Ok(())
    }

    /// Returns `now` as the cluster's machines see it.
    fn local(&self, now: Now) -> Now {
        Now { wall_ms: now.wall_ms + self.skew_ms, ..now }
    }

    /// Returns whether a server still acts as the leader, although a later term has begun.
    pub(super) fn has_deposed_leader(&self) -> bool {
        let nodes = || self.servers.iter().map(|server| server.driver().node());
        let newest = nodes().map(|node| node.term()).max();
        nodes().any(|node| node.is_leader() && Some(node.term()) < newest)
    }

    fn pick_leader(&self, rng: &mut Rng) -> Option<usize> {
        let leads = |host: &usize| self.servers[*host].driver().node().is_leader();
        let leaders = Vec::from_iter((0..self.servers.len()).filter(leads));
        (!leaders.is_empty()).then(|| *rng.pick(&leaders))
    }

    /// Starts the load balancers that are due, and opens the links that can be opened.
    fn reconnect(&mut self, now: Now, rng: &mut Rng) {
        let healed = self.isolated.extract_if(.., |_, period| period.end <= now.mono_us);
        for (host, _) in Vec::from_iter(healed) {
            self.relink(now, host);
        }
        for host in (0..HOSTS).filter(|host| self.down_until[*host] <= now.mono_us) {
            let id = Cluster::id_of(self.number);
            let start = || LoadBalancer::start(id, self.site, host, now.mono_us, rng);
            let balancer = self.balancers[host].get_or_insert_with(start);
            for (index, server) in self.servers.iter().enumerate() {
                if !self.links.values().any(|ends| *ends == (host, index)) {
                    self.last_link += 1;
                    let (link, report) = (LinkId(self.last_link), server.driver().report(0));
                    self.links.insert(link, (host, index));
                    balancer.open_link(link, report.info.peer, server.hello());
                    let message = Box::new(ToLb::Report(report.into()));
                    balancer.handle(lb::balancer::Input::Message { link, message });
                }
            }
        }
    }

    /// Replaces the links between the server on `host` and all other servers.
    fn relink(&mut self, now: Now, host: usize) {
        for peer in (0..self.servers.len()).filter(|peer| *peer != host) {
            self.servers[host].link(now, peer, true);
            self.servers[peer].link(now, host, true);
        }
    }

    fn close_links(&mut self, matches: impl Fn(LinkId, (usize, usize)) -> bool) {
        for (link, (host, _)) in self.links.extract_if(.., |link, ends| matches(*link, *ends)) {
            self.balancers[host].iter_mut().for_each(|balancer| balancer.lose_link(link));
        }
    }

    fn send_to_server(&mut self, now: Now, link: LinkId, output: ToLink, rng: &mut Rng) {
        let Some(&(host, server)) = self.links.get(&link) else { return };
        let input = match output {
            ToLink::Frame(frame) => {
                let version = self.layout().map_or(0, Layout::version);
                self.census.note_request(link, &frame, version);
                Input::Routed { link: link.0, frame }
            }
            ToLink::Message(message) => {
                Input::FromLb { lb: self.site.hosts()[host].peer, message: *message }
            }
            ToLink::Close => return self.close_links(|other, _| other == link),
        };
        let content = Content::Input(input.into());
        self.send(now, Node::Balancer(host), Node::Server(server), content, rng);
    }

    fn send_from_server(&mut self, now: Now, host: usize, rng: &mut Rng) {
        let (own, mut reports) = (Node::Server(host), false);
        for outgoing in self.servers[host].devices.take_outgoing() {
            match outgoing {
                Outgoing::Frame(Forwarder::Peer(peer), lane, frame) => {
                    let content =
                        Content::Input(Input::Frame { from: id_of(host), lane, frame }.into());
                    self.send(now, own, Node::Server(peer.0 as usize - 1), content, rng);
                }
                Outgoing::Frame(Forwarder::LoadBalancer(link), _, frame) => {
                    if let Some(&(balancer, _)) = self.links.get(&LinkId(link)) {
                        let content = Content::Frame(LinkId(link), frame);
                        self.send(now, own, Node::Balancer(balancer), content, rng);
                    }
                }
                Outgoing::Message(to, message) => {
                    self.send_message(now, host, Site::locate(to).1, message, rng);
                }
                Outgoing::Report => reports = true,
                Outgoing::Sync => self.send(now, own, own, Content::Synced(now.mono_us), rng),
                Outgoing::Finished(input) => self.servers[host].handle(now, *input),
            }
        }
        if reports {
            let report = Box::new(self.servers[host].driver().report(0));
            for balancer in 0..HOSTS {
                self.send_message(now, host, balancer, ToLb::Report(report.clone()), rng);
            }
        }
    }

    fn send_message(&mut self, now: Now, from: usize, to: usize, message: ToLb, rng: &mut Rng) {
        if let Some((link, _)) = self.links.iter().find(|(_, ends)| **ends == (to, from)) {
            let content = Content::Message(*link, message.into());
            self.send(now, Node::Server(from), Node::Balancer(to), content, rng);
        }
    }

    /// Sends a packet, which arrives after all earlier packets on the same path.
    fn send(&mut self, now: Now, from: Node, to: Node, content: Content, rng: &mut Rng) {
        let is_isolated = |host| self.isolated.get(&host).is_some_and(|it| it.start <= now.mono_us);
        let delay = match (from, to) {
            (Node::Server(one), Node::Server(other)) => {
                if one != other && (is_isolated(one) || is_isolated(other)) {
                    return;
                }
                rng.below(MAX_DELAY_US)
            }
            _ if rng.chance(100) => rng.below(MAX_DELAY_US),
            _ => 0,
        };
        let earlier = self.in_flight.iter().rfind(|it| (it.from, it.to) == (from, to));
        let due_at = earlier.map_or(0, |it| it.due_at).max(now.mono_us + delay);
        self.in_flight.push(Packet { due_at, from, to, content });
    }

    fn deliver(&mut self, now: Now, is_recipient: impl Fn(Node) -> bool) {
        let is_due = |it: &mut Packet| it.due_at <= now.mono_us && is_recipient(it.to);
        for Packet { to, content, .. } in self.in_flight.extract_if(.., is_due) {
            let (Node::Server(host) | Node::Balancer(host)) = to;
            let balancer = self.balancers.get_mut(host).and_then(Option::as_mut);
            match content {
                Content::Input(input) => self.servers[host].handle(now, *input),
                Content::Synced(began_at) => {
                    let server = &mut self.servers[host];
                    let mark = server.devices.disk.sync().expect("a batch is being synced");
                    let took = std::time::Duration::from_micros(now.mono_us - began_at);
                    server.handle(now, Input::Synced { mark, took });
                }
                Content::Frame(link, _) | Content::Message(link, _)
                    if !self.links.contains_key(&link) => {}
                Content::Frame(link, frame) => {
                    self.census.note_reply(link, &frame);
                    balancer.expect("its link is open").handle_frame(link, &frame);
                }
                Content::Message(link, message) => {
                    let input = lb::balancer::Input::Message { link, message };
                    balancer.expect("its link is open").handle(input);
                }
            }
        }
    }

    /// Checks a server's state, and records its layout if no other server has applied more.
    fn observe(&mut self, host: usize, observer: Observer<'_>) -> Result<(), Violation> {
        // The observers read the committed items when the layout changes, and before a handover.
        let layout = self.servers[host].driver().keystore().settings().recorded_layout();
        let import = layout.and_then(|it| it.moves.import.as_ref());
        if self.layouts.last().map(Option::as_ref) != Some(layout)
            || import.is_some_and(|it| it.stage == ImportStage::Prepared)
        {
            self.servers[host].rewind();
        }
        let keystore = self.servers[host].driver().keystore();
        if keystore.applied() <= self.applied {
            return Ok(());
        }
        self.applied = keystore.applied();
        let layout = keystore.settings().recorded_layout().cloned();
        if self.layouts.last() != Some(&layout) {
            self.layouts.push(layout);
        }
        observer(self, keystore)
    }
}
