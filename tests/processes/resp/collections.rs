//! Tests collections on real nodes. `STORE_MEMBERS=5000000` sets the size of the sorted set.

use std::net::SocketAddr;

use support::background::Background;
use support::cluster::{PATIENCE, TestCluster};
use support::resp::{Redis, ask_all, pipeline};
use support::{eventually, wait_for_log};

const MEMBERS_PER_COMMAND: usize = 2000;

/// Each member has its number as its score.
fn add(client: &mut Redis, first: usize) {
    let pairs = (first..first + MEMBERS_PER_COMMAND).map(|it| format!(" {it} member:{it:0>30}"));
    let reply = ask_all(client, &format!("ZADD z{}", String::from_iter(pairs)));
    assert_eq!(reply, format!(":{MEMBERS_PER_COMMAND}"));
}

fn assert_whole(node: SocketAddr, members: usize) {
    let client = &mut Redis::open(node).unwrap();
    assert_eq!(client.ask("ZCARD z"), format!(":{members}"));
    for rank in (0..members).step_by(members / 50).chain([members - 1]) {
        let member = format!("member:{rank:0>30}");
        assert_eq!(client.ask(&format!("ZRANGE z {rank} {rank}")), format!("[{member}]"));
        assert_eq!(
            client.ask(&format!("ZRANK z {member} WITHSCORE")),
            format!("[:{rank}, {rank}]")
        );
    }
}

#[test]
fn large_sorted_set_survives_failover_snapshot_and_backup() {
    let members = std::env::var("STORE_MEMBERS").map_or(20_000, |it| it.parse().unwrap());
    let mut cluster = TestCluster::start_with(3, "--checkpoint-after 64k --dead-after 0");
    let client = &mut Redis::open(cluster.lb_client()).unwrap();
    let killed = cluster.wait_for_leader(PATIENCE);
    for first in (0..members).step_by(MEMBERS_PER_COMMAND) {
        if first == MEMBERS_PER_COMMAND {
            cluster.kill9(&killed);
            cluster.wait_for_leader(PATIENCE);
        }
        add(client, first);
    }
    let needed =
        storage::log_file::open_read_only(&cluster.home().join(&killed).join("log-file")).unwrap();
    let filler = "v".repeat(256 * 1024);
    eventually("the others have freed what it needs", PATIENCE, || {
        (0..=members / 50_000).for_each(|_| _ = client.call(&["SET", "filler", &filler]));
        cluster.running().iter().try_for_each(|name| {
            let log =
                storage::log_file::open_read_only(&cluster.home().join(name).join("log-file"));
            match log.map_err(|error| error.to_string())?.0.range() {
                (first, _) if first > needed.0.range().1 + 1 => Ok(()),
                (first, _) => Err(format!("the log of {name} begins at {first}")),
            }
        })
    });
    cluster.start_server(&killed);
    wait_for_log(&cluster.home().join(&killed), &["continuing with the snapshot"]);
    cluster.wait_until_level();
    assert_whole(cluster.lb_client(), members);

    // What the snapshot has brought is all that the new cluster gets.
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("z.backup").display().to_string();
    cluster.store(&format!("backup {backup} --from store-data/{killed}")).expect(0);
    let replies = ask_all(client, "RENAME z y; COPY y z; ZREMRANGEBYRANK y 1 -2; DEL z; ZCARD y");
    assert_eq!(replies, format!("+OK; :1; :{}; :1; :2", members - 2));
    drop(cluster);

    let restored = Background::new();
    restored.store(&format!("restore {backup}")).expect(0);
    restored.up(1);
    assert_whole(restored.lb, members);
}

#[test]
fn queue_can_be_drained_when_the_store_is_full() {
    let cluster = TestCluster::start_with(1, "-m 2");
    let client = &mut Redis::open(cluster.lb_client()).unwrap();
    let job = "j".repeat(10_000);
    client.expect(&[("XGROUP CREATE events workers 0 MKSTREAM", "+OK")]);
    client.expect(&[("XADD events 1 a b", "1-0"), ("SET lock 1", "+OK")]);
    let pushed =
        (0..300).take_while(|_| !client.call(&["RPUSH", "jobs", &job]).starts_with("-OOM"));
    assert!((150..210).contains(&pushed.count()));
    cluster.store("config set memory-limit 1m").expect(0);
    eventually("it is full", PATIENCE, || match client.ask("SADD seen a") {
        reply if reply.starts_with("-OOM") => Ok(()),
        reply => Err(reply + &client.ask("DEL seen")),
    });
    assert!(client.ask("LMOVE jobs active LEFT RIGHT") == job);
    let read =
        ask_all(client, "XREADGROUP GROUP workers me STREAMS events >; XACK events workers 1");
    assert!(read.ends_with("[1-0, [a, b]]]]]; :1"), "{read}");
    let add = "redis.call('ZADD', 'done', 1, ARGV[1])";
    let unlock = "redis.call('DEL', 'lock')";
    assert!(client.call(&["EVAL", &format!("{add} {unlock}"), "0", &job]).starts_with("-OOM"));
    assert_eq!(client.call(&["EVAL", &format!("{unlock} return {add}"), "0", &job]), ":1");
    client.send(pipeline("LPOP jobs 150; SADD seen a")).unwrap();
    assert_eq!((client.reply().matches(&job).count(), client.reply()), (150, ":1".to_owned()));
}
