//! Tests `CONFIG GET` and `CONFIG SET` for `redis.conf` directives, and `CLIENT PAUSE`.

use nix::sys::signal::Signal::SIGTERM;
use support::background::Background;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::resp::Redis;

use super::acl::{play, start};

#[test]
fn config_set_overrides_the_file_until_the_file_changes() {
    let home = Background::new();
    let conf = "requirepass one\nmaxmemory 8mb\nhash-max-ziplist-value 1kb\nsave 60 1\nsave 5 100\ndatabases 12\nmasterauth x\ntimeout 900";
    let (mut up, mut client) = start(&home, conf);
    play(
        &mut client,
        "AUTH one; CONFIG GET requirepass masterauth -> [requirepass, one, masterauth, (redacted)]
         CONFIG GET hash-max-listpack-v* save HZ -> [hash-max-listpack-value, 1024, save, 60 1 5 100, HZ, 10]
         CONFIG SET databases 12; CONFIG GET databases -> +OK; [databases, 12]
         CONFIG SET hz 20 port 1 -> can't set immutable config
         CONFIG SET hz often -> write a number
         CONFIG SET hash-max-anything 1 -> Unknown option
         CONFIG SET lua-time-limit 1 busy-reply-threshold 2 -> duplicate parameter
         CONFIG SET slowlog-log-slower-than 0 maxmemory 9mb lua-time-limit 7 timeout 800 -> +OK
         CONFIG SET requirepass two; CONFIG GET requirepass -> +OK; [requirepass, two]",
    );
    let slow = client.ask("SLOWLOG GET 100");
    assert!(slow.contains("requirepass") && !slow.contains("two"), "{slow}");
    let changed = conf.replace("one", "three").replace("8mb", "7mb").replace("900", "700");
    for (conf, password, values) in
        [(conf, "two", "9437184, timeout, 800"), (&changed, "three", "7340032, timeout, 700")]
    {
        up.stop(SIGTERM);
        (up, client) = start(&home, conf);
        let wanted = format!("[maxmemory, {values}, busy-reply-threshold, 7]");
        play(&mut client, &format!("AUTH {password} -> +OK\nAUTH one -> -WRONGPASS"));
        client.expect(&[("CONFIG GET maxmemory timeout busy-reply-threshold", &wanted)]);
    }
    assert_eq!(client.call(&["CONFIG", "SET", "requirepass", ""]), "+OK");
    let mut other = Redis::open(home.lb).unwrap();
    play(
        &mut other,
        "AUTH any -> without any password\nCONFIG SET maxclients 2; PING -> +OK; +PONG",
    );
    play(&mut Redis::open(home.lb).unwrap(), "PING -> max number of clients");
    play(&mut other, "CONFIG SET maxclients 100 timeout 1 -> +OK");
    assert!(other.is_closed() && client.is_closed());
}

#[test]
fn highest_database_survives_an_rdb_round_trip() {
    let home = Background::new();
    let (mut up, mut client) = start(&home, "databases 256");
    play(&mut client, "SELECT 16; SET k a; SELECT 255; SET k b; SAVE -> +OK; +OK; +OK; +OK; +OK");
    up.stop(SIGTERM);
    std::fs::remove_dir_all(home.home()).unwrap();
    let (_up, mut client) = start(&home, "databases 256");
    play(&mut client, "GET k; SELECT 16; GET k; SELECT 255; GET k -> nil; +OK; a; +OK; b");
}

#[test]
fn client_pause_holds_writes_until_it_ends() {
    let cluster = TestCluster::start(1);
    let [mut admin, mut writer] = [cluster.lb_client(); 2].map(|node| Redis::open(node).unwrap());
    play(
        &mut admin,
        "CLIENT NO-EVICT ON; CLIENT INFO -> flags=e\nCLIENT PAUSE 600000 WRITE -> +OK",
    );
    writer.send("INCR n\r\n").unwrap();
    eventually("the writer waits", PATIENCE, || match admin.ask("INFO clients") {
        info if info.contains("blocked_clients:1") => Ok(()),
        info => Err(info),
    });
    play(&mut admin, "GET n; CLIENT UNPAUSE -> nil; +OK");
    assert_eq!(writer.reply(), ":1");
    let began = std::time::Instant::now();
    play(&mut admin, "CLIENT PAUSE 200; GET n -> +OK; 1");
    assert!(began.elapsed().as_millis() >= 200);
}
