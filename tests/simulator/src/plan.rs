//! Derives the plan of a run from its seed: the cluster, its timing, the client workload and the
//! faults.

use lb::config::Policy;
use model::settings::EvictDatabases;
use state::keystore::sessions::Limits;

use crate::faults::{ALL_FAULTS, Fault, FaultSet};
use crate::queue::Micros;
use crate::rng::Rng;
use crate::routing::draw_policies;
use crate::slow::Slow;

/// Most hosts of a run: seven servers and two in reserve.
pub(crate) const MAX_HOSTS: usize = 9;

/// Most load balancers of a run.
pub(crate) const MAX_LBS: usize = 3;

/// More entries than any run has.
const NEVER: u64 = 1 << 40;

const MS: Micros = 1_000;
const SECOND: Micros = 1_000_000;

/// Faults that concern leaders.
const LEADER_ONLY: [Fault; 4] =
    [Fault::PauseLeader, Fault::IsolateLeader, Fault::CrashLeader, Fault::SlowSync];

/// Faults for relayed requests.
const RELAYED: [Fault; 4] =
    [Fault::LbLeaderCut, Fault::LinkLoss, Fault::CrashLeader, Fault::Transfer];

/// Faults that occur in every round of a long run.
const CHURN: [Fault; 10] = [
    Fault::Stop,
    Fault::Crash,
    Fault::CrashLeader,
    Fault::Transfer,
    Fault::Churn,
    Fault::Wipe,
    Fault::LbLoss,
    Fault::LbCut,
    Fault::DeadAfter,
    Fault::Partition,
];

/// Everything that is drawn before a run begins.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    /// Number of servers in the first membership.
    pub(crate) servers: usize,
    /// Number of hosts. Those beyond `servers` join later.
    pub(crate) hosts: usize,
    /// So many of the last hosts are in another region, and join as standbys.
    pub(crate) standbys: usize,
    /// The end of the faults. After that, the cluster must recover.
    pub(crate) faults_end: Micros,
    pub(crate) faults: FaultSet,
    /// The mean time between two faults, and the mean length of one.
    pub(crate) fault_gap: Micros,
    pub(crate) fault_length: Micros,
    pub(crate) heartbeat: Micros,
    pub(crate) election_min: Micros,
    pub(crate) election_max: Micros,
    pub(crate) lease_reads: bool,
    /// Whether windows, batches and caches are small, so that few entries fill them.
    pub(crate) tight: bool,
    pub(crate) promote_lag: u64,
    /// A checkpoint is due when the log has grown by this much. The same amount of log is kept.
    pub(crate) checkpoint_after_bytes: u64,
    pub(crate) network: NetworkPlan,
    /// The mean time of a sync.
    pub(crate) sync: Micros,
    pub(crate) work: WorkPlan,
    /// The interval of the integrity checks.
    pub(crate) check_interval: Micros,
    /// Number of load balancers; none if the membership is fixed.
    pub(crate) lbs: usize,
    /// New faults begin after each recovery until this time. 0 for one round.
    pub(crate) churn_until: Micros,
    /// A leader removes voters after this time of silence; 0 for never.
    pub(crate) dead_after: Micros,
    /// The load balancers' policies for reads.
    pub(crate) policies: [Policy; MAX_LBS],
    /// Clients in a thousand that use load balancers, if there are any.
    pub(crate) routed_permille: u64,
    /// Room in the queue of a link to a host, in frames.
    pub(crate) link_room: usize,
    pub(crate) sessions: SessionPlan,
    /// The slow part, in runs without other faults.
    pub(crate) slow: Option<Slow>,
}

/// The size of the table of sessions.
#[derive(Clone, Debug)]
pub(crate) struct SessionPlan {
    /// Number of sessions beyond the number of servers and load balancers. `None` for the product's
    /// limit.
    pub(crate) spare: Option<usize>,
    pub(crate) replies: usize,
    /// The memory for the replies to transactions.
    pub(crate) reply_bytes: usize,
    /// New sessions of clients push out no session that was used within this time.
    spared: Micros,
}

#[derive(Clone, Debug)]
pub(crate) struct NetworkPlan {
    pub(crate) latency: Micros,
    pub(crate) jitter: Micros,
    pub(crate) loss_permille: u64,
    pub(crate) duplicate_permille: u64,
    pub(crate) delay_permille: u64,
    pub(crate) delay: Micros,
}

#[derive(Clone, Debug)]
pub(crate) struct WorkPlan {
    pub(crate) clients: usize,
    pub(crate) registers: u64,
    pub(crate) counters: u64,
    /// Number of keys whose items expire.
    pub(crate) mortals: u64,
    /// Mean pause of a client between two batches.
    pub(crate) think: Micros,
    /// Most requests in a batch.
    pub(crate) pipeline: u64,
    pub(crate) read_permille: u64,
    pub(crate) multi_permille: u64,
    pub(crate) noreply_permille: u64,
    pub(crate) value_bytes: u64,
    /// Requests in a thousand that go to any server instead of the leader.
    pub(crate) elsewhere_permille: u64,
    /// Writes in a thousand that delete all items, or all with a prefix.
    pub(crate) clear_permille: u64,
    /// Whether some of them do so a second later.
    pub(crate) flushes_later: bool,
    /// Whether expiring items are also marked as stale and won.
    pub(crate) metas: bool,
    /// The servers' memory limit. A leader evicts items to stay below it.
    pub(crate) memory_bytes: Option<u64>,
}

impl Plan {
    /// The plan for `seed`, with this number of servers if given.
    pub(crate) fn draw(seed: u64, servers: Option<usize>) -> Self {
        let rng = &mut Rng::new(seed, 0);
        let routing = &mut Rng::new(seed, 8);
        // Most clusters have three or five servers, and these need the fewest events for most
        // problems.
        let drawn = *rng.pick(&[1, 2, 3, 3, 3, 3, 3, 4, 5, 5, 5, 5, 6, 7]);
        let servers = servers.unwrap_or(drawn);
        // Some runs attack only the leader and its knowledge of its own leadership, because those
        // bugs are the rarest.
        let leader_only = Rng::new(seed, 7).chance(40);
        let drawn = draw_faults(rng);
        let faults = match leader_only {
            true => LEADER_ONLY.into_iter().fold(FaultSet::NONE, FaultSet::with),
            false => drawn,
        };
        let relays = match leader_only {
            true => Relays::None,
            false => draw_relays(&mut Rng::new(seed, 9), faults),
        };
        let faults = relays.faults(faults);
        let faults = match relays {
            Relays::None | Relays::Beside if !leader_only => add_rare_faults(seed, faults),
            _ => faults,
        };
        let may_stop = matches!(relays, Relays::None | Relays::Beside) && !leader_only;
        let faults = match may_stop && Rng::new(seed, 14).chance(250) {
            true => faults.with(Fault::Stop),
            false => faults,
        };
        let spares = if faults.iter().any(Fault::changes_members) {
            rng.below((MAX_HOSTS - servers).min(2) as u64 + 1) as usize
        } else {
            0
        };
        let heartbeat = rng.between(15, 60) * MS;
        let election_min = heartbeat * rng.between(3, 6);
        let election_max = election_min + heartbeat * rng.between(2, 6);
        let hectic = rng.chance(400) || leader_only;
        let plan = Plan {
            seed,
            servers,
            hosts: servers + spares,
            standbys: 0,
            faults_end: rng.between(4, 14) * SECOND,
            faults,
            fault_gap: if hectic { rng.between(60, 300) } else { rng.between(300, 2500) } * MS,
            fault_length: if hectic { rng.between(60, 600) } else { rng.between(200, 3000) } * MS,
            heartbeat,
            election_min,
            election_max,
            lease_reads: rng.chance(350) || leader_only,
            tight: rng.chance(400),
            promote_lag: *rng.pick(&[0, 5, 50]),
            checkpoint_after_bytes: *rng.pick(&[NEVER, 600, 600, 4_000, 16_000]),
            network: draw_network(rng),
            // Followers wait for a disk that is fast enough.
            sync: rng.between(50, 4000),
            work: match (draw_work(rng), leader_only) {
                (drawn, false) => draw_ends(seed, &drawn),
                // Many reads, also from former leaders.
                (drawn, true) => WorkPlan {
                    clients: drawn.clients.max(4),
                    think: drawn.think.min(30 * MS),
                    read_permille: 800,
                    elsewhere_permille: 600,
                    ..drawn
                },
            },
            check_interval: rng.between(300, 3_000) * MS,
            lbs: match spares > 0 || faults.iter().any(Fault::needs_lb) {
                true => *rng.pick(&[1, 1, 2, 3]),
                false => 0,
            },
            churn_until: 0,
            dead_after: match faults.has(Fault::DeadAfter) {
                true => 2 * election_max + rng.below(3_000) * MS,
                false => 0,
            },
            policies: draw_policies(routing),
            routed_permille: *routing.pick(&[300, 600, 1_000]),
            link_room: *routing.pick(&[2, 10, 1_000]),
            sessions: draw_sessions(&mut Rng::new(seed, 10)),
            slow: None,
        };
        let plan = relays.shape(plan).with_slowness().with_busy_leaders();
        plan.with_restarts()
            .with_damage()
            .with_absence()
            .with_standbys()
            .with_transactions()
            .with_jobs()
            .with_old_log()
    }

    /// Makes this a long run of `length`, in which servers join, leave, die and return.
    pub(crate) fn churn_for(&mut self, length: Micros) {
        (self.slow, self.standbys) = (None, 0);
        let rng = &mut Rng::new(self.seed, 6);
        self.churn_until = length;
        self.servers = self.servers.clamp(3, 5);
        self.hosts = self.servers + rng.between(2, 4) as usize;
        self.lbs = *rng.pick(&[1, 2, 2, 3]);
        self.checkpoint_after_bytes = *rng.pick(&[600, 4_000, 16_000]);
        self.dead_after = 2 * self.election_max + rng.below(3_000) * MS;
        self.work.think = rng.between(40, 120) * MS;
        self.next_round(0);
    }

    /// Chooses the faults of the next round, and returns its length.
    pub(crate) fn next_round(&mut self, round: u32) -> Micros {
        let rng = &mut Rng::new(self.seed, 500 + u64::from(round));
        let rots = [Fault::BitRot, Fault::RotAnywhere, Fault::MemoryRot];
        let drawn = rots.into_iter().fold(draw_faults(rng), FaultSet::without);
        self.faults = CHURN.into_iter().fold(drawn, FaultSet::with);
        self.fault_gap = rng.between(100, 1_500) * MS;
        self.fault_length = rng.between(100, 3_000) * MS;
        self.network = draw_network(rng);
        let length = rng.between(10, 40) * SECOND;
        if round == 0 {
            self.faults_end = length.min(self.churn_until);
        }
        length
    }

    /// The limits of the table of sessions. There is always room for all current forwarders, or
    /// they would only push out each other.
    pub(crate) fn session_limits(&self) -> Limits {
        let SessionPlan { spare: Some(spare), replies, reply_bytes, spared } = self.sessions else {
            return Limits::default();
        };
        Limits {
            sessions: self.hosts + self.lbs + spare,
            replies,
            reply_bytes,
            eviction_grace_us: spared,
        }
    }

    /// The databases from which leaders may evict. A third of the runs protect all but the first.
    pub(crate) fn evict_databases(&self) -> EvictDatabases {
        let list = if Rng::new(self.seed, 1771).chance(333) { "0" } else { "all" };
        list.parse().expect("both lists are valid")
    }

    /// Size of a snapshot's chunks in bytes.
    pub(crate) fn chunk_bytes(&self) -> usize {
        if self.tight { 100 } else { 4_000 }
    }
}

fn draw_sessions(rng: &mut Rng) -> SessionPlan {
    SessionPlan {
        spare: *rng.pick(&[Some(0), Some(1), Some(3), None]),
        replies: *rng.pick(&[20, 60, 1_000]),
        reply_bytes: Limits::default().reply_bytes,
        spared: rng.between(100, 1_500) * MS,
    }
}

/// Adds faults that were introduced later. Each has its own random stream.
fn add_rare_faults(seed: u64, drawn: FaultSet) -> FaultSet {
    let mut faults = drawn;
    if Rng::new(seed, 11).chance(250) {
        faults = faults.with(Fault::Rollback);
    }
    // It is only known who has all data if no server is removed for its silence.
    if !faults.has(Fault::DeadAfter) && Rng::new(seed, 12).chance(150) {
        faults = faults.with(Fault::LostFiles);
    }
    if !faults.has(Fault::DeadAfter) && Rng::new(seed, 20).chance(100) {
        faults = faults.with(Fault::LostWrites);
    }
    if Rng::new(seed, 21).chance(300) {
        faults = faults.with(Fault::LateMinority);
    }
    if Rng::new(seed, 23).chance(100) {
        faults = faults.with(Fault::NoFiles);
    }
    if Rng::new(seed, 24).chance(100) {
        faults = faults.with(Fault::Upgrade);
    }
    if Rng::new(seed, 26).chance(100) {
        faults = faults.with(Fault::CrashAgain);
    }
    if Rng::new(seed, 27).chance(100) {
        faults = faults.with(Fault::DyingLeader);
    }
    if Rng::new(seed, 28).chance(100) {
        faults = faults.with(Fault::GreedyClients);
    }
    if Rng::new(seed, 207).chance(120) {
        faults = faults.with(Fault::LoneLeader);
    }
    if Rng::new(seed, 41).chance(200) {
        faults = faults.with(Fault::Configure);
    }
    if Rng::new(seed, 14).chance(250) {
        faults = faults.with(Fault::Stop);
    }
    if faults.iter().any(Fault::needs_lb) && Rng::new(seed, 83).chance(400) {
        faults = faults.with(Fault::DeposedLeader);
    }
    faults
}

fn draw_faults(rng: &mut Rng) -> FaultSet {
    // Few kinds of faults find deeper problems than all at once, which mostly prevent any progress.
    let density = *rng.pick(&[0, 120, 250, 250, 400, 700]);
    // These were introduced later, so they have their own random streams.
    let later = [
        Fault::LbLeaderCut,
        Fault::Rollback,
        Fault::LostFiles,
        Fault::Stop,
        Fault::LostWrites,
        Fault::LateMinority,
        Fault::NoFiles,
        Fault::Upgrade,
        Fault::CrashAgain,
        Fault::DyingLeader,
        Fault::GreedyClients,
        Fault::LongAbsence,
        Fault::Configure,
        Fault::DeposedLeader,
        Fault::LoneLeader,
        Fault::RegionCut,
        Fault::Switchover,
        Fault::OldLog,
    ];
    let drawn = ALL_FAULTS.into_iter().filter(|fault| !later.contains(fault));
    let set = drawn
        .fold(FaultSet::NONE, |set, fault| if rng.chance(density) { set.with(fault) } else { set });
    // Such a run need not recover, so it checks less.
    let set = if rng.chance(300) { set } else { set.without(Fault::RotAnywhere) };
    // It is only known which voters have all data if none is removed for its silence.
    let rots = [Fault::BitRot, Fault::RotAnywhere, Fault::MemoryRot];
    match set.has(Fault::DeadAfter) {
        true => rots.into_iter().fold(set, FaultSet::without),
        false => set,
    }
}

/// The role of relayed requests in a run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Relays {
    /// Nothing.
    None,
    /// A load balancer is cut off from the leader, in addition to other faults.
    Beside,
    /// This is the only fault, so all requests must be answered.
    Only,
    /// Leaders and links are lost, too.
    WithLosses,
}

/// Chosen more often if there are no other faults.
fn draw_relays(rng: &mut Rng, faults: FaultSet) -> Relays {
    match (faults == FaultSet::NONE, rng.below(1_000)) {
        (true, 0..500) => Relays::Only,
        (true, 500..800) => Relays::WithLosses,
        (false, 0..100) => Relays::Beside,
        _ => Relays::None,
    }
}

impl Relays {
    fn faults(self, drawn: FaultSet) -> FaultSet {
        match self {
            Relays::None => drawn,
            Relays::Beside => drawn.with(Fault::LbLeaderCut),
            Relays::Only => FaultSet::NONE.with(Fault::LbLeaderCut),
            Relays::WithLosses => RELAYED.into_iter().fold(FaultSet::NONE, FaultSet::with),
        }
    }

    fn shape(self, plan: Plan) -> Plan {
        match self {
            Relays::None | Relays::Beside => plan,
            Relays::Only => Plan {
                servers: plan.servers.max(3),
                hosts: plan.servers.max(3),
                faults_end: plan.faults_end + 6 * SECOND,
                fault_gap: plan.fault_gap.max(SECOND),
                routed_permille: 1_000,
                ..plan
            },
            Relays::WithLosses => Plan {
                servers: plan.servers.max(3),
                hosts: plan.servers.max(3),
                routed_permille: 1_000,
                ..plan
            },
        }
    }
}

fn draw_network(rng: &mut Rng) -> NetworkPlan {
    let latency = *rng.pick(&[60, 200, 1_000, 5_000]);
    NetworkPlan {
        latency,
        jitter: latency * rng.between(1, 10) / 10,
        loss_permille: *rng.pick(&[5, 20, 80, 250]),
        duplicate_permille: *rng.pick(&[5, 30, 150]),
        delay_permille: *rng.pick(&[2, 10, 40]),
        delay: rng.between(100, 1_500) * MS,
    }
}

fn draw_work(rng: &mut Rng) -> WorkPlan {
    WorkPlan {
        clients: rng.between(1, 6) as usize,
        registers: rng.between(1, 6),
        counters: rng.between(1, 3),
        mortals: 0,
        think: rng.between(10, 120) * MS,
        pipeline: *rng.pick(&[1, 1, 3, 8]),
        read_permille: *rng.pick(&[200, 500, 800]),
        multi_permille: *rng.pick(&[0, 200, 500]),
        noreply_permille: *rng.pick(&[0, 0, 100]),
        value_bytes: *rng.pick(&[8, 8, 100, 2_000]),
        elsewhere_permille: *rng.pick(&[0, 200, 600]),
        clear_permille: 0,
        flushes_later: false,
        metas: false,
        memory_bytes: None,
    }
}

/// How items end other than by deletes: they expire or become stale, are cleared away together, or
/// are evicted, because in some runs there is room for a few only.
fn draw_ends(seed: u64, drawn: &WorkPlan) -> WorkPlan {
    let rng = &mut Rng::new(seed, 13);
    let memory = &mut Rng::new(seed, 17);
    let work = WorkPlan {
        mortals: *rng.pick(&[0, 1, 3]),
        clear_permille: *rng.pick(&[0, 15, 60]),
        flushes_later: rng.chance(300),
        metas: Rng::new(seed, 16).chance(500),
        memory_bytes: memory.chance(167).then(|| memory.between(300, 4_000)),
        ..*drawn
    };
    // Many locks, expiries and later flushes: after a failover, one entry's clock passes several.
    if Rng::new(seed, 520).chance(60) {
        let work = WorkPlan { mortals: 16, clear_permille: 60, flushes_later: true, ..work };
        return WorkPlan { clients: 4, think: 30 * MS, pipeline: 1, read_permille: 200, ..work };
    }
    // Many reads and few writes: items reach their deadlines, and no write moves the clock then.
    match Rng::new(seed, 53).chance(120) {
        true => WorkPlan { clients: 5, mortals: 8, think: 20 * MS, read_permille: 970, ..work },
        false => work,
    }
}
