//! `store restart` with the nodes of an earlier release.

use support::background::Background;
use support::certificates::write_certificates;
use support::process::run;
use support::releases::Release;
use support::resp::Redis;

pub(super) fn restart_all(from: Release) {
    let Some(old) = from.programs() else { return };
    let home = Background::new();
    let ip = home.lb.ip().to_string();
    run(&old.store, home.cwd(), &["up", "--servers", "1", "--ip", &ip]).expect(0);
    home.client("set kept 1").expect(0);
    home.store("restart --all --force").expect(0).says("Restarted: srv-1, lb-1.");
    home.client("get kept").expect(0).says("kept 1");
}

/// Upgrades from a release that served only `tls-port`.
pub(super) fn keep_the_plain_port_closed(from: Release) {
    let Some(old) = from.programs() else { return };
    let home = Background::new();
    write_certificates(&home);
    let line = format!(
        "redis-server --daemonize yes --bind {} --port 6379 --tls-port 6380 --tls-cert-file cert.pem \
         --tls-key-file key.pem --tls-ca-cert-file clients.pem --databases 1000 --appendonly true",
        home.lb.ip()
    );
    let plain = || Redis::open((home.lb.ip(), 6379).into());
    run(&old.store, home.cwd(), &Vec::from_iter(line.split(' '))).expect(0);
    for _ in 0..2 {
        assert!(plain().is_err());
        home.store("down").expect(0);
        home.store(&line).expect(0).complains("--plain-port 6379 opens it");
    }
    assert!(plain().is_err());
    home.store("down").expect(0);
    home.store(&format!("{line} --plain-port 6379")).expect(0);
    plain().unwrap().expect(&[("SET a 1", "+OK")]);
}
