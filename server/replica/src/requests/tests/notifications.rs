//! Tests for `CONFIG SET`, and for the keyspace notifications that a comparison with Redis cannot
//! cover.

use model::item::EventId;
use model::message::{Audience, Messages};
use model::settings::{Change, EVICT, EvictionPolicy, Source};

use super::*;

fn notifying(classes: &str) -> Cluster {
    let mut cluster = Cluster::led(3);
    cluster.command(2, &format!("config set notify-keyspace-events E{classes}")).is("+OK");
    cluster
}

impl Cluster {
    /// Returns all events so far, formatted like `set color`. Asserts that every server has them
    /// under the same IDs.
    fn notified(&mut self) -> Vec<String> {
        self.advance_ms(200);
        let rings = [1, 2, 3].map(|id| {
            self.driver(id).local.keystore.ring().read(EventId::end_of(0), usize::MAX).unwrap()
        });
        assert!(rings.iter().all(|ring| *ring == rings[0]));
        let events = Messages(&rings[0]).map(|message| {
            let event = message.channel.strip_prefix(b"__keyevent@0__:").unwrap();
            format!("{} {}", event.escape_ascii(), message.payload.escape_ascii())
        });
        events.collect()
    }
}

/// Summarizes the leader's message ring: the channel of each run of messages, and the topics of
/// each omission.
fn runs(cluster: &mut Cluster) -> Vec<String> {
    let ring = cluster.driver(1).local.keystore.ring().read(EventId::end_of(0), usize::MAX);
    let ring = ring.expect("the ring has not overflowed");
    let mut runs = Vec::from_iter(Messages(&ring).filter_map(|it| match it.omission() {
        Some(omission) => {
            let topics = omission.topics().map(|(_, field)| field.escape_ascii().to_string());
            Some(format!("omitted[{}]", topics.collect::<String>()))
        }
        None => (it.audience != Audience::Port).then(|| it.channel.escape_ascii().to_string()),
    }));
    runs.dedup();
    runs
}

#[test]
fn the_ring_keeps_only_what_a_port_may_still_fetch() {
    let publish = format!("publish news {}", "x".repeat(500_000));
    // These ports go silent. A port with subscribers may still return for its messages.
    for (register, expected) in [
        ("ping", [false, false]),
        ("channels.register port 1 all", [true, false]),
        ("channels.register port 1 all channels news 1", [true, true]),
    ] {
        let mut cluster = Cluster::led(1);
        cluster.command(1, register);
        (0..6).for_each(|_| _ = cluster.command(1, &publish));
        let has_all = [1000, 90_000].map(|ms| {
            cluster.advance_ms(ms);
            cluster.driver(1).keystore().ring().read(EventId::end_of(0), usize::MAX).is_some()
        });
        assert_eq!(has_all, expected, "{register}");
    }
}

#[test]
fn every_server_frees_the_messages_that_all_ports_have_delivered() {
    let publish = format!("publish news {}", "x".repeat(500_000));
    let mut cluster = Cluster::led(3);
    for port in ["p", "q"] {
        cluster.command(1, &format!("channels.register {port} 1 all channels news 1"));
    }
    let indexes = [(); 6].map(|()| {
        cluster.command(1, &publish);
        cluster.last_index(1)
    });
    // The last report is limited by the newest MiB, which is always kept.
    for (port, number, delivered, dropped) in
        [("p", 2, 5, None), ("q", 2, 1, Some(1)), ("q", 3, 5, Some(3))]
    {
        let index = indexes[delivered];
        cluster
            .command(1, &format!("channels.register {port} {number} changes delivered - {index}"));
        cluster.advance_ms(200);
        for id in 1..=3 {
            let oldest = cluster.driver(id).keystore().ring().oldest().revision;
            assert_eq!(indexes.iter().position(|index| *index == oldest), dropped);
        }
    }
}

#[test]
fn a_burst_pushes_no_message_of_another_channel_out_of_the_ring() {
    let large = "x".repeat(1_000_000);
    for (channel, expected) in [
        ("unheard", &["quiet", "unheard", "omitted[]", "quiet"][..]),
        ("loud", &["quiet", "loud", "omitted[loud]", "omitted[]", "quiet"]),
    ] {
        let mut cluster = Cluster::led(1);
        cluster.command(1, "channels.register port 1 all channels quiet 1 channels loud 1");
        let burst = format!("publish {channel} {large}; ").repeat(45);
        let answer = cluster.command(1, &format!("publish quiet a; {burst}publish quiet b"));
        while answer.text().is_none() {
            cluster.advance_ms(10);
        }
        assert_eq!(runs(&mut cluster), expected);
    }
}

#[test]
fn a_burst_of_expiries_keeps_only_the_notifications_that_have_subscribers() {
    let mut cluster = Cluster::led(1);
    cluster.command(1, "config set notify-keyspace-events Kx").is("+OK");
    cluster.command(1, "channels.register port 1 all patterns \0*:watched 1");
    let long = "k".repeat(4000);
    for number in 0..1200 {
        cluster.command(1, &format!("set {long}{number} v px 900"));
    }
    cluster.command(1, "set watched v px 900");
    (0..20).for_each(|_| cluster.advance_ms(100));
    assert!(runs(&mut cluster).ends_with(&["omitted[]".into(), "__keyspace@0__:watched".into()]));
}

#[test]
fn config_set_takes_effect_from_next_command() {
    for separator in [", ", "; "] {
        let mut cluster = Cluster::led(3);
        let lines = "set a 1|config set notify-keyspace-events E$n|set a 2|set b 1|set b 2|\
                     config set notify-keyspace-events A|set c 1";
        cluster.command(1, &lines.replace('|', separator));
        assert_eq!(cluster.notified(), ["set a", "new b", "set b", "set b"]);
    }
}

#[test]
fn a_key_is_new_once_even_before_it_is_applied() {
    let mut cluster = notifying("n");
    cluster.command(1, "set a 1, set a 2").is("+OK +OK");
    assert_eq!(cluster.notified(), ["new a"]);
}

#[test]
fn config_set_changes_all_or_nothing() {
    let mut cluster = Cluster::led(3);
    cluster.command(2, "config set MaxMemory 2m appendonly YES").is("+OK");
    for (rest, why) in [
        ("dri /", "Unknown option"),
        ("dir /", "immutable"),
        ("save", "syntax error"),
        ("maxmemory 4m", "duplicate parameter"),
        ("appendonly maybe", "yes or no"),
        ("maxmemory-policy allkeys", "volatile-ttl"),
        ("notify-keyspace-events KEm", "no key misses"),
        ("notify-keyspace-events é", "Invalid event class"),
    ] {
        let reply = cluster.command(1, &format!("config set maxmemory 3m {rest}")).text().unwrap();
        assert!(reply.starts_with("-ERR") && reply.contains(why), "{reply}");
    }
    for size in ["-1", "1.5gb", "99999999999gb"] {
        let reply = cluster.command(1, &format!("config set maxmemory {size}")).text().unwrap();
        assert!(reply.starts_with("-ERR CONFIG SET failed"), "{reply}");
    }
    cluster.command(3, "config get maxmemory").is("*2 $9 maxmemory $7 2000000");
}

#[test]
fn the_options_of_servers_outrank_a_client() {
    let mut cluster = Cluster::led(3);
    cluster.command(1, "config set maxmemory-policy volatile-lru").is("+OK");
    let now = cluster.now();
    let adoption = Change::of(Source::Options, EVICT, Some("lru".to_owned()));
    cluster.driver(1).local.configure(now, &adoption).unwrap();
    let reply = cluster.command(1, "config set maxmemory-policy noeviction").text().unwrap();
    assert!(reply.contains("an operator has chosen 'allkeys-lru'"), "{reply}");
    cluster.command(1, "config set maxmemory-policy allkeys-lru").is("+OK");
}

#[test]
fn memcacheds_writes_have_the_events_of_redis() {
    let mut cluster = notifying("An");
    let mut seen = 0;
    for (request, events) in [
        ("set a 0 100 1\r\n1", "new a, set a, expire a"),
        ("add a 0 0 1\r\n1", ""),
        ("append a 0 0 1\r\n1", "append a"),
        ("decr a 1", "incrby a"),
        ("gat 0 a missing a", "persist a"),
        ("touch a 50", "expire a"),
        ("ms a 1\r\n1", "set a"),
        ("delete a\r\ndelete a", "del a"),
        ("ma b N0", "new b, incrby b"),
        ("touch b -1", "del b"),
    ] {
        cluster.play(2, &format!("{request}\r\n"));
        let all = cluster.notified();
        assert_eq!(all[seen..].join(", "), events, "{request}");
        seen = all.len();
    }
}

#[test]
fn many_items_expire_once_whatever_the_history_and_the_budget_of_a_server() {
    let mut cluster = notifying("x");
    cluster.driver(1).keystore_mut().set_default_history_limit(0);
    (1..=2).for_each(|id| cluster.driver(id).keystore_mut().limit_work(1000));
    cluster.fill("k", 2000, (1, "1"));
    cluster.advance_ms(3000);
    assert_eq!(cluster.notified(), Vec::from_iter((0..2000).map(|n| format!("expired k{n:05}"))));
}

#[test]
fn an_expiry_precedes_the_next_write_of_its_key() {
    let mut cluster = notifying("x$");
    cluster.command(1, "set a 1 px 5, set past 1 pxat 1");
    cluster.pass_ms(6);
    cluster.command(1, "incr a").is(":1");
    assert_eq!(cluster.notified(), ["set a", "set past", "expired past", "expired a", "incrby a"]);
}

#[test]
fn a_hash_is_deleted_with_its_last_field() {
    let mut cluster = notifying("A");
    cluster.command(1, "hset h a 1 b 2; hpexpire h 10 fields 1 a; hpexpire h 150 fields 1 b");
    cluster.advance_ms(500);
    assert_eq!(cluster.notified()[3..], ["hexpired h", "hexpired h", "del h"]);
}

#[test]
fn a_refused_write_has_no_event_and_an_eviction_has_one() {
    let mut cluster = notifying("A");
    cluster.command(1, "set a 1").is("+OK");
    cluster.make_full(EvictionPolicy::None, 1);
    assert!(cluster.command(1, "set b 1").text().unwrap().starts_with("-OOM"));
    cluster.make_full(EvictionPolicy::Lru, 1);
    cluster.command(1, "set c 1").is("+OK");
    let mut events = cluster.notified();
    events.sort();
    assert_eq!(events, ["evicted a", "set a", "set c"]);
}
