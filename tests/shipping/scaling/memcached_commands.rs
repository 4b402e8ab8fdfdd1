//! Plays every command of memcached's protocols through twemproxy and over a direct connection,
//! alone and pipelined. twemproxy must either match the direct connection in its replies and in the
//! stored items, or close the connection and change nothing.

use std::collections::BTreeMap;

use support::cluster::TestCluster;
use support::memcached::Connection;

use super::commands::assert_listed;
use super::twemproxy::{Twemproxy, apply, config, refusals};
use super::{direct, start_clusters};

/// The parser has no table of commands, so the names come from the arms of its `match`.
const PARSER: &str = include_str!("../../../common/protocol/src/memcached/parse/line.rs");

/// `$a` and `$b` are items in different clusters, `$c` holds text, and `$n` does not exist.
/// `TOKEN` is the cas token of `$a`. A command without an example is sent with the argument `$a`.
/// The failing `noreply` requests matter, because a reply to one would reach another client.
const EXAMPLES: &[&str] = &[
    "get $a",
    "get $n $b $a $c $a",
    "gets $n $b $a",
    "set $a 7 9000 1\r\nx",
    "set $a 7 9000 1 noreply\r\nx",
    "set $a 0 0 2000000\r\nLARGE",
    "set $a 0 0 2000000 noreply\r\nLARGE",
    "add $n 7 0 1\r\nx",
    "add $a 7 0 1 noreply\r\nx",
    "replace $a 7 0 1\r\nx",
    "replace $n 7 0 1 noreply\r\nx",
    "append $a 0 0 1\r\nx",
    "append $a 0 0 2000000 noreply\r\nLARGE",
    "prepend $a 0 0 1\r\nx",
    "prepend $n 0 0 1 noreply\r\nx",
    "cas $a 7 0 1 TOKEN\r\nx",
    "cas $a 7 0 1 999999999 noreply\r\nx",
    "delete $a",
    "delete $n noreply",
    "incr $a 3",
    "incr $c 3",
    "incr $c 3 noreply",
    "decr $a 3",
    "decr $a 99999999999999999999999 noreply",
    "touch $a 9000",
    "touch $n 9000 noreply",
    "gat 9000 $a",
    "gats 9000 $a",
    "ms $a 1\r\nx",
    "flush_all",
    "stats",
    "version",
    "quit",
];

/// A `get` request of the binary protocol for the key `k`.
const BINARY_GET: &[u8] = b"\x80\0\0\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\0k";

/// The value of the item whose `incr` marks the end of the replies.
const END_MARK: &str = "987654321";

const ITEMS: [(&str, Option<&str>); 5] = [
    ("$a", Some("10")),
    ("$b", Some("20")),
    ("$c", Some("text")),
    ("$n", None),
    ("$e", Some(END_MARK)),
];

/// The reply lines in sorted order, or `None` if the connection was closed, and the stored items.
type Outcome = (Option<Vec<String>>, Vec<String>);

struct Keys(BTreeMap<&'static str, (String, usize)>);

impl Keys {
    /// Finds a name for each placeholder, so that consecutive ones have different owners.
    fn find(proxy: &Twemproxy, clusters: &[TestCluster]) -> Keys {
        let mut client = proxy.memcached();
        for number in 0..40 {
            assert_eq!(client.set(&format!("{{{number}}}"), "x").unwrap(), "STORED");
        }
        let keys = ITEMS.iter().zip((0..3).cycle()).map(|((placeholder, _), owner)| {
            let tag = direct(&clusters[owner]).ask("RANDOMKEY");
            (*placeholder, (format!("{tag}{}", &placeholder[1..]), owner))
        });
        Keys(keys.collect())
    }

    fn fill_in(&self, text: &str) -> String {
        self.0.iter().fold(text.to_owned(), |text, (from, (to, _))| text.replace(from, to))
    }
}

/// Resets the items, sends `request`, and reads the items at the clusters that should own them.
/// `owners` has the three clusters behind the proxy, or only the reference.
fn play(mut client: Connection, request: &str, keys: &Keys, owners: &[TestCluster]) -> Outcome {
    let at_owner = |placeholder| {
        let (name, owner) = &keys.0[placeholder];
        (name, Connection::open(owners[owner % owners.len()].lb_client()).unwrap())
    };
    for (placeholder, value) in ITEMS {
        let (name, mut owner) = at_owner(placeholder);
        match value {
            Some(value) => assert_eq!(owner.set(name, value).unwrap(), "STORED"),
            None => drop(owner.ask(format!("delete {name}\r\n")).unwrap()),
        }
    }
    let header = client.ask_until(&keys.fill_in("gets $a\r\n"), "END").unwrap().remove(0);
    let request = request.replace("TOKEN", header.rsplit(' ').next().unwrap());
    let request = keys.fill_in(&format!("{request}\r\nincr $e 0\r\n"));
    let request = request.replace("LARGE", &"x".repeat(2_000_000));
    let replies = client.send(request).ok().and_then(|()| read_replies(&mut client));
    let items = ITEMS.map(|(placeholder, _)| {
        let (name, mut owner) = at_owner(placeholder);
        let item = owner.ask_until(&format!("get {name}\r\n"), "END").unwrap();
        let lifetime = owner.ask(format!("mg {name} t\r\n")).unwrap();
        format!("{item:?}, permanent: {}", lifetime.ends_with("t-1"))
    });
    (replies, items.into())
}

fn read_replies(client: &mut Connection) -> Option<Vec<String>> {
    let mut lines = Vec::new();
    loop {
        let line = match client.line() {
            Ok(line) => line,
            Err(error) => {
                assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "missing after {lines:?}");
                return None;
            }
        };
        if line == END_MARK {
            // twemproxy may reorder the items of one `get`, which clients find by their keys.
            lines.sort();
            return Some(lines);
        }
        // The fifth field of an item is its cas token, which differs between clusters.
        let field_count = if line.starts_with("VALUE ") { 4 } else { usize::MAX };
        lines.push(Vec::from_iter(line.split(' ').take(field_count)).join(" "));
    }
}

#[test]
fn every_command_matches_a_direct_connection_or_is_refused_without_effect() {
    let Some(clusters) = start_clusters::<4>(1) else { return };
    let (sharded, reference) = clusters.split_at(3);
    sharded.iter().for_each(|cluster| apply(cluster, &refusals()));
    let proxy = Twemproxy::start(&config(sharded));
    let keys = Keys::find(&proxy, sharded);
    let through_proxy = |request: &str| play(proxy.memcached(), request, &keys, sharded);
    let directly = |request: &str| {
        play(Connection::open(reference[0].lb_client()).unwrap(), request, &keys, reference)
    };
    let (_, unchanged_items) = directly("get $a");

    let names =
        PARSER.lines().filter_map(|line| line.trim().strip_prefix("b\"")?.split('"').next());
    let mut names = Vec::from_iter(names);
    names.sort_unstable();
    names.dedup();
    assert!(names.contains(&"flush_all"), "the parser has moved: {names:?}");
    let mut rows = [("work", Vec::new()), ("close the connection", Vec::new())];
    for name in names {
        let examples = EXAMPLES.iter().filter(|it| it.split(' ').next() == Some(name));
        let mut examples = Vec::from_iter(examples.map(|it| (*it).to_owned()));
        if examples.is_empty() {
            examples.push(format!("{name} $a"));
        }
        let is_refused = through_proxy(&examples[0]).0.is_none();
        rows[usize::from(is_refused)].1.push(name.to_owned());
        for example in examples {
            if is_refused {
                assert_eq!(through_proxy(&example), (None, unchanged_items.clone()), "{example}");
                continue;
            }
            let pipeline = format!("incr $b 1\r\n{example}\r\nget $a $b $n\r\nincr $b 1");
            for request in [&example, &pipeline] {
                assert_eq!(through_proxy(request), directly(request), "{request}");
            }
        }
    }
    let mut binary_client = proxy.memcached();
    binary_client.send(BINARY_GET).unwrap();
    assert!(binary_client.is_closed());
    assert_listed("twemproxy for memcached clients", &rows);
}
