//! Tests what a cluster receives, and what it must already have, when it becomes a shard.

use std::fs;

use super::Deployment;

#[test]
fn a_new_shard_receives_the_users_functions_and_settings() {
    let deployment = Deployment::start("--requirepass secret --keep 5");
    let home = &deployment.0;
    fs::write(home.cwd().join("password"), "pw").unwrap();
    home.store("user add shop --prefix shop: --password-file password").expect(0);
    home.store("config set max-item-size 2m").expect(0);
    let place = home.cwd().join("scheduled").display().to_string();
    home.store(&format!("config set backup-to {place}")).expect(0);
    let mut first = deployment.connect(1);
    first.expect(&[
        ("AUTH secret", "+OK"),
        ("SET foo 1", "+OK"),
        ("ACL SETUSER app on >pw ~f* +@read", "+OK"),
        ("ACL SETUSER default -keys", "+OK"),
        ("CONFIG SET maxmemory 100mb timeout 600", "+OK"),
        ("CONFIG SET maxmemory-policy allkeys-lru notify-keyspace-events Ex", "+OK"),
    ]);
    let library = "#!lua name=jobs\nredis.register_function('one', function() return 1 end)";
    assert_eq!(first.call(&["FUNCTION", "LOAD", library]), "jobs");

    start_cluster(&deployment, "--requirepass secret");
    home.store(&format!("shards add {}", deployment.address(2))).expect(0);
    home.store("shards move --database 0 --to 2").expect(0);
    assert!(deployment.accepts(2, "shop pw"));
    let mut second = deployment.connect(2);
    second.expect(&[("AUTH app pw", "+OK"), ("GET foo", "1")]);
    assert!(second.ask("SET foo 2").starts_with("-NOPERM"));
    second.expect(&[
        ("AUTH secret", "+OK"),
        ("FCALL one 0", ":1"),
        ("CONFIG GET timeout", "[timeout, 600]"),
        ("CONFIG GET maxmemory", "[maxmemory, 104857600]"),
        ("CONFIG GET maxmemory-policy", "[maxmemory-policy, allkeys-lru]"),
        ("CONFIG GET notify-keyspace-events", "[notify-keyspace-events, xE]"),
    ]);
    home.store("config get backup-to --shard 2").expect(0).says(&format!("{place}/shard-2"));
    deployment.await_no_difference();

    // Each value has kept its source, so the same commands can change it on both shards.
    second.expect(&[("CONFIG SET maxmemory 200mb", "+OK")]);
    home.store("restart --all --force --keep 7 --dir second").expect(0);
    deployment.await_difference("keep");
}

#[test]
fn a_removed_shard_that_is_added_again_receives_what_it_has_missed() {
    let deployment = Deployment::with_three_databases();
    deployment.0.store("shards remove 2").expect(0);
    let mut client = deployment.connect(1);
    let library = "#!lua name=jobs\nredis.register_function('one', function() return 1 end)";
    assert_eq!(client.call(&["FUNCTION", "LOAD", library]), "jobs");
    client
        .expect(&[("ACL SETUSER app on >pw ~* +@read", "+OK"), ("CONFIG SET timeout 600", "+OK")]);

    deployment.0.store(&format!("shards add {}", deployment.address(2))).expect(0);
    deployment.await_no_difference();
    deployment.give_database(3, 2);
    deployment.select(1, 3).expect(&[("FCALL one 0", ":1")]);
}

#[test]
fn a_cluster_with_another_password_is_refused_and_left_unchanged() {
    let deployment = Deployment::start("--requirepass secret");
    let home = &deployment.0;
    home.store("config set keep 5").expect(0);
    let add = format!("shards add {}", deployment.address(2));
    for (options, why) in [("", "requires a login"), ("--requirepass other", "another password")] {
        start_cluster(&deployment, options);
        home.store(&add).expect(1).complains(why);
        home.store(&deployment.form(&[1, 2])).expect(1).complains(why);
        home.store("config get keep --dir second").expect(0).says("24");
        home.store("down --dir second").expect(0);
    }
    deployment.connect(1).expect(&[("AUTH secret", "+OK"), ("SET foo 1", "+OK")]);
    start_cluster(&deployment, "--requirepass secret");
    home.store(&add).expect(0);
}

/// Starts a separate cluster with the ports of the second shard.
fn start_cluster(deployment: &Deployment, options: &str) {
    deployment.share_key("second");
    let address = deployment.address(2);
    let (ip, port) = (address.ip(), address.port());
    let ports = format!("--ip {ip} --cport {port} --sport {} --http off", port - 1);
    deployment.0.store(&format!("up --dir second --servers 1 {ports} {options}")).expect(0);
}
