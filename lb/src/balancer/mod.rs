//! The state machine that makes the load balancer's decisions. It uses no sockets, clock or disk.
//!
//! [`Balancer::handle_input`] takes one [`Input`] and the time since the process started.
//! [`Balancer::poll_output`] then returns the actions to perform. After every input, the balancer
//! runs the same checks on the new state, so no rule depends on the order in which inputs arrive:
//!
//! 1. Should a cluster be formed ([`bootstrap`](crate::cluster::bootstrap))?
//! 2. Does each fresh server (one that is in no cluster yet) need its place in the cluster or the
//!    leader's admission, or must it wait? A request is repeated until the server's own report
//!    shows its effect. Requests may therefore be lost, and a restarted load balancer resumes where
//!    it stopped.
//! 3. Does a majority report that the leader has exited? If so, nothing more is sent to the leader,
//!    and the server with the longest log is told to campaign.
//! 4. Does a server have newer cluster settings?
//! 5. Must clients wait, because another cluster may be this shard ([`Balancer::holds_clients`])?
//! 6. Which servers should clients use ([`discovery`])? This set is called the *rotation*.
//! 7. Which load balancer should clients use ([`Master`])?

mod client_view;
mod failover;
mod formation;
mod io;
mod join;
mod links;
mod master;
mod operator;
mod persistence;
mod settings;
mod shard_contacts;
mod shard_directory;
mod shard_events;
mod shard_gate;
mod shards;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use cluster::control::{Report, Role, ToLb, ToServer, Waiting};
use cluster::discovery::ServerList;
use cluster::ids::{ClusterId, FolderId, ServerId};
use model::limits::{LEADER_UNREACHABLE_AFTER, SERVER_SILENCE_TIMEOUT};
use model::settings::READS;

use crate::cluster::discovery::{self, View};
use crate::cluster::events::{Events, Kind, Severity};
use crate::cluster::leader::known_leader;
use crate::cluster::registration::{self, Admission};
use crate::cluster::registry::{Change, Entry, LinkId, Liveness, Registry};
use crate::cluster::saved_state::SavedState;
use crate::config::Policy;
use crate::routing::{Quorum, Routes};
use client_view::ClientView;
use failover::Failover;
use links::{OpenLink, Phase};
use master::MasterTracker;
use operator::Operators;
use persistence::Persistence;
use settings::KnownSettings;
use shard_contacts::ShardReplies;
use shard_directory::DirectoryCache;
use shard_events::ShardHistory;
use shard_gate::ShardGate;
use shards::ShardTracker;

pub use io::{Input, Output, Settings};
pub use master::Master;
pub use shards::{GREETING_INTERVAL, GREETING_TIMEOUT};

/// How long to remember a server that is out of contact and not in the membership.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// The leader that was most recently recorded in the event log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct LoggedLeader {
    id: ServerId,
    term: u64,
    /// Whether the leader itself reports to this load balancer.
    is_seen: bool,
}

/// The load balancer's state machine. See the [module documentation](self).
#[derive(Debug)]
pub struct Balancer {
    settings: Settings,
    registry: Registry,
    links: BTreeMap<LinkId, OpenLink>,
    operators: Operators,
    failover: Failover,
    known_settings: KnownSettings,
    master_tracker: MasterTracker,
    shard_tracker: ShardTracker,
    shard_gate: ShardGate,
    directory_cache: DirectoryCache,
    shard_replies: ShardReplies,
    client_view: ClientView,
    shard_history: ShardHistory,
    persistence: Persistence,
    liveness: Liveness,
    events: Events,
    view: View,
    routes: Routes,
    /// The number of `get-servers` replies produced by a balancing policy, used to rotate the list.
    cursor: usize,
    leader: Option<LoggedLeader>,
    /// The time since which followers have been reporting a leader that does not report here
    /// itself.
    unseen_since: Option<Duration>,
    is_key_new: bool,
    now: Duration,
    outputs: VecDeque<Output>,
}

impl Balancer {
    /// Creates a balancer that starts with the cluster in `saved`.
    pub fn new(settings: Settings, saved: SavedState) -> Self {
        let view = View::empty(settings.config_version);
        Balancer {
            settings,
            registry: Registry::default(),
            links: BTreeMap::new(),
            operators: Operators::default(),
            failover: Failover::default(),
            known_settings: KnownSettings::default(),
            master_tracker: MasterTracker::default(),
            shard_tracker: ShardTracker::default(),
            shard_gate: ShardGate::default(),
            directory_cache: DirectoryCache::default(),
            shard_replies: ShardReplies::new(),
            client_view: ClientView::default(),
            shard_history: ShardHistory::default(),
            persistence: Persistence::new(saved),
            liveness: Liveness::default(),
            events: Events::default(),
            view,
            routes: Routes::default(),
            cursor: 0,
            leader: None,
            unseen_since: None,
            is_key_new: false,
            now: Duration::ZERO,
            outputs: VecDeque::new(),
        }
    }

    /// Returns the settings with which the balancer was created.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the registry of known servers.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Resets the per-server counters that `stats` shows to 0.
    pub fn handle_stats_reset(&mut self) {
        for entry in self.registry.iter_mut() {
            entry.counts_at_reset = entry.report.counts;
        }
    }

    /// Returns the cluster that this load balancer has formed, learned about from a member, or
    /// loaded from disk.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.persistence.known().cluster
    }

    /// Returns the servers that clients are told to use.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Returns the reply to `config get cluster`. Until a server has reported a list, this is the
    /// current rotation, whose versions are lower than those of reported lists.
    pub fn server_list(&self) -> ServerList {
        let reported = self.cluster().and_then(|id| discovery::newest_list(&self.registry, id));
        let View { version, servers } = &self.view;
        reported.unwrap_or_else(|| ServerList { version: *version, servers: servers.clone() })
    }

    /// Returns the reply to one client's `get-servers` command.
    pub fn get_servers(&mut self, policy: Policy) -> Vec<SocketAddr> {
        let cluster = match (policy, self.cluster()) {
            (Policy::RoundRobin | Policy::LeastLoaded, Some(cluster)) => cluster,
            _ => return self.view.servers.clone(),
        };
        let servers = discovery::by_policy(&self.registry, cluster, policy, self.cursor);
        if let Some(&first) = servers.first() {
            self.cursor = self.cursor.wrapping_add(1);
            let is_first = |entry: &&mut Entry| entry.report.info.client == first;
            if let Some(entry) = self.registry.iter_mut().find(is_first) {
                entry.clients_since_report += 1;
            }
        }
        servers
    }

    /// Returns the servers to which client requests may be routed: the leader and the followers
    /// that have its log, sorted by id. Servers that are repairing their data are left out,
    /// and so are slow servers unless all are slow.
    pub fn routes(&self) -> Routes {
        self.routes.clone()
    }

    /// Returns the link for messages that only the leader can handle. This is the leader's own
    /// link, or the link of a relaying server if the leader is not directly reachable.
    fn link_to_leader(&self) -> Option<LinkId> {
        known_leader(&self.registry, self.cluster()?)?.link()
    }

    /// Returns the most recent events.
    pub fn events(&self) -> &Events {
        &self.events
    }

    /// Handles one input. `now` is the time since the process started.
    pub fn handle_input(&mut self, now: Duration, input: Input) {
        self.now = now.max(self.now);
        match input {
            Input::Opened { link, remote, hello } => self.handle_link_opened(link, remote, hello),
            Input::Message { link, message } => self.handle_message(link, *message),
            Input::Closed { link, reason } => self.handle_link_closed(link, &reason),
            Input::Probed { dir_id, peer, result } => self.handle_probed(dir_id, peer, result),
            Input::Persisted(result) => self.handle_persisted(result),
            Input::MasterWatched { client, is_gone } => self.handle_master_watched(client, is_gone),
            Input::Tick => self.tick(),
        }
        self.form_cluster();
        self.persist_if_due();
        self.drive_joins();
        self.drive_rejoins();
        self.replace_gone_leader();
        self.request_newer_settings();
        self.update_shard_gate();
        self.update_routes();
        self.follow_master();
        self.measure_shard();
        self.track_serving_shards();
        self.log_shard_changes();
    }

    /// Returns the next action to perform. After each input, call this until it returns `None`.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn log(&mut self, severity: Severity, text: String) {
        self.log_as(Kind::Other, severity, text);
    }

    fn log_as(&mut self, kind: Kind, severity: Severity, text: String) {
        let event = self.events.push(self.now, kind, severity, text);
        self.outputs.push_back(Output::Log(event));
    }

    fn send(&mut self, link: LinkId, message: ToServer) {
        self.outputs.push_back(Output::Send { link, message });
    }

    fn handle_message(&mut self, link: LinkId, message: ToLb) {
        if self.handle_operator_message(link, &message) {
            return;
        }
        match self.links.get(&link) {
            Some(known) if known.phase == Phase::Open => {}
            _ => return,
        }
        match message {
            ToLb::Report(report) => self.handle_report(link, *report),
            ToLb::Goodbye => self.handle_goodbye(link),
            ToLb::Admitted { folder, result } => self.handle_admitted(link, folder, result),
            ToLb::Operated { number, outcome } => self.handle_order_outcome(link, number, outcome),
            ToLb::Settings { settings } => self.handle_settings_reply(link, *settings),
            // Only operators may send these messages, so ignore them on a server's link.
            ToLb::Operate(_) | ToLb::Survey | ToLb::Save(_) => {}
        }
    }

    /// Validates a server's status report, records it in the registry, and logs what changed.
    fn handle_report(&mut self, link: LinkId, report: Report) {
        let now = self.now;
        let Some(known) = self.links.get_mut(&link) else { return };
        let first_report = *known.first_report.get_or_insert(now);
        let name = report.info.name.clone();
        let remote = known.remote;
        let who = || format!("{} at {remote}", name.escape_debug());
        if known.dir_id != report.info.folder {
            let why = format!(
                "{} reports directory {} on a link that was opened for directory {}: \
                 open a link for each directory",
                who(),
                report.info.folder,
                known.dir_id
            );
            return self.refuse(link, &who(), why);
        }
        let context = registration::Context {
            registry: &self.registry,
            cluster: self.cluster(),
            first_report,
        };
        match registration::check_report(&context, link, &report) {
            Admission::Accept => {}
            Admission::Hold => return,
            Admission::Refuse(_) if self.is_rival(&report) => {
                return self.refer_rival(link, &who());
            }
            Admission::Refuse(why) => return self.refuse(link, &who(), why),
        }

        if let Some((cluster, _)) = report.member {
            self.adopt_cluster(cluster, who);
        }
        let folder = report.info.folder;
        let taken = self.registry.record_report(now, link, report);
        if let Some(old) = taken.replaced_link {
            let reason = "replaced by a newer link of the same server".to_owned();
            self.drop_link(old, reason);
        }
        if let Some(change) = taken.change {
            self.log_change(folder, change);
        }
        if taken.trouble_changed {
            self.log_trouble(folder);
        }
        self.register_member(folder, link);
        self.send_member_addresses(link, folder);
    }

    /// Acknowledges a member's first report on a link. Unlike a fresh server, a member needs no
    /// further steps.
    fn register_member(&mut self, folder: FolderId, link: LinkId) {
        let Some(entry) = self.registry.get_mut(folder) else { return };
        if entry.is_fresh() || entry.sent_waiting_for.is_some() {
            return;
        }
        entry.sent_waiting_for = Some(None);
        self.send_registered(link, None);
    }

    /// Tells a server that it is registered, and which other load balancers it should register
    /// with.
    fn send_registered(&mut self, link: LinkId, waiting_for: Option<Waiting>) {
        let lb = self.settings.name.clone();
        let cluster = self.cluster();
        self.send(link, ToServer::Registered { lb, cluster, waiting_for });
        for lb in self.persistence.known().introduced.clone() {
            self.send(link, ToServer::RegisterWith { lb });
        }
    }

    fn tick(&mut self) {
        for name in self.liveness.tick(self.now, &mut self.registry) {
            let text =
                format!("{name} is silent: it has not reported for {SERVER_SILENCE_TIMEOUT:?}");
            self.log(Severity::Warning, text);
        }
        self.close_overdue_links();
        self.close_overdue_operators();
        self.prune_lost_servers();
    }

    fn prune_lost_servers(&mut self) {
        let now = self.now;
        let members: Vec<FolderId> = self.cluster().map_or(Vec::new(), |cluster| {
            self.registry.membership(cluster).iter().map(|member| member.info.folder).collect()
        });
        // If a live server has taken over the address of a lost server, the lost server will not
        // return.
        let live = self.registry.iter().filter(|entry| entry.is_live());
        let taken: Vec<_> = live.map(|entry| entry.report.info.peer).collect();
        self.registry.retain(|entry| {
            let is_recent = now.saturating_sub(entry.last_heard) < FORGET_AFTER;
            entry.is_live()
                || members.contains(&entry.report.info.folder)
                || (is_recent && !taken.contains(&entry.report.info.peer))
        });
    }

    /// Recomputes the rotation and the routes from the latest reports, and logs a change of leader.
    /// A leader that does not report here itself is logged only after `LEADER_UNREACHABLE_AFTER`.
    fn update_routes(&mut self) {
        let Some(cluster) = self.cluster() else { return };
        let leading = known_leader(&self.registry, cluster);
        let named = leading.as_ref().map(|leading| LoggedLeader {
            id: leading.id,
            term: leading.term,
            is_seen: leading.entry.is_some(),
        });
        let is_unseen = named.is_some_and(|named| !named.is_seen);
        self.unseen_since = is_unseen.then(|| self.unseen_since.unwrap_or(self.now));

        // Describe a change of leader, to be logged below.
        let is_in_grace =
            self.unseen_since.is_some_and(|since| self.now < since + LEADER_UNREACHABLE_AFTER);
        let text = (named != self.leader && !is_in_grace).then(|| match &leading {
            Some(leading) => match leading.describe_election_cause(&self.registry, cluster) {
                Some(cause) => format!("{leading}, because {cause}"),
                None => leading.to_string(),
            },
            None => "no leader".to_owned(),
        });

        self.view.update(discovery::leader_first(&self.registry, cluster, leading.as_ref()));
        let reads = self.cluster_settings().0.get::<String>(READS);
        self.routes = leading.as_ref().map_or_else(Routes::default, |leading| Routes {
            leader: leading.entry.and_then(|leader| leader.link),
            servers: leading.servers().into_iter().filter_map(|server| server.link).collect(),
            quorum: Quorum::of(leading, reads.as_deref() == Some("lease")),
            holds_clients: self.holds_clients(),
        });

        if let Some(text) = text {
            self.leader = named;
            match named.filter(|named| named.is_seen) {
                Some(LoggedLeader { term, .. }) => {
                    self.log_as(Kind::Leader { term }, Severity::Info, text);
                }
                None => self.log_as(Kind::NoLeader, Severity::Warning, text),
            }
        }
    }

    fn log_change(&mut self, folder: FolderId, change: Change) {
        let Some(entry) = self.registry.get(folder) else { return };
        let name = entry.name();
        let client = entry.report.info.client;
        let place = match entry.report.member {
            Some((_, id)) => format!("server {id}"),
            None => "a fresh server".to_owned(),
        };
        if matches!(change, Change::Member)
            && let Some(link) = entry.link.and_then(|link| self.links.get(&link))
        {
            let who = name.to_owned();
            let from = link.remote;
            let act = format!("addsrv: it joins as {place}");
            self.outputs.push_back(Output::Audit { who, from, act });
        }
        let votes = |role| matches!(role, Role::Follower | Role::Candidate | Role::Leader);
        let kind = match change {
            Change::Role(before) if votes(before) && votes(entry.report.role) => Kind::Step,
            _ => Kind::Other,
        };
        let text = match change {
            Change::New => format!("{name} registered for clients at {client} as {place}"),
            Change::Returned => format!("{name} is back for clients at {client} as {place}"),
            Change::Member => format!("{name} is now {place}"),
            Change::Role(before) => {
                let roles = format!("{before:?} to {:?}", entry.report.role).to_lowercase();
                format!("{name} went from {roles}")
            }
        };
        self.log_as(kind, Severity::Info, text);
    }

    fn log_trouble(&mut self, folder: FolderId) {
        let Some(entry) = self.registry.get(folder) else { return };
        let name = entry.name();
        match entry.report.trouble {
            Some(trouble) => {
                let text = format!("{name} reports {}", trouble.name());
                self.log(Severity::Warning, text);
            }
            None => self.log(Severity::Info, format!("{name} no longer reports a problem")),
        }
    }
}
