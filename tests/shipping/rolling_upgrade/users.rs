//! Checks that earlier releases grant no extra access to a user who has two passwords or newer
//! kinds of permissions.

use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::ports::free_port;
use support::process::run;
use support::releases::Release;
use support::resp::Redis;

pub(super) fn give_a_second_password(from: Release) {
    let Some(old) = from.programs() else { return };
    let mut cluster = TestCluster::empty(2);
    cluster.start_lb_as(&old.prefix(), "--http off");
    for (name, program) in [("srv-1", old.prefix()), ("srv-2", Vec::new())] {
        let ports = format!("--cport {} --sport {}", free_port(), free_port());
        cluster.start_server_as(&program, name, &ports);
    }
    cluster.wait_for_servers(2);
    for password in ["one", "two"] {
        std::fs::write(cluster.cwd().join(password), password).unwrap();
    }
    let lb = cluster.lb_client();
    let accepted =
        || ["one", "two"].map(|it| Redis::open(lb).unwrap().call(&["AUTH", "app", it]) == "+OK");
    let succeeds = |cluster: &TestCluster, line: &str, text: &str| {
        eventually(line, PATIENCE, || match cluster.store(line) {
            done if done.code == 0 || done.err.contains(text) => Ok(()),
            failed => Err(failed.err),
        });
    };
    cluster.store("user add app --password-file one").expect(0);
    let mut client = Redis::open(lb).unwrap();
    client.expect(&[("AUTH app one", "+OK"), ("SET a 1", "+OK")]);
    cluster.store("user set app --read-only").expect(0);
    assert!(
        client.send("SET a 2\r\n").is_err()
            || !client.reply_with_bytes().is_ok_and(|it| it.0 == "+OK")
    );

    let rotate = "user passwd app --keep-old --password-file two";
    for leader in ["srv-1", "srv-2"] {
        succeeds(&cluster, &format!("transfer {leader}"), "already");
        cluster.store(rotate).expect(1).complains("older program");
    }
    assert_eq!(accepted(), [true, false]);
    cluster.stop("srv-1");
    cluster.start_server_as(&[], "srv-1", "");
    succeeds(&cluster, rotate, "two passwords already");
    assert_eq!(accepted(), [true, true]);
    let dir = cluster.home().display().to_string();
    run(&old.store, cluster.cwd(), &["user", "remove", "app", "--dir", &dir]).expect(0);
    assert_eq!(accepted(), [false, false]);
}

pub(super) fn add_a_user_with_rules(from: Release) {
    let Some(old) = from.programs() else { return };
    let mut cluster = TestCluster::empty(2);
    cluster.start_lb_as(&old.prefix(), "--http off");
    for (name, program) in [("srv-1", old.prefix()), ("srv-2", Vec::new())] {
        let ports = format!("--cport {} --sport {}", free_port(), free_port());
        cluster.start_server_as(&program, name, &ports);
    }
    cluster.wait_for_servers(2);
    let ask =
        |node, line: &str| Redis::open(node).unwrap().try_call(&Vec::from_iter(line.split(' ')));
    let gets = |node, line: &str, start: &str| {
        eventually(line, PATIENCE, || match ask(node, line) {
            Ok(reply) if reply.starts_with(start) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    let new = cluster.client_address("srv-2");
    let add = "ACL SETUSER app on >pw ~a +get";
    gets(new, "CONFIG SET appendonly yes maxmemory 8mb", "+OK");
    let refusal = ask(new, add).unwrap();
    assert!(refusal.starts_with("-STORELIMIT"), "{refusal}");
    cluster.stop("srv-1");
    cluster.start_server_as(&[], "srv-1", "");
    gets(new, add, "+OK");
    gets(cluster.lb_client(), "GET b", "-NOAUTH");
    assert!(ask(cluster.lb_client(), "AUTH app pw").unwrap().starts_with("-WRONGPASS"));
    assert_eq!(ask(new, "AUTH app pw").unwrap(), "+OK");
}
