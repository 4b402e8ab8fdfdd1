//! Tests what a load balancer of shard 1 concludes from the greetings of shards 2 and 3.

use cluster::control::{LbList, LbState, ListedLb, Order};
use cluster::shards::{Greeting, ShardState};
use model::limits::{REPORT_INTERVAL, SHARD_START_TIMEOUT};
use model::settings::{Change, ClusterSettings, SHARD_LAYOUT, Source};
use model::shards::{Export, Host, Layout, Member, Moves, ShardId, SlotMap, Stage, Transfer};

use super::*;

fn at(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn layout(own: ShardId) -> Layout {
    let member = |id| Member {
        id,
        cluster: if id == 1 { CLUSTER.to_string() } else { format!("cluster-{id}") },
        generation: 1,
        is_removed: false,
        hosts: vec![Host { client: at(10 * id - 9), peer: at(10 * id - 8) }],
        names: Vec::new(),
        client_info: Default::default(),
    };
    let (members, slots, moves) =
        (Vec::from([1, 2, 3].map(member)), SlotMap::even(3), Moves::default());
    Layout {
        deployment: 7,
        revision: 0,
        stage: Stage::Active,
        own,
        members,
        slots,
        moves,
        is_whole: false,
        is_grown: false,
    }
}

/// A load balancer and the only server of its cluster.
struct Shard {
    world: World,
    server: Server,
    settings: ClusterSettings,
}

impl Shard {
    fn start(layout: Option<&Layout>) -> Shard {
        let (mut world, mut server) = (World::new(1), Server::leader(1, 1, &voters(1)));
        server.report.settings.is_pending = layout.is_some();
        server.report.lb_list = Some(LbList::default());
        world.pass(250, &[]);
        world.connect(&mut server);
        let mut shard = Shard { world, server, settings: ClusterSettings::default() };
        layout.into_iter().for_each(|layout| shard.record(layout));
        shard
    }

    fn record(&mut self, layout: &Layout) {
        self.apply(Change::of(Source::Options, SHARD_LAYOUT, Some(layout.to_string())));
    }

    fn apply(&mut self, change: Change) {
        self.settings.apply(self.settings.version() + 1, change);
        self.server.report.settings.version = self.settings.version();
        self.server.report.settings.is_pending = false;
        self.world.report(&self.server);
        self.world
            .message(&self.server, ToLb::Settings { settings: Box::new(self.settings.clone()) });
    }

    fn pass(&mut self, time: Duration) {
        self.world.pass(time.as_millis() as u64, &[&self.server]);
    }

    fn hear(&mut self, greeting: Greeting) {
        let _ = self.world.balancer.handle_greeting(greeting, true);
        self.world.handle(Input::Tick);
    }

    fn holds_clients(&self) -> bool {
        let holds_clients = self.world.balancer.holds_clients();
        assert_eq!(self.world.balancer.routes().holds_clients, holds_clients);
        holds_clients
    }
}

/// Returns the greeting that a serving shard with this layout sends to shard 1.
fn greeting(layout: &Layout) -> Greeting {
    Shard::start(Some(layout)).world.balancer.greeting(1).unwrap()
}

#[test]
fn a_started_shard_holds_clients_until_all_other_shards_serve_and_have_greeted() {
    let mut shard = Shard::start(Some(&layout(1)));
    shard.hear(greeting(&layout(2)));
    for state in [ShardState::NoLeader, ShardState::Suspended] {
        let mut greeting = greeting(&layout(3));
        greeting.report.state = state;
        shard.hear(greeting);
        assert!(shard.holds_clients(), "{state:?}");
    }
    shard.hear(greeting(&layout(3)));
    assert!(!shard.holds_clients());
    let last = shard.world.received(&shard.server).pop();
    assert!(matches!(last, Some(ToServer::LbReport { report }) if !report.holds_clients));
}

#[test]
fn a_started_shard_serves_without_a_silent_shard_after_the_timeout() {
    let mut shard = Shard::start(Some(&layout(1)));
    shard.pass(SHARD_START_TIMEOUT.saturating_sub(REPORT_INTERVAL));
    assert!(shard.holds_clients());
    shard.pass(REPORT_INTERVAL);
    assert!(!shard.holds_clients());
}

#[test]
fn a_cluster_that_becomes_a_shard_while_it_runs_holds_no_clients() {
    let mut shard = Shard::start(None);
    shard.record(&layout(1));
    assert!(!shard.holds_clients());
}

#[test]
fn a_replaced_shard_holds_clients_until_its_layout_is_suspended() {
    let mut shard = Shard::start(Some(&layout(1)));
    let mut newer = layout(2);
    newer.members[0].generation += 1;
    shard.hear(greeting(&newer));
    shard.pass(2 * SHARD_START_TIMEOUT);
    assert!(shard.holds_clients());
    let suspended = shard.world.balancer.layout_to_record().unwrap();
    assert_eq!(suspended.stage, Stage::Suspended);
    shard.record(&suspended);
    assert!(!shard.holds_clients());
}

#[test]
fn a_removed_shard_is_refused_once_its_users_or_passwords_differ() {
    let mut shard = Shard::start(Some(&layout(1)));
    for (state, is_refused) in [(ShardState::Serving, false), (ShardState::Removed, true)] {
        let mut same = greeting(&layout(2));
        same.report.state = state;
        let (mut users, mut passwords) = (same.clone(), same.clone());
        users.report.fingerprints.insert("users".to_owned(), 1);
        passwords.report.optional_fingerprints.insert("passwords".to_owned(), 1);
        for (greeting, is_refused) in [(same, false), (users, is_refused), (passwords, is_refused)]
        {
            assert_eq!(shard.world.balancer.handle_greeting(greeting, false).is_err(), is_refused);
        }
    }
}

#[test]
fn a_cluster_that_is_greeted_in_place_of_a_shard_becomes_vacant() {
    let mut shard = Shard::start(None);
    let mut lost = layout(2);
    lost.members[0].cluster = OTHER_CLUSTER.to_string();
    shard.hear(greeting(&lost.next(Stage::Suspended)));
    assert!(!shard.holds_clients());

    shard.hear(greeting(&lost));
    assert!(shard.holds_clients());
    let mut received = shard.world.received(&shard.server).into_iter();
    let change = received.find_map(|message| match message {
        ToServer::Operate { wanted: Order::Configure { change }, .. } => Some(change),
        _ => None,
    });
    shard.apply(change.unwrap());
    assert!(shard.settings.is_vacant() && !shard.holds_clients());
}

#[test]
fn a_replica_relays_only_while_it_reaches_the_target_and_the_master_does_not() {
    let mut moving = layout(1);
    let transfer = Transfer { to: 2, slots: moving.held_slots() };
    moving.moves.export = Some(Export { transfer, epoch: 1, handed_over_at: None });
    let mut shard = Shard::start(Some(&moving));
    let own = shard.world.balancer.own_listing();
    for (changes, unreached_shards, is_courier) in [(1, vec![3], false), (2, vec![2], true)] {
        let master = ListedLb {
            name: "lb-2".to_owned(),
            client: at(3),
            peer: Some(at(4)),
            state: LbState::Live,
            may_be_master: true,
            is_master: true,
            unreached_shards,
            ..own.clone()
        };
        let list = LbList { version: (1, changes), epoch: 1, balancers: vec![own.clone(), master] };
        shard.server.report.lb_list = Some(list);
        shard.pass(REPORT_INTERVAL);
        shard.hear(greeting(&layout(2)));
        assert_eq!(shard.world.balancer.is_courier(), is_courier);
    }
    assert_eq!(shard.world.balancer.own_listing().unreached_shards, [3]);
    shard.pass(GREETING_TIMEOUT);
    assert!(!shard.world.balancer.is_courier());
}
