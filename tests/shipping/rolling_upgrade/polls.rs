//! Checks that blocking pops, consumer groups, channels and watches work between old and new nodes.
//! Clients wait at every node, leadership moves to the other version, and another node wakes them.

use std::net::SocketAddr;

use model::version::Versions;
use support::cluster::PATIENCE;
use support::eventually;
use support::releases::{LAST, last_programs};
use support::resp::Redis;

use super::{NEW, SERVERS, Upgrade, answer, start_cluster};

/// Wakes the clients of one name, and edits large collections. A repetition has no effect.
const PRODUCE: &str = "local name = ARGV[1]
    if not redis.call('SET', name .. '/item', 'job', 'NX') then return 1 end
    redis.call('RPUSH', name .. '/list', 'left', 'job')
    redis.call('ZADD', name .. '/zset', 1, 'job')
    redis.call('XADD', name .. '/stream', '1-1', 'field', 'job')
    redis.call('PUBLISH', name, 'job')
    for n = 1, 100 do
        local member = name .. '/' .. n
        redis.call('RPUSH', 'list', member)
        redis.call('SADD', 'set', member)
        redis.call('ZADD', 'zset', n, member)
        redis.call('HSET', 'hash', member, n)
        redis.call('XADD', 'stream', '*', 'field', member)
    end
    return 1";

/// Clients that wait at `node`, each with the end of the reply that it must get.
fn wait_at(node: SocketAddr, name: &str) -> Vec<(Redis, String)> {
    let created =
        answer(node, &["XGROUP", "CREATE", &format!("{name}/stream"), "g", "0", "MKSTREAM"]);
    assert!(created == "+OK" || created.starts_with("-BUSYGROUP"), "{created}");
    let mut clients = Vec::new();
    for (line, reply) in [
        ("BRPOP @/list 0", "[@/list, job]"),
        ("BZPOPMIN @/zset 0", "[@/zset, job, 1]"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS @/stream >", "[[@/stream, [[1-1, [field, job]]]]]"),
        ("XREAD BLOCK 0 STREAMS changes:@/item 0", "[event, set, key, @/item, value, job]]]]]"),
    ] {
        let mut client = Redis::open(node).unwrap();
        let id = client.ask("CLIENT ID");
        client.send(line.replace('@', name) + "\r\n").unwrap();
        eventually(&format!("{line} blocks"), PATIENCE, || {
            let listed = answer(node, &["CLIENT", "LIST", "ID", &id[1..]]);
            listed.contains("flags=b").ok_or(listed)
        });
        clients.push((client, reply.replace('@', name)));
    }
    let mut subscriber = Redis::open(node).unwrap();
    assert_eq!(subscriber.call(&["SUBSCRIBE", name]), format!("[subscribe, {name}, :1]"));
    clients.push((subscriber, format!("[message, {name}, job]")));
    clients
}

/// Serves clients that wait at all nodes while `leader` takes over. Counts them in `served`.
fn serve_under(upgrade: &Upgrade<'_>, leader: &str, served: &mut usize) {
    let mut nodes = Vec::from(SERVERS.map(|name| upgrade.cluster.client_address(name)));
    nodes.push(upgrade.cluster.lb_client());
    let names = (*served..).map(|number| format!("n{number}"));
    let waiting = Vec::from_iter(nodes.iter().zip(names).map(|(at, it)| (wait_at(*at, &it), it)));
    upgrade.lead(leader);
    nodes.rotate_left(1);
    for (producer, (clients, name)) in nodes.into_iter().zip(waiting) {
        assert_eq!(answer(producer, &["EVAL", PRODUCE, "0", &name]), ":1");
        for (mut client, expected) in clients {
            let reply = client.reply();
            assert!(reply.ends_with(&expected), "{reply} instead of {expected}");
        }
        assert_eq!(answer(producer, &["LRANGE", &format!("{name}/list"), "0", "-1"]), "[left]");
        *served += 1;
        for words in [
            ["LLEN", "list"],
            ["SCARD", "set"],
            ["ZCARD", "zset"],
            ["HLEN", "hash"],
            ["XLEN", "stream"],
        ] {
            assert_eq!(answer(producer, &words), format!(":{}", 100 * *served), "{words:?}");
        }
    }
}

#[test]
fn blocked_clients_are_served_across_old_and_new_nodes() {
    let Some(old) = last_programs().map(|programs| programs.prefix()) else { return };
    let mut upgrade = Upgrade { cluster: start_cluster(&old), rounds: &[] };
    // A new cluster begins in format 1, whose checkpoints have no history for the watches.
    eventually("the release's format", PATIENCE, || {
        let format = upgrade.number(&upgrade.cluster.leader()?, "format_version")?;
        (format == u64::from(LAST.format)).ok_or(format!("format {format}"))
    });
    assert_eq!(answer(upgrade.cluster.lb_client(), &["SET", "first", "entry"]), "+OK");
    for server in SERVERS {
        upgrade.reaches_commit(server, "raft_applied", upgrade.commit());
    }
    let mut served = 0;
    for (server, format) in
        SERVERS.into_iter().zip([LAST.format, LAST.format, Versions::own().newest])
    {
        upgrade.restart(server, NEW);
        upgrade.lead("srv-3");
        for lb in [NEW, &old] {
            upgrade.cluster.stop_lb();
            upgrade.cluster.start_lb_as(lb, "--http off");
            upgrade.cluster.wait_for_servers(SERVERS.len());
            serve_under(&upgrade, "srv-1", &mut served);
            serve_under(&upgrade, "srv-3", &mut served);
        }
        upgrade.agree_in(format);
    }
}
