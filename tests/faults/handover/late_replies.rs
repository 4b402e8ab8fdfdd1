//! Tests that a restart is invisible to clients that are waiting for a slow script or have not sent
//! anything yet.

use std::time::Duration;

use support::background::Background;
use support::cluster::PATIENCE;
use support::eventually;
use support::foreground::Foreground;
use support::process::{command, store_program};
use support::resp::{self, Redis};

const SCRIPT_RUNS_FOR: Duration = Duration::from_millis(4500);

fn restart_behind_a_script(start: &str, node: &str) {
    let home = Background::new();
    let line = format!("{start} --ip {} --port {} --threads 1", home.lb.ip(), home.lb.port());
    let up = Foreground::start(&mut command(
        store_program(),
        home.cwd(),
        &Vec::from_iter(line.split(' ')),
    ));
    up.wait_until_ready();
    let status: serde_json::Value = home.store("status --json").out.parse().unwrap();
    let server = status["servers"]["srv-1"]["client"].as_str().unwrap().parse().unwrap();
    let open = || Redis::open(home.lb).unwrap();
    let [mut slow, mut silent, mut hesitant] = [(); 3].map(|()| open());
    hesitant.send("PI").unwrap();
    slow.expect(&[("RPUSH jobs mail", ":1")]);
    slow.send(resp::command(&["EVAL", "while true do end", "0"])).unwrap();
    slow.send("INCR after\r\n").unwrap();
    let waiting = [
        ("INCR a\r\n", &[":1"][..]),
        ("MULTI\r\nINCR b\r\nEXEC\r\n", &["+OK", "+QUEUED", "[:1]"]),
        ("INCR c\r\nSELECT 1\r\nINCR c\r\n", &[":1", "+OK", ":1"]),
        ("BLPOP jobs 30\r\n", &["[jobs, mail]"]),
    ];
    let waiting = waiting.map(|(requests, replies)| {
        let mut client = open();
        client.expect(&[("LLEN jobs", ":1")]);
        client.send(requests).unwrap();
        (client, replies)
    });

    std::thread::scope(|scope| {
        scope.spawn(|| home.store(&format!("restart {node} --force")).expect(0));
        std::thread::sleep(SCRIPT_RUNS_FOR);
        eventually("the script is killed", PATIENCE, || {
            let reply = Redis::open(server).map_err(|error| error.to_string())?.ask("SCRIPT KILL");
            if reply == "+OK" { Ok(()) } else { Err(reply) }
        });
    });
    for (mut client, replies) in waiting {
        assert_eq!(Vec::from_iter(replies.iter().map(|_| client.reply())), replies);
        client.expect(&[("PING", "+PONG")]);
    }
    let ended = slow.reply();
    assert!(ended.contains("killed"), "{ended}");
    assert_eq!(slow.reply(), ":1");
    silent.expect(&[("PING", "+PONG")]);
    hesitant.send("NG\r\n").unwrap();
    assert_eq!(hesitant.reply(), "+PONG");
}

#[test]
fn a_load_balancer_waits_for_late_replies() {
    restart_behind_a_script("up --foreground --servers 1", "lb-1");
    restart_behind_a_script("redis-server", "lb-1");
}

#[test]
fn clients_wait_for_the_server_of_a_single_host() {
    restart_behind_a_script("redis-server", "srv-1");
}
