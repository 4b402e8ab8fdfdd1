//! Tests `COMMANDLOG`, and the filters of `CLIENT LIST` and `CLIENT KILL`.

use support::cluster::TestCluster;
use support::resp::{Redis, ask_all};

#[test]
fn large_requests_and_replies_of_a_pipeline_are_logged_with_their_sizes() {
    let cluster = TestCluster::start(1);
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    let limits = "commandlog-request-larger-than 129 commandlog-reply-larger-than 100";
    client.expect(&[(&format!("CONFIG SET {limits} commandlog-large-reply-max-len 2"), "+OK")]);
    let [value, shorter] = [100, 99].map(|length| "x".repeat(length));
    ask_all(
        &mut client,
        &format!("SET a {shorter}; SET ab {value}; GET a; STRLEN a; GET ab; MGET a"),
    );
    client.expect(&[("COMMANDLOG LEN large-request", ":1"), ("COMMANDLOG LEN large-reply", ":2")]);
    let replies = client.ask("COMMANDLOG GET -1 large-reply");
    assert!(
        replies.contains(":110, [MGET, a]") && replies.contains(":108, [GET, ab]"),
        "{replies}"
    );
    assert!(client.ask("COMMANDLOG GET 1 large-request").contains(":129, [SET, ab, xx"));
    client.expect(&[
        ("CONFIG SET commandlog-reply-larger-than -1 commandlog-execution-slower-than 0", "+OK"),
        ("CONFIG GET slowlog-log-slower-than", "[slowlog-log-slower-than, 0]"),
        ("COMMANDLOG RESET large-reply", "+OK"),
        ("GET ab", &value),
        ("COMMANDLOG LEN large-reply", ":0"),
    ]);
    assert!(client.ask("COMMANDLOG GET 9 slow").contains("[GET, ab]"));
}

#[test]
fn filters_select_the_clients_that_match_all_of_them() {
    let cluster = TestCluster::start(1);
    let [mut admin, mut ada, mut bob] = [(); 3].map(|()| Redis::open(cluster.lb_client()).unwrap());
    ask_all(&mut admin, "CLIENT SETNAME admin");
    ask_all(
        &mut ada,
        "CLIENT SETNAME ada; CLIENT SETINFO lib-name py; CLIENT CAPA redirect; SELECT 2",
    );
    ask_all(&mut bob, "CLIENT SETNAME bob; CLIENT SETINFO lib-ver 7; CLIENT NO-TOUCH on");
    let id = &bob.ask("CLIENT ID")[1..];
    let own = admin.ask("CLIENT INFO");
    let ip = own.split(" addr=").nth(1).unwrap().split(':').next().unwrap();
    for (filter, expected) in [
        ("NAME ada", "ada"),
        ("NOT-NAME ada SKIPME yes", "bob"),
        ("LIB-NAME py DB 2 CAPA r", "ada"),
        ("LIB-NAME py NOT-DB 2", ""),
        ("LIB-VER 7", "bob"),
        ("NOT-CAPA r FLAGS N", "admin"),
        ("FLAGS T", "bob"),
        ("NOT-FLAGS Tx TYPE normal", "admin ada bob"),
        (&format!("ID 1 {id} USER default"), "bob"),
        (&format!("NOT-ID {id} IP {ip}"), "admin ada"),
        (&format!("NOT-IP {ip}"), ""),
        ("IDLE 9000", ""),
    ] {
        let list = admin.ask(&format!("CLIENT LIST {filter}"));
        let names = list.split(' ').filter_map(|field| field.strip_prefix("name="));
        let names: Vec<_> = names.filter(|name| !name.is_empty()).collect();
        assert_eq!(names.join(" "), expected, "{filter}");
    }
    admin.expect(&[
        ("CLIENT KILL NOT-USER defualt", "-ERR No such user 'defualt'"),
        ("CLIENT KILL NOT-USER default", ":0"),
        (&format!("CLIENT KILL ID {id} ID 1"), ":0"),
        ("CLIENT KILL NOT-LIB-NAME py NAME bob", ":1"),
    ]);
    assert!(bob.is_closed() && ada.ask("CLIENT INFO").contains(" capa=r "));
}
