//! Tests mistaken recoveries, which create a rival copy of a cluster that is still running. The
//! hosts can reach only each other's UDP ports 5001 and 6001.

use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::PATIENCE;
use support::eventually;
use support::process::finish;
use support::regions::{CUT, FAR, FIRST, Regions};

const GAVE_WAY: &str = "so it serves no more";

fn start(standbys: usize) -> Option<Regions> {
    let regions =
        support::has(&["redis-cli"], "two regions").then(|| Regions::start(standbys))??;
    for host in 0..regions.second.end {
        firewall(&regions, host, "");
    }
    Some(regions)
}

/// Lets only the guide's ports in, after the `first` rule.
fn firewall(regions: &Regions, host: usize, first: &str) {
    let rules = format!(
        "add table ip guide; delete table ip guide; table ip guide {{ chain input {{ \
         type filter hook input priority 0; policy drop; iif lo accept; {first} \
         udp dport {{ 5001, 6001 }} accept; udp sport {{ 5001, 6001 }} accept; }}; }}"
    );
    finish(regions.command(host, "nft", "").arg(rules)).expect(0);
}

fn stop(regions: &mut Regions, host: usize) {
    regions.running.remove(&host).unwrap().stop(Signal::SIGTERM);
}

fn restart(regions: &mut Regions, host: usize) {
    regions.start_host(host);
    regions.running[&host].wait_until_ready();
}

fn folder(regions: &Regions, host: usize) -> String {
    format!("store-data/{}", regions.name(host))
}

/// Writes so many times, and waits until the `standbys` have that.
fn write(regions: &Regions, count: usize, standbys: &[usize]) {
    let pipe = format!("yes incr n | head -{count} | redis-cli -h {} --pipe", regions.ip(0));
    finish(regions.command(0, "sh", "-c").arg(pipe)).expect(0).says("errors: 0");
    for &host in standbys {
        regions
            .store(host, &format!("backup copy-{count} --from {}", folder(regions, host)))
            .expect(0);
    }
}

/// Waits until a host has given way. Its process ends, so no port of it passes for alive.
fn await_end(regions: &mut Regions, host: usize) {
    regions.running[&host].says(GAVE_WAY);
    assert_eq!(regions.running.remove(&host).unwrap().process.end().code(), Some(1));
}

/// Waits for the finding that a rival has so many writes. Returns that rival's host.
fn await_finding(regions: &Regions, host: usize, writes: u64) -> usize {
    eventually("the finding", PATIENCE, || {
        let text = regions.store(host, "status --json").out;
        let status: Value = serde_json::from_str(&text).unwrap_or_default();
        let rival = &status["stopped_rivals"][0];
        let named = (0..regions.second.end).find(|it| rival["server"] == regions.name(*it));
        named.filter(|_| rival["writes"] == writes && text.contains("rival-stopped")).ok_or(text)
    })
}

/// Rehearses with a stopped host, serves the copy, and returns its reply to a write.
fn rehearse(regions: &Regions, host: usize) -> String {
    let recover = format!("recover {} --rehearse", folder(regions, host));
    let serve = "up --servers 1 --dir rehearsal-data";
    regions.store(host, &recover).expect(0).says(serve);
    regions.store(host, &recover).expect(1).complains("--into");
    let keys = "store-data/cluster.key rehearsal-data/cluster.key";
    finish(&mut regions.command(host, "cmp", keys)).expect(1);
    let served = regions.store(host, serve);
    let reply = finish(&mut regions.command(host, "redis-cli", "-p 5002 incr n"));
    regions.store(host, "down --dir rehearsal-data").expect(0);
    served.expect(0);
    reply.out
}

#[test]
fn a_standby_that_is_still_copying_is_not_recovered() {
    let Some(mut regions) = start(1) else { return };
    stop(&mut regions, 3);
    write(&regions, 41, &[]);
    finish(&mut regions.command(3, "mv", "store-data old")).expect(0);
    // The load balancers admit it, but no entry arrives.
    firewall(&regions, 3, "udp sport 6001 drop;");
    regions.start_host(3);
    regions.running[&3].says("taken into a cluster");
    stop(&mut regions, 3);
    firewall(&regions, 3, "");
    regions.recover(3).expect(1).complains("still answers");
    regions.connect(CUT);
    regions.recover(3).expect(1).complains("never caught up");
}

#[test]
fn neither_a_rehearsal_nor_an_unused_copy_stops_production() {
    let Some(mut regions) = start(1) else { return };
    regions.store(3, "doctor").expect(0).says("but not by TCP");
    write(&regions, 5, &[3]);
    stop(&mut regions, 3);
    assert_eq!(rehearse(&regions, 3), "6\n");
    restart(&mut regions, 3);
    // The copy will remove this field by itself, which is no client's write.
    assert_eq!(regions.redis(0, "hset hash stays 1 expires 2"), "2\n");
    assert_eq!(regions.redis(0, "hexpire hash 3 fields 1 expires"), "1\n");
    write(&regions, 1, &[3]);

    regions.connect(CUT);
    stop(&mut regions, 3);
    regions.recover(3).expect(0);
    restart(&mut regions, 3);
    write(&regions, 109, &[]);
    assert_eq!(regions.redis(3, "blpop nothing 3"), "\n");
    assert_eq!(regions.redis(3, "get n"), "6\n");
    regions.connect(FAR);
    await_end(&mut regions, 3);
    assert_eq!(await_finding(&regions, 0, 0), 3);
    FIRST.for_each(|host| assert_eq!(regions.redis(host, "get n"), "115\n"));
    finish(&mut regions.command(3, "mv", "store-data old")).expect(0);
    restart(&mut regions, 3);
    regions.store(0, "clear-rivals").expect(0);
    assert!(!regions.store(0, "status").out.contains("rival"));
}

#[test]
fn copy_with_a_write_survives_and_reports_the_writes_it_lacks() {
    let Some(mut regions) = start(1) else { return };
    write(&regions, 436, &[3]);
    regions.connect(CUT);
    stop(&mut regions, 3);
    regions.recover(3).expect(0);
    restart(&mut regions, 3);
    assert_eq!(regions.redis(3, "del n"), "1\n");
    write(&regions, 109, &[]);
    stop(&mut regions, 3);
    restart(&mut regions, 3);
    regions.connect(FAR);
    FIRST.for_each(|host| await_end(&mut regions, host));
    await_finding(&regions, 3, 109);
    stop(&mut regions, 3);
    restart(&mut regions, 3);
    let host = await_finding(&regions, 3, 109);
    regions.store(3, "doctor").expect(1).says("has 109 writes");
    regions.store(host, &format!("log {}", folder(&regions, host))).expect(0).says("n 545");
    regions.recover(host).expect(1).complains("has already been recovered");
    assert_eq!(rehearse(&regions, host), "546\n");
}

#[test]
fn standby_with_the_longer_log_is_recovered_and_one_copy_survives() {
    let Some(mut regions) = start(2) else { return };
    write(&regions, 82, &[3]);
    stop(&mut regions, 3);
    write(&regions, 5, &[4]);
    regions.running.retain(|host, _| *host == 4);
    eventually("the other standby misses its leader", PATIENCE, || {
        let refusal = regions.recover(3).expect(1).err;
        refusal.find(&format!("{} has a longer log", regions.name(4))).ok_or(refusal)
    });
    stop(&mut regions, 4);
    regions.recover(4).expect(0);
    restart(&mut regions, 4);
    regions.recover(3).expect(1).complains("has already been recovered");

    firewall(&regions, 3, "meta l4proto udp drop;");
    regions.recover(3).expect(0).says("not reached");
    restart(&mut regions, 3);
    for host in [3, 4] {
        assert_eq!(regions.redis(host, "set lock mine nx"), "OK\n");
    }
    firewall(&regions, 3, "");
    let loser = eventually("one gives way", PATIENCE, || {
        (3..5)
            .find(|host| regions.running[host].output().contains(GAVE_WAY))
            .ok_or_else(String::new)
    });
    await_end(&mut regions, loser);
    let (survivor, lacking) = if loser == 3 { (4, 1) } else { (3, 6) };
    assert_eq!(await_finding(&regions, survivor, lacking), loser);
    assert_eq!(regions.redis(survivor, "get lock"), "mine\n");
}
