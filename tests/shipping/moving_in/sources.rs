//! Tests `store migrate --check`, and sources from which no complete and current copy can be made.

use std::fs;
use std::io::Read;
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Original, emptied, migrate, play};
use support::cluster::TestCluster;
use support::ports::free_port;
use support::process::{command, finish, store_program};

#[test]
fn flawed_copy_fails_regardless_of_source_permissions() {
    let Some(mut original) = Original::start("redis-server", "") else { return };
    let cluster = TestCluster::start(1);
    let mut ours = emptied(&cluster);
    let url = original.url();
    let [reader, narrow] =
        ["reader", "narrow"].map(|it| format!("redis://{it}:w@{}/0", original.address()));
    let theirs = &mut original.redis;
    play(
        theirs,
        "ACL SETUSER reader on >w ~* +@read +@connection; ACL SETUSER narrow on >w ~[0-9a-f]* +@all;
         SET a 1; HSET hash f v; HPEXPIREAT hash 4102444800250 FIELDS 1 f",
    );
    migrate(&cluster, &narrow).expect(3).complains("NOPERM");
    for user in [&narrow, &reader] {
        migrate(&cluster, &format!("{user} --follow")).expect(3).complains("+psync");
    }
    migrate(&cluster, &reader).expect(0);
    ours.expect(&[("HEXPIRETIME hash FIELDS 1 f", "[:4102444801]")]);
    migrate(&cluster, &format!("{url} --follow")).expect(1).complains("needs it empty");

    // The counter rises during the copy, unless the writer gets no turn in that time.
    let has_ended = AtomicBool::new(false);
    let failures = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !has_ended.load(Ordering::Relaxed) {
                play(theirs, "INCR a");
            }
        });
        let failed = [&url, &reader]
            .map(|from| (0..20).map(|_| migrate(&cluster, from)).find(|it| it.code != 0));
        has_ended.store(true, Ordering::Relaxed);
        failed
    });
    for ended in failures {
        ended.unwrap().expect(1).complains("not current: `a` in database 0 has a different value");
    }

    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    play(theirs, &format!("REPLICAOF 127.0.0.1 {}", silent.local_addr().unwrap().port()));
    migrate(&cluster, &url).expect(3).complains("link is down");
    migrate(&cluster, &reader).expect(3).complains("it is a replica");
    migrate(&cluster, &format!("{url} --follow")).expect(1).complains("follow its primary");

    let options = format!("--cluster-enabled yes --cluster-port {}", free_port());
    let mut node = Original::start("redis-server", &options).unwrap();
    play(&mut node.redis, "ACL SETUSER reader on >w ~* +@read +@connection");
    for from in
        [node.url(), format!("redis://reader:w@{}/0", node.address()), node.url() + " --follow"]
    {
        migrate(&cluster, &from).expect(1).complains("--shard");
    }
    migrate(&cluster, &(node.url() + " --shard")).expect(0);
}

#[test]
fn check_reports_incompatibilities_and_copies_nothing() {
    let Some(mut original) = Original::start("redis-server", "") else { return };
    let cluster = TestCluster::start_with(1, "-m 2 -I 1500k");
    let mut ours = emptied(&cluster);
    let check = original.url() + " --check --follow";
    play(&mut original.redis, "SET a 1; XGROUP CREATE s g $ MKSTREAM; LATENCY DOCTOR");
    migrate(&cluster, &check)
        .expect(0)
        .says("2 items")
        .says("Note: the store lacks LATENCY DOCTOR");
    play(
        &mut original.redis,
        "SCRIPT DEBUG no; PFADD p a; PFDEBUG ENCODING p; SETRANGE huge 2000000 x;
         XADD changes:a * f v; SETRANGE a 900000 x; COPY a b; COPY a c",
    );
    migrate(&cluster, &check)
        .expect(1)
        .says("Problem: the store lacks SCRIPT DEBUG")
        .says("Problem: the store lacks PFDEBUG")
        .says("`huge` in database 0")
        .says("`changes:a`")
        .says("raise its memory limit");
    ours.expect(&[("DBSIZE", ":0")]);
}

#[test]
fn check_reports_all_obstacles_without_requesting_a_snapshot() {
    let cluster = TestCluster::start_with(1, "-m 64 --evict lru");
    let lb = cluster.lb_client().to_string();
    for (options, is_refused) in [
        ("--rename-command PSYNC other", true),
        ("--user default on nopass ~* +@all -psync", true),
        ("", false),
    ] {
        let Some(mut original) = Original::start("redis-server", options) else { return };
        play(&mut original.redis, "CONFIG SET notify-keyspace-events Ex; ACL SETUSER shop");
        let words = ["migrate", "--check", "--follow", "--lb", &lb, "--from", &original.url()];
        let mut check = command(store_program(), cluster.cwd(), &words);
        let said = finish(check.env("TMPDIR", "missing"))
            .expect(1)
            .says("Problem: cannot write a temporary file in missing")
            .says("needs it empty")
            .says("Problem: it never evicts")
            .says("Note: its users");
        assert_eq!(said.out.contains("Problem: it refuses PSYNC"), is_refused, "{said:?}");
        assert_eq!(said.out.contains("Problem: it publishes keyspace"), options.contains("rename"));
        assert!(original.redis.ask("INFO stats").contains("sync_full:0"));
        cluster.store(&format!("config set notify-keyspace-events AKE --lb {lb}")).expect(0);
    }
}

#[test]
fn stale_keys_of_an_earlier_copy_fail_a_copy_but_other_data_does_not() {
    let Some(mut original) = Original::start("redis-server", "") else { return };
    let cluster = TestCluster::start(1);
    let file = original.folder.path().join("dump.rdb").display().to_string();
    for from in [original.url(), file] {
        let copy = |options| migrate(&cluster, &format!("{from} {options}"));
        let theirs = &mut original.redis;
        let mut ours = emptied(&cluster);
        play(&mut ours, "SET before 1");
        assert_eq!(ours.call(&["SET", "a.lock", "me #0123456789abcdef", "EX", "900"]), "+OK");
        play(theirs, "SELECT 3; RPUSH mails a; SELECT 0; SET stays 1; RPUSH jobs a; SAVE");
        copy("").expect(0).says("Only in the cluster: 1 keys, such as `before` in database 0.");
        play(&mut ours, "SET since 1");
        copy("").expect(0).says("Only in the cluster: 2 keys,");

        play(theirs, "LPOP jobs; SELECT 3; LPOP mails; SAVE");
        for _ in 0..2 {
            copy("")
                .expect(1)
                .says("1 keys of an earlier copy, such as `jobs` in database 0")
                .says("`mails` in database 3")
                .complains("--extra-keys remove-stale");
            play(&mut ours, "SET since 2");
        }
        copy("--keep").expect(0);
        copy("--extra-keys ignore").expect(0);
        copy("--extra-keys remove-stale").expect(0).says("Removed: 1 keys of an earlier copy");
        ours.expect(&[("EXISTS jobs", ":0"), ("EXISTS before since stays", ":3")]);
        copy("--extra-keys remove").expect(0).says("Removed: 2 keys");
        ours.expect(&[("DBSIZE", ":2"), ("EXISTS stays a.lock", ":2")]);
        assert_eq!(copy("").expect(0).out, "1 items stored.\n");
    }
    // Another source adds to the first.
    play(&mut original.redis, "FLUSHALL; SET other 1");
    migrate(&cluster, &original.url()).expect(0).says("1 keys, such as `stays`");
}

#[test]
fn migrate_sends_the_server_name_in_the_tls_handshake() {
    let cluster = TestCluster::start(1);
    let authority = rcgen::generate_simple_self_signed(Vec::new()).unwrap();
    fs::write(cluster.cwd().join("ca.pem"), authority.cert.pem()).unwrap();
    let listener = TcpListener::bind("localhost:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let hello = std::thread::spawn(move || {
        let mut stream = listener.accept().unwrap().0;
        let mut header = [0; 5];
        stream.read_exact(&mut header).unwrap();
        let mut hello = vec![0; u16::from_be_bytes([header[3], header[4]]).into()];
        stream.read_exact(&mut hello).unwrap();
        hello
    });
    migrate(&cluster, &format!("rediss://localhost:{port} --from-tls-ca ca.pem")).expect(3);
    assert!(hello.join().unwrap().windows(9).any(|name| name == b"localhost"));
}
