//! Tests connections that survive an idle timeout or a restart of their load balancer. A stopping
//! node has two seconds to hand them over.

use std::net::SocketAddr;
use std::{fs, thread};

use support::background::Background;
use support::certificates::{with_tls, write_certificates};
use support::resp::{Redis, ask_all, await_count};

#[test]
fn idle_timeout_does_not_apply_to_subscribers() {
    let home = Background::new();
    write_certificates(&home);
    fs::write(home.cwd().join("users"), "default:pw\nshop:pw:shop/:rw\n").unwrap();
    let options = "--auth-file users --tls-cert cert.pem --tls-key key.pem --threads 3";
    home.store(&format!("up --servers 1 --ip {} {options} --idle-timeout 2s", home.lb.ip()))
        .expect(0);
    let log_in = |name| {
        let mut client = with_tls(&home, home.lb);
        assert_eq!(client.call(&["AUTH", name, "pw"]), "+OK");
        client
    };
    let mut shop = log_in("shop");
    shop.expect(&[("PSUBSCRIBE *", "[psubscribe, *, :1]")]);
    let mut admin = log_in("default");
    admin.expect(&[("SUBSCRIBE other", "[subscribe, other, :1]")]);
    assert!(log_in("default").is_closed(), "it is idle");
    log_in("default").expect(&[("PUBLISH shop/a 2", ":1")]);
    assert_eq!(shop.reply(), "[pmessage, *, shop/a, 2]");
    admin.expect(&[("PING", "[pong, ]")]);
}

#[test]
fn load_balancer_restart_neither_drops_nor_repeats_messages() {
    let home = Background::new();
    fs::write(home.cwd().join("users"), "default:pw\nshop:pw:shop/:rw\n").unwrap();
    let up = format!("up --servers 1 --ip {} --auth-file users --threads 3", home.lb.ip());
    home.store(&up).expect(0);
    let log_in = |node, lines: &str| {
        let mut client = Redis::open(node).unwrap();
        assert!(!ask_all(&mut client, lines).contains("-ERR"));
        client
    };
    let mut listeners = [
        ("AUTH pw; SUBSCRIBE shop/n", "[message, shop/n"),
        ("HELLO 3 AUTH default pw; SUBSCRIBE shop/n", ">[message, shop/n"),
        ("AUTH shop pw; PSUBSCRIBE *", "[pmessage, *, shop/n"),
    ]
    .map(|(lines, start)| (log_in(home.lb, lines), start));
    // The server goes on publishing while the load balancer is away.
    let mut publisher = log_in(SocketAddr::new(home.lb.ip(), 7001), "AUTH pw");
    let mut sent = 0;
    thread::scope(|scope| {
        let restarts = scope.spawn(|| {
            for _ in 0..2 {
                home.store("restart lb-1").expect(0);
            }
        });
        while !restarts.is_finished() {
            ask_all(&mut publisher, &format!("PUBLISH other x; PUBLISH shop/n {sent}"));
            sent += 1;
        }
    });
    for (listener, start) in &mut listeners {
        for number in 0..sent {
            assert_eq!(listener.reply(), format!("{start}, {number}]"));
        }
    }
    let [(first, _), _, (shop, _)] = &mut listeners;
    first.expect(&[("UNSUBSCRIBE", "[unsubscribe, shop/n, :0]")]);
    await_count(&mut publisher, "shop/n", 1);

    // The next process has its own rules.
    fs::write(home.cwd().join("other"), "default:pw\nshop:pw:shop/own/:rw\n").unwrap();
    home.store("restart lb-1 --auth-file other").expect(0);
    assert!(shop.is_closed());
}

#[test]
fn load_balancer_restart_invalidates_the_cache_and_keeps_tracking() {
    const EVERYTHING: &str = ">[invalidate, nil]";
    let home = Background::new();
    fs::write(home.cwd().join("users"), "default:secret\nshop:pw:shop/:rw\n").unwrap();
    home.store(&format!("up --servers 1 --ip {} --auth-file users", home.lb.ip())).expect(0);
    let [mut admin, mut shop] = [(); 2].map(|()| Redis::open(home.lb).unwrap());
    admin.expect(&[("AUTH secret", "+OK"), ("SET shop/b 1", "+OK")]);
    shop.ask("HELLO 3 AUTH shop pw");
    shop.expect(&[("CLIENT TRACKING on", "+OK")]);
    home.store("restart lb-1").expect(0);
    assert_eq!(shop.reply(), EVERYTHING);
    shop.expect(&[("GET shop/b", "1")]);
    admin.expect(&[("DEL shop/b", ":1")]);
    assert_eq!(shop.reply(), ">[invalidate, [shop/b]]");
    shop.expect(&[("AUTH default secret", "+OK")]);
    assert_eq!(shop.reply(), EVERYTHING);
}
