//! Tests changing the passwords and permissions of connected users.

use std::fs;

use support::background::Background;
use support::cluster::PATIENCE;
use support::eventually;
use support::process::{command, store_program};
use support::resp::Redis;
use support::timeouts::until_answered;

/// A cluster with the user `app`, whose password is `one`. Each password is in a file of its name.
fn with_user(rights: &str) -> Background {
    let home = Background::new();
    home.up(1);
    for password in ["one", "two", "three"] {
        fs::write(home.cwd().join(password), password).unwrap();
        fs::write(home.cwd().join(format!("{password}.login")), format!("app:{password}")).unwrap();
    }
    home.store(&format!("user add app --password-file one {rights}")).expect(0);
    home
}

fn log_in(home: &Background, password: &str) -> Option<Redis> {
    let mut client = Redis::open(home.lb).unwrap();
    match client.call(&["AUTH", "app", password]) {
        reply if reply.starts_with("-WRONGPASS") => None,
        reply => {
            assert_eq!(reply, "+OK");
            Some(client)
        }
    }
}

#[test]
fn two_passwords_work_during_a_rotation() {
    let home = with_user("");
    let accepted = || ["one", "two"].map(|password| log_in(&home, password).is_some());
    let rotate = |to: &str| home.store(&format!("user passwd app --keep-old --password-file {to}"));
    rotate("two").expect(0).says("`store user passwd app --drop-old`");
    rotate("three").expect(1).complains("two passwords already");
    home.store("down").expect(0);
    home.up(1);
    assert_eq!(accepted(), [true, true]);
    home.store("user list --json").expect(0).says(r#""passwords":2"#);
    assert_eq!(home.store("config get users").out, "1\n");

    let mut early = log_in(&home, "one").unwrap();
    for _ in 0..2 {
        home.store("user passwd app --drop-old").expect(0);
    }
    assert_eq!(accepted(), [false, true]);
    assert_eq!(early.ask("SET a 1"), "+OK");
    // Other rights are not for a password that has ended.
    home.store("user set app --read-only").expect(0);
    assert!(early.is_closed());

    rotate("one").expect(0);
    home.store("user passwd app --password-file three").expect(0);
    assert_eq!(accepted(), [false, false]);
    rotate("one").expect(0);
    home.store("user remove app").expect(0).says("No users are left");
    assert!(log_in(&home, "three").is_none());
}

#[test]
fn permission_changes_reach_open_connections_of_both_passwords() {
    let home = with_user("--prefix shop:");
    home.client("--login one.login ping --timeout 30s").expect(0).says("answers in");
    home.client("--login one.login ping other").expect(1).complains("not permitted");
    home.store("user passwd app --keep-old --password-file two").expect(0);
    let mut clients = ["one", "two"].map(|password| log_in(&home, password).unwrap());
    let [mut waiter, mut subscriber] = ["one"; 2].map(|password| log_in(&home, password).unwrap());
    assert!(subscriber.ask("SUBSCRIBE shop:news").contains("subscribe"));
    waiter.send("BLPOP shop:jobs 0\r\n").unwrap();
    eventually("it waits", PATIENCE, || {
        let info = clients[0].ask("INFO clients");
        info.contains("blocked_clients:1").ok_or(info)
    });
    for (rights, allowed) in [
        ("--read-only", [true, false, false]),
        ("--prefix=", [true, false, true]),
        ("--read-write", [true, true, true]),
        ("--prefix shop:*", [false, false, false]),
    ] {
        let set = home.store(&format!("user set app {rights}")).expect(0);
        assert_eq!(set.err.contains("a prefix is not a pattern"), rights.contains('*'));
        for client in &mut clients {
            let replies = ["GET shop:a", "SET shop:a 1", "GET b"].map(|line| client.ask(line));
            assert_eq!(replies.map(|reply| !reply.starts_with("-NOPERM")), allowed, "{rights}");
        }
    }
    assert!(waiter.reply().starts_with("-NOPERM") && subscriber.is_closed());
    for wrong in ["set app", "passwd app --read-only", "add b --keep-old"] {
        home.store(&format!("user {wrong}")).expect(2);
    }
    fs::write(home.cwd().join("users"), "filed:pw:shop*:rw").unwrap();
    home.store("config set auth-file users")
        .expect(0)
        .complains("line 1: a prefix is not a pattern");
    home.store("user set filed --read-only").expect(1).complains("change it there");
}

#[test]
fn cluster_key_takes_precedence_over_client_variables() {
    let home = with_user("--read-only");
    let with = |variable, file, words: &[&str]| {
        until_answered(command(store_program(), home.cwd(), words).env(variable, file))
    };
    let authority = rcgen::generate_simple_self_signed(["other".to_owned()]).unwrap();
    fs::write(home.cwd().join("ca.pem"), authority.cert.pem()).unwrap();
    for (variable, file) in [
        ("STORE_LOGIN", "two.login"),
        ("STORE_LOGIN", "one.login"),
        ("STORE_LOGIN", "missing"),
        ("STORE_TLS_CA", "ca.pem"),
    ] {
        with(variable, file, &["status"]).expect(0);
        with(variable, file, &["up", "--servers", "1"]).expect(0).says("STORED");
    }
    // With the key of another cluster, the login counts.
    fs::create_dir(home.cwd().join("other")).unwrap();
    fs::write(home.cwd().join("other/cluster.key"), "5a".repeat(32)).unwrap();
    let status = ["status", "--dir", "other", "--lb", &home.lb.to_string()];
    home.client("--login one.login ping --timeout 30s").expect(0);
    with("STORE_LOGIN", "one.login", &status).expect(0);
    with("STORE_LOGIN", "two.login", &status).expect(3);
}

#[test]
fn login_as_default_stays_valid_when_that_user_is_added() {
    let home = Background::new();
    home.up(1);
    let logins = ["AUTH default secret", "HELLO 2 AUTH default secret", "AUTH default wrong"];
    let [mut plain, mut greeting, mut wrong] = logins.map(|login| {
        let mut client = Redis::open(home.lb).unwrap();
        assert!(!client.ask(login).starts_with('-'), "{login}");
        client
    });
    fs::write(home.cwd().join("password"), "secret").unwrap();
    home.store("user add default --password-file password").expect(0);
    assert!(wrong.is_closed());
    plain.expect(&[("INCR n", ":1")]);
    greeting.expect(&[("INCR n", ":2")]);
}
