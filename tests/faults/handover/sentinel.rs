//! Sentinel's protocol.

use std::{fs, thread};

use super::{at, up, wait_for};
use support::background::Background;
use support::resp::Redis;

const ASK: &str = "SENTINEL get-master-addr-by-name mymaster";

#[test]
fn each_load_balancer_names_itself_until_it_stops() {
    let home = Background::new();
    let ip = home.lb.ip();
    up(&home, "--sentinel-port 26379");
    home.store("addlb --name lb-2 --cport 5012 --sport 5011 --sentinel-port 26380").expect(0);
    let open = |port| Redis::open(at(&home, port)).unwrap();
    let mut second = open(26380);
    let mut subscriber = open(26379);
    wait_for(&mut subscriber, "SENTINEL sentinels mymaster", "port, 26380");
    subscriber.expect(&[("SUBSCRIBE +switch-master", "[subscribe, +switch-master, :1]")]);
    home.store("restart lb-1").expect(0);
    assert!(subscriber.is_closed(), "a restart is no switch");

    let [mut resp2, mut resp3] = [26379; 2].map(open);
    wait_for(&mut resp2, "SENTINEL masters", "num-other-sentinels, 1");
    resp2.expect(&[(ASK, &format!("[{ip}, 5002]")), ("ROLE", "[sentinel, [mymaster]]")]);
    resp2.ask("SUBSCRIBE +switch-master");
    assert!(resp3.ask("HELLO 3").ends_with("mode, sentinel, modules, []]"));
    assert!(resp3.ask("SENTINEL master mymaster").starts_with("%[name, mymaster, ip, "));
    resp3.ask("PSUBSCRIBE *");
    // The open transaction makes the drain last, so a question arrives during it.
    let mut slow = open(5002);
    slow.ask("MULTI");
    let mut asker = open(26379);
    let own = format!("[{ip}, 5002]");
    thread::scope(|scope| {
        scope.spawn(|| {
            while asker.send(format!("{ASK}\r\n")).is_ok()
                && let Ok((master, _)) = asker.reply_with_bytes()
            {
                assert_eq!(master, own, "its client would move back after the next start");
            }
        });
        home.store("stop lb-1").expect(0);
    });
    let switch = format!("+switch-master, mymaster {ip} 5002 {ip} 5012]");
    assert_eq!(resp2.reply(), format!("[message, {switch}"));
    assert_eq!(resp3.reply(), format!(">[pmessage, *, {switch}"));
    home.store("start lb-1").expect(0);
    second.expect(&[(ASK, &format!("[{ip}, 5012]"))]);

    home.store("config set sentinel-name a,b").expect(2).complains("letters");
    home.store("config set sentinel-name jobs").expect(0);
    wait_for(&mut second, "INFO", &format!("name=jobs,status=ok,address={ip}:5012,"));
    second.expect(&[
        (ASK, "nil"),
        ("SENTINEL slaves mymaster", "-ERR No such master with that name"),
    ]);
    home.store("stop srv-1").expect(0);
    wait_for(&mut second, "SENTINEL master jobs", "flags, s_down,master");
    second.expect(&[("SENTINEL get-master-addr-by-name jobs", "nil")]);
}

#[test]
fn a_sentinel_has_the_users_of_the_client_port_and_no_data() {
    let home = Background::new();
    fs::write(home.cwd().join("users"), "ada:one\nbob:two:shop/:r").unwrap();
    up(&home, "--sentinel-port 26379 --auth-file users");
    let open = || Redis::open(at(&home, 26379)).unwrap();
    let mut bob = open();
    for (line, start) in [
        (ASK, "-NOAUTH"),
        ("INFO", "-NOAUTH"),
        ("SUBSCRIBE +switch-master", "-NOAUTH"),
        ("AUTH bob one", "-WRONGPASS"),
        ("HELLO 2 AUTH bob two", "[server, redis"),
        (ASK, "[127."),
        ("RESET", "+RESET"),
        (ASK, "-NOAUTH"),
        ("AUTH bob two", "+OK"),
        ("CLIENT SETINFO lib-name mine", "+OK"),
        ("GET shop/a", "-ERR unknown command 'get'"),
        ("SENTINEL master", "-ERR wrong number of arguments for 'sentinel|master'"),
        ("SENTINEL failover mymaster", "-ERR a load balancer is not managed"),
        ("SUBSCRIBE +switch-master", "[subscribe"),
        ("PING", "[pong"),
    ] {
        let reply = bob.ask(line);
        assert!(reply.starts_with(start), "{line}: {reply}");
    }
    // Clients check the role of their master, whatever their rights are.
    let mut data = Redis::open(home.lb).unwrap();
    data.expect(&[("AUTH bob two", "+OK")]);
    assert!(data.ask("ROLE").starts_with("[master") && data.ask("INFO").contains("role:master"));
    let mut greedy = open();
    greedy.expect(&[("AUTH ada one", "+OK")]);
    greedy.send("*2\r\n$4\r\nPING\r\n$100000\r\n").unwrap();
    assert!(greedy.reply().starts_with("-ERR too long") && greedy.is_closed());
    home.store("user remove bob").expect(0);
    assert!(bob.is_closed());
}
