//! Tests for blocking commands, using the same waiters as real connections.

use std::time::Duration;

use cluster::control::Trouble;
use frontend::{Acks, Waiter, WaiterStep};
use model::request::poll::KeysReply;
use model::request::waiter::BlockingCommand;
use state::keystore::sessions::SESSION_TTL_MS;

use super::transactions::batch;
use super::*;

/// Collects the receipt and the reply for one call.
#[derive(Default)]
struct Origin {
    receipt: Mutex<Option<KeysReply>>,
    answer: Answer,
}

impl BatchOrigin for Origin {
    fn finish(&self, finished: FinishedBatch) {
        self.answer.finish(finished);
    }

    fn take_receipt(&self, receipt: &KeysReply) -> bool {
        *self.receipt.lock().unwrap() = Some(receipt.clone());
        true
    }
}

/// A client with one blocking command.
struct Client {
    server: u64,
    waiter: Waiter,
    origin: Arc<Origin>,
    /// The values in the client's reply, separated by spaces.
    reply: Option<String>,
}

/// A cluster of three servers with blocking clients.
struct World {
    cluster: Cluster,
    clients: Vec<Client>,
    /// The number of requests that the clients have sent.
    calls: usize,
}

impl Cluster {
    fn waiter(&self, server: u64, line: &str) -> Client {
        let command = BlockingCommand::from_transaction(batch(line)[0].transaction().unwrap())
            .unwrap()
            .unwrap();
        let waiter = Waiter::new(self.now_at(server).mono(), command, false, REQUEST_DEADLINE);
        Client {
            server,
            waiter: waiter.with_acks(&Acks::default()),
            origin: Arc::default(),
            reply: None,
        }
    }
}

impl World {
    fn new() -> Self {
        World { cluster: Cluster::led(3), clients: Vec::new(), calls: 0 }
    }

    fn block(&mut self, server: u64, line: &str) {
        self.clients.push(self.cluster.waiter(server, line));
        self.run();
    }

    fn command(&mut self, server: u64, text: &str) -> Answer {
        let answer = self.cluster.command(server, text);
        self.run();
        // A push may be held back for up to a millisecond, waiting for a pop.
        self.cluster.pass_ms(1);
        self.run();
        answer
    }

    /// Lets each client take one step. Returns whether any of them sent a request.
    fn step(&mut self) -> bool {
        let mut has_sent = false;
        for client in self.clients.iter_mut().filter(|client| client.reply.is_none()) {
            let now = self.cluster.now_at(client.server);
            if let Some(receipt) = client.origin.receipt.lock().unwrap().take() {
                client.waiter.handle_receipt(&receipt);
            }
            if let Some(finished) = client.origin.answer.0.lock().unwrap().pop() {
                client.waiter.handle_reply(now.mono(), finished);
            }
            match client.waiter.poll(now.mono()) {
                WaiterStep::Wait(_) => {}
                WaiterStep::Call(call) => {
                    let origin = Arc::<Origin>::default();
                    if call.wants_reply() {
                        client.origin = origin.clone();
                    }
                    let batch = call.into_batch(origin);
                    self.cluster.driver(client.server).handle_client(now, batch);
                    self.calls += 1;
                    has_sent = true;
                }
                WaiterStep::Done(reply) => {
                    let text = reply.unwrap_or_default().into_text();
                    let text = String::from_utf8_lossy(&text).replace("*-1", "nil");
                    let values = text.lines().filter(|line| !line.starts_with(['*', '$']));
                    client.reply = Some(values.collect::<Vec<_>>().join(" "));
                }
            }
        }
        has_sent
    }

    fn run(&mut self) {
        while self.step() {
            self.cluster.run();
        }
    }

    fn pass(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / 50 {
            self.cluster.advance_ms(50);
            self.run();
        }
    }

    #[track_caller]
    fn expect(&self, replies: &[&str]) {
        let all = self.clients.iter().map(|client| client.reply.as_deref().unwrap_or("waits"));
        assert_eq!(all.collect::<Vec<_>>(), replies);
    }
}

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn an_element_wakes_only_the_longest_waiting() {
    let mut world = World::new();
    for line in ["blpop x q 0", "blmpop 0 1 q left count 2", "brpop q q 0", "bzpopmin q 0"] {
        world.block(1, line);
    }
    let before = world.cluster.last_index(1);
    world.command(1, "rpush q a b c");
    world.expect(&["q a", "q b c", "waits", "waits"]);
    assert_eq!(world.cluster.last_index(1), before + 4, "a push, a session and two pops");
    world.command(1, "zadd q 1 m");
    world.expect(&["q a", "q b c", "waits", "q m 1"]);
}

#[test]
fn a_push_waits_a_moment_to_share_its_sync_with_the_pop() {
    let mut world = World::new();
    world.block(2, "blpop q 0");
    world.command(2, "set session open");
    let push = world.cluster.command(1, "rpush q a");
    push.expect_none();
    world.run();
    push.is(":1");
    world.expect(&["q a"]);

    // After one waiter has been too slow, pushes are no longer held back.
    (0..2).for_each(|_| world.block(2, "blpop q 0"));
    let push = world.cluster.command(1, "rpush q b");
    push.expect_none();
    world.cluster.pass_ms(1);
    push.is(":1");
    world.cluster.command(1, "rpush q c").is(":2");
}

#[test]
fn idle_waiters_write_nothing_and_keep_their_timeouts() {
    let mut world = World::new();
    world.command(1, "xgroup create s g $ mkstream, xgroup createconsumer s g c");
    let before = world.cluster.last_index(1);
    world.block(1, "blmove q r left left 0.002");
    world.block(2, "xreadgroup group g c block 5 streams s >");
    for expected in [["waits"; 2], ["nil", "waits"], ["nil", "waits"], ["nil", "waits"], ["nil"; 2]]
    {
        world.cluster.pass_ms(1);
        world.run();
        world.expect(&expected);
    }
    assert_eq!(world.cluster.last_index(1), before);
}

#[test]
fn a_consumer_that_only_waits_is_seen_at_each_command() {
    let mut world = World::new();
    world.command(1, "xgroup create s g $ mkstream");
    for _ in 0..6 {
        world.block(2, "xreadgroup group g c block 500 streams s >");
        world.pass(SECOND / 2);
        let info = world.command(1, "xinfo consumers s g").text().unwrap();
        let idle = info.split("idle\r\n:").nth(1).and_then(|it| it.lines().next()).unwrap();
        assert!(idle.parse::<u64>().unwrap() <= 510, "{idle}");
    }
}

#[test]
fn many_waiters_on_the_same_keys_leave_room_for_others_and_keep_their_order() {
    let mut world = World::new();
    let mut keys = Vec::from_iter((0..400).map(|number| format!("q{number}")));
    world.block(1, "blpop q7 0");
    for _ in 0..1300 {
        keys.rotate_left(1);
        world.clients.push(world.cluster.waiter(1, &format!("brpop {} 0", keys.join(" "))));
    }
    world.block(1, "blpop q7 own 0");
    world.block(1, "blpop own 0");
    let before = world.calls;
    world.pass(SECOND);
    assert_eq!(world.calls, before, "no poll is refused and repeated");
    for (key, number) in [("q7", 0), ("q7", 1), ("own", 1301), ("q399", 2), ("own", 1302)] {
        world.command(1, &format!("rpush {key} job"));
        assert_eq!(world.clients[number].reply, Some(format!("{key} job")));
    }
}

#[test]
fn slow_pops_do_not_make_all_waiters_poll_again_and_again() {
    let mut world = World::new();
    (0..3000).for_each(|_| world.clients.push(world.cluster.waiter(1, "blpop q 0")));
    world.run();
    let before = world.calls;
    // The waiters at the front of the queue never pop, so each claim is late.
    for _ in 0..8 {
        world.clients.drain(..1);
        world.cluster.command(1, "rpush q job");
        world.pass(SECOND / 4);
    }
    assert!((2900..6100).contains(&(world.calls - before)), "{}", world.calls - before);
}

#[test]
fn every_way_to_fill_a_key_wakes_its_waiter() {
    let fills = ["rename r q", "copy r q", "lmove r q left left", "sort r alpha store q"];
    for fill in fills.into_iter().chain(["flushall; lpush q a", "select 1; lpush q a; move q 0"]) {
        let mut world = World::new();
        world.block(2, "blpop q 0");
        world.command(1, "rpush r a, rpush q gone; del q, set q string, del q");
        world.expect(&["waits"]);
        world.command(1, fill);
        world.expect(&["q a"]);
    }
}

#[test]
fn stream_entry_wakes_all_readers_and_one_consumer_per_group() {
    let mut world = World::new();
    world.command(1, "xadd s 1 f old, xgroup create s g $, xgroup create s h $");
    for reader in ["g a", "g b", "h a"] {
        world.block(2, &format!("xreadgroup group {reader} block 0 streams s >"));
    }
    for ids in ["$ $", "0 1", "0 2"] {
        world.block(3, &format!("xread block 0 streams none s {ids}"));
    }
    world.command(1, "xadd s 2 f new");
    let new = "s 2-0 f new";
    world.expect(&[new, "waits", new, new, new, "waits"]);
    world.command(1, "del s");
    let gone = "-NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option";
    world.expect(&[new, gone, new, new, new, "waits"]);
}

#[test]
fn claiming_consumers_wake_in_turn_as_entries_become_idle_or_are_released() {
    let mut world = World::new();
    world.command(1, "xadd s 1 f a, xadd s 2 f b, xgroup create s g 0");
    world.command(1, "xreadgroup group g dead count 1 streams s >");
    world.pass(SECOND);
    world.command(1, "xreadgroup group g dead count 1 streams s >");
    let claim = |name| format!("xreadgroup group g {name} count 1 claim 3000 block 0 streams s >");
    ["a", "b", "c"].into_iter().for_each(|name| world.block(2, &claim(name)));
    let ids = |world: &World| {
        let id = |client: &Client| Some(client.reply.as_ref()?.split(' ').nth(1)?.to_owned());
        Vec::from_iter(world.clients.iter().filter_map(id)).join(" ")
    };
    let before = world.cluster.last_index(1);
    world.pass(SECOND * 19 / 10);
    assert_eq!((&*ids(&world), world.cluster.last_index(1)), ("", before));
    world.pass(SECOND / 5);
    assert_eq!(ids(&world), "1-0");
    world.pass(SECOND);
    assert_eq!(ids(&world), "1-0 2-0");
    world.command(1, "xnack s g fail ids 1 2");
    assert_eq!(ids(&world), "1-0 2-0 2-0");
}

#[test]
fn a_claiming_consumer_sleeps_beside_a_deleted_entry_and_wakes_under_the_next_leader() {
    let mut world = World::new();
    world.command(1, "xadd s 1 f a, xgroup create s g 0, xreadgroup group g dead streams s >");
    world.pass(SECOND * 10);
    world.command(1, "xdel s 1, xadd s 2 f b, xreadgroup group g dead streams s >");
    world.block(2, "xreadgroup group g c claim 9000 block 0 streams s >");
    let before = world.calls;
    world.pass(SECOND);
    assert_eq!(world.calls, before);
    world.cluster.isolate(1);
    world.pass(SECOND * 7);
    world.expect(&["waits"]);
    world.pass(SECOND * 5);
    assert!(world.clients[0].reply.as_ref().is_some_and(|it| it.starts_with("s 2-0 f b")));
}

#[test]
fn departed_and_dead_waiters_do_not_block_elements() {
    let mut world = World::new();
    (0..50).for_each(|_| world.block(1, "blpop q 0"));
    world.clients[0].waiter.handle_close();
    world.run();
    world.clients.drain(2..48);
    world.command(1, "rpush q a b");
    world.expect(&["", "q a", "waits", "waits"]);
    world.pass(SECOND / 2);
    world.expect(&["", "q a", "q b", "waits"]);
}

#[test]
fn waiters_keep_their_order_under_the_next_leader() {
    let mut world = World::new();
    [3, 2, 3].into_iter().for_each(|server| world.block(server, "blpop q 0"));
    world.pass(25 * SECOND);
    world.cluster.isolate(1);
    world.cluster.elect(2);
    world.block(2, "blpop q 0");
    for element in ["a", "b", "c"] {
        world.command(2, &format!("rpush q {element}"));
    }
    world.expect(&["q a", "q b", "q c", "waits"]);
}

#[test]
fn pop_survives_request_deadline_but_not_its_own_timeout() {
    let cases = [(60, "waits", "q a", ":1"), (1, "nil", "nil", ":2")];
    for (server, (timeout, meanwhile, reply, left)) in
        cases.into_iter().flat_map(|it| [(1, it), (2, it)])
    {
        let mut world = World::new();
        // The first pop opens the server's session.
        world.block(server, "blpop q 0");
        world.command(1, "rpush q first");
        world.clients.clear();
        world.block(server, &format!("blpop q {timeout}"));
        world.cluster.command(2, "rpush q a b");
        world.cluster.pass_ms(2);
        world.step();
        world.cluster.turn(server);
        (1..=3).for_each(|id| world.cluster.isolate(id));
        world.pass(10 * SECOND);
        world.expect(&[meanwhile]);
        world.cluster.jump_clocks(world.cluster.now().wall_ms + 10 * SESSION_TTL_MS);
        world.cluster.heal();
        world.cluster.elect(1);
        world.pass(3 * SECOND);
        world.expect(&[reply]);
        world.command(1, "llen q").is(left);
    }
}

#[test]
fn a_pop_of_the_leaders_own_client_has_ids_for_the_next_leader() {
    let mut world = World::new();
    for _ in 0..3 {
        world.block(1, "blpop q 0");
        world.command(1, "rpush q a");
    }
    world.expect(&["q a"; 3]);
    let last = world.cluster.last_index(1);
    let entry = world.cluster.driver(1).node().entry(last).unwrap();
    let id = crate::requests::job::prefetch::decode(entry).unwrap().unwrap().id.unwrap();
    assert_eq!((id.sequence, id.done_below), (3, 3));
}

#[test]
fn waiter_survives_leader_that_cannot_write() {
    let mut world = World::new();
    world.command(1, "rpush q a");
    world.cluster.driver(1).local.obstacles.trouble = Some(Trouble::DiskFull);
    world.block(1, "blpop q 0");
    world.expect(&["waits"]);
    world.cluster.driver(1).local.obstacles.trouble = None;
    world.pass(SECOND);
    world.expect(&["q a"]);
}

#[test]
fn a_pop_that_waits_for_a_leader_is_dropped_when_its_client_leaves() {
    let mut world = World::new();
    world.block(2, "blpop q 0");
    world.cluster.command(2, "rpush q a");
    world.cluster.set_no_link(2, true);
    world.run();
    world.clients[0].waiter.handle_close();
    world.cluster.set_no_link(2, false);
    world.pass(SECOND);
    world.expect(&[""]);
    world.command(1, "llen q").is(":1");
}

#[test]
fn a_wait_takes_a_poll_and_a_pop_and_leaves_no_claim() {
    for server in [1, 2] {
        let mut world = World::new();
        world.command(1, "xgroup create s g $ mkstream, xgroup createconsumer s g c");
        for (line, fill, reply) in [
            ("xreadgroup group g c block 0 streams s >", "xadd s 1 f v", "s 1-0 f v"),
            ("xread block 0 streams s $", "xadd s 2 f v", "s 2-0 f v"),
            ("brpop x q 0", "rpush q a", "q a"),
            ("blmove q r left left 0", "rpush q a", "a"),
            ("blmpop 0 1 q left count 2", "rpush q a b", "q a b"),
            ("bzpopmin z 0", "zadd z 1 m", "z m 1"),
        ] {
            world.block(server, line);
            assert!(world.clients[0].waiter.is_queued(), "{line}");
            world.pass(2 * REQUEST_DEADLINE);
            world.command(1, fill);
            world.expect(&[reply]);
            assert_eq!(std::mem::take(&mut world.calls), 2, "{line}");
            assert!(world.cluster.driver(1).polls.waiters.is_empty(), "{line}");
            world.clients.clear();
        }
        world.block(server, "brpop q 5");
        world.pass(5 * SECOND);
        world.expect(&["nil"]);
        assert_eq!(world.calls, 1);
    }
}

#[test]
fn a_first_poll_takes_its_ticket_and_its_ids_to_the_next_leader() {
    let mut world = World::new();
    [1, 3, 2].into_iter().for_each(|server| world.block(server, "blpop q 0"));
    world.block(1, "xread block 0 streams s $");
    world.cluster.isolate(1);
    world.cluster.elect(2);
    world.command(2, "xadd s 1 f v");
    world.cluster.heal();
    world.pass(SECOND);
    for element in ["a", "b", "c"] {
        world.command(2, &format!("rpush q {element}"));
    }
    world.expect(&["q a", "q b", "q c", "s 1-0 f v"]);
}

#[test]
fn a_client_that_leaves_before_its_receipt_leaves_no_poll_behind() {
    let mut world = World::new();
    world.clients.push(world.cluster.waiter(2, "blpop q 0"));
    world.step();
    world.clients[0].waiter.handle_close();
    world.step();
    world.cluster.run();
    world.run();
    world.expect(&[""]);
    assert!(world.cluster.driver(1).polls.waiters.is_empty());
}
