//! Tests `redis://` and `rediss://` URLs, which specify a cluster, login and database. No message
//! may reveal the password.

use std::fs;

use client::transaction::Reply;
use client::{Cluster, Options};
use support::background::Background;
use support::certificates::write_certificates;
use support::cluster::PATIENCE;
use support::process::{Finished, client_program, command, store_program};
use support::timeouts::until_answered;

/// A cluster of one server with two users.
fn cluster(options: &str) -> Background {
    let home = Background::new();
    write_certificates(&home);
    fs::write(home.cwd().join("users"), "default:hunter2\nada:a,hunter2@/\n").unwrap();
    let ip = home.lb.ip();
    home.store(&format!("up --servers 1 --ip {ip} --auth-file users {options}")).expect(0);
    home
}

/// Runs a line in a folder without the cluster key.
fn typed(home: &Background, variables: &[(&str, &str)], line: &str) -> Finished {
    let away = home.cwd().join("away");
    fs::create_dir_all(&away).unwrap();
    let words: Vec<_> = line.split(' ').collect();
    let program = if words[0] == "store" { store_program() } else { client_program() };
    let done = until_answered(command(program, &away, &words[1..]).envs(variables.iter().copied()));
    assert!(!done.out.contains("hunter") && !done.err.contains("hunter"), "{done:?}");
    done
}

#[test]
fn url_supplies_the_login_and_database() {
    let home = cluster("");
    let lb = home.lb;
    let url = format!("redis://ada:a%2Chunter2%40%2F@{lb}/3");
    let with_url = |line: &str| typed(&home, &[("STORE_LB", &url)], line);
    with_url("client --timeout 60s set color blue").expect(0);
    for option in [
        format!("--lb redis://:hunter2@{lb}/3"),
        format!("--lb redis://ada:a,hunter2@/@{lb}/3,{lb}"),
        format!("--server redis://hunter2@{lb}/5 --db 3"),
    ] {
        with_url(&format!("client --timeout 60s {option} get color")).expect(0).says("blue");
    }
    with_url("client --timeout 60s --db 0 get color").expect(1).complains("not found");
    with_url("store status").expect(0).says("srv-1");
    with_url(&format!("store status --lb redis://:hunter2@{lb}")).expect(0).says("srv-1");
    with_url(&format!("client --timeout 60s --lb redis://:hunter3@{lb} get color"))
        .expect(3)
        .complains("login");
    with_url("client dump").expect(2).complains("all databases");
    with_url(&format!("store migrate --from {url}")).expect(2).complains("keeps its database");

    let options = Options { deadline: PATIENCE, ..Options::default() };
    let (store, db) = Cluster::from_url(&url, options).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let reply = runtime.block_on(store.command_in_database(db, ["STRLEN", "color"]));
    assert_eq!(reply.unwrap(), Reply::Integer(4));
    assert!(!format!("{store:?}").contains("hunter"));
}

#[test]
fn rediss_trusts_system_or_specified_certificate_authorities() {
    let home = cluster("--tls-cert cert.pem --tls-key key.pem");
    let url = format!("rediss://:hunter2@{}", home.lb);
    let trusting = |file, line| typed(&home, &[("STORE_LB", &url), ("SSL_CERT_FILE", file)], line);
    trusting("../ca.pem", "client --timeout 60s set a 1").expect(0);
    trusting("../ca.pem", "store status").expect(0).says("srv-1");
    trusting("../clients.pem", "client --timeout 60s get a").expect(3).complains("does not trust");
    trusting("../clients.pem", "client --timeout 60s --tls-ca ../ca.pem get a").expect(0);
    trusting("missing.pem", "store status").expect(2).complains("missing.pem");
}

#[test]
fn invalid_url_is_rejected_without_revealing_its_password() {
    let home = Background::new();
    let url = format!("redis://ada:hunter2@{}", home.lb);
    fs::write(home.cwd().join("store.toml"), format!("join = \"{url}\"\n")).unwrap();
    for (line, why) in [
        ("client --lb URL/256 get a", "from 0 to 255"),
        ("client --lb URL?password=hunter2 get a", "no options"),
        ("client --lb URL/1,URL/2 get a", "the same scheme"),
        ("client --lb redis://ada:hunter2 get a", "no host"),
        ("client URL get a", "redis://***@"),
        ("store status URL", "redis://***@"),
        ("store status --lb xURL", "has a user"),
        ("store backup a.backup --from URL", "listens for other servers"),
        ("store addsrv --join URL", "STORE_LB"),
        ("store addsrv --config ../store.toml", "STORE_LB"),
    ] {
        typed(&home, &[], &line.replace("URL", &url)).expect(2).complains(why);
    }
    typed(&home, &[("STORE_JOIN", &url)], "store addsrv").expect(2).complains("STORE_LB");
}
