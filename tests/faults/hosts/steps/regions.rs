//! Steps that involve standbys: planned switchovers, and both necessary and mistaken recoveries.

use std::collections::BTreeSet;

use nix::sys::signal::Signal;
use support::errors::Call;
use support::process::signal;

use crate::hosts::rest::{findings, servers_with};
use crate::hosts::run::{Run, ensure, without};

/// What a server says when it gives way to a rival.
const GIVES_WAY: &str = "serves no more";

fn servers(run: &Run, hosts: &[usize]) -> BTreeSet<String> {
    hosts.iter().map(|host| run.site.hosts[*host].server()).collect()
}

/// The votes move to as many standbys as there are. An interrupted move happens whole or not at all.
pub(super) fn switchover(run: &mut Run) {
    let former = run.shuffled(run.site.voters());
    let targets = [run.site.standbys(), former.clone()].concat()[..3].to_vec();
    let host = run.shuffled(run.site.running())[0];
    let line = format!("store switchover {}", Vec::from_iter(servers(run, &targets)).join(" "));
    run.disturb(&[host]);
    if run.dice.one_in(2) {
        // A slow disk draws the move out, so that the signal comes in its middle.
        former.iter().for_each(|it| run.site.hosts[*it].volume.delay(&[Call::Sync], 40, Some(40)));
        let interrupted = run.spawn(host, &line);
        run.idle_up_to(800);
        signal(interrupted.process.id(), Signal::SIGINT);
        let outcome = run.finish(interrupted);
        run.site.note(&format!("interrupted: {outcome:?}"));
        run.await_writes(20);
        run.wait("the former or the new servers vote", |run| {
            let voters = servers_with(&run.json(host, "status")?, "voter");
            let is_whole = [&former, &targets].iter().any(|it| servers(run, it) == voters);
            ensure(is_whole, || format!("{voters:?}"))
        });
    }
    run.wait("the switchover ends", |run| run.types(host, &line));
    run.site.intend_voters(&targets);
}

fn recover(run: &mut Run, host: usize, options: &str) -> Result<String, String> {
    let server = run.site.hosts[host].server();
    run.types(
        host,
        &format!("store recover store-data/{server} --i-understand-data-may-be-lost{options}"),
    )
}

/// Lets a host join with an empty data directory, as the manual says after a recovery.
fn rejoin(run: &mut Run, host: usize) {
    run.stop(host);
    run.site.hosts[host].volume.replace();
    run.start(host);
}

/// `recover` while the cluster serves: on any host, or on a standby that is still copying.
pub(super) fn recover_by_mistake(run: &mut Run) {
    let is_copying = run.dice.one_in(2);
    let host = run.shuffled(if is_copying { run.site.standbys() } else { run.site.running() })[0];
    if is_copying {
        rejoin(run, host);
        run.site.hosts[host].volume.delay(&[Call::Sync], 100, None);
        run.wait("the standby has a log", |run| {
            let host = &run.site.hosts[host];
            let log = host.volume.path.join(format!("store-data/{}/log-file", host.server()));
            ensure(log.exists(), || host.last_lines())
        });
        run.idle_up_to(1000);
    }
    run.stop_or_kill(host);
    run.site.hosts[host].volume.heal();
    run.await_service(&without(&run.site.voters(), &[host]));
    recover(run, host, "").expect_err("a cluster that serves needs no recovery");
    run.start(host);
}

/// Waits until a host has given way, and no longer passes for a healthy one.
fn await_retreat(run: &mut Run, host: usize) {
    run.await_output(host, GIVES_WAY);
    run.wait("a replaced host fails its health check", |run| {
        ensure(run.probe(host, 5080, "/health").is_err(), String::new)
    });
}

fn await_critical_finding(run: &mut Run, host: usize) {
    run.wait("the survivor reports its rival", |run| {
        let status = run.json(host, "status")?;
        let mut critical = findings(&status).filter(|it| it["severity"] == "critical");
        ensure(critical.any(|it| it["id"] == "rival-stopped"), || status["findings"].to_string())
    });
}

/// The operator tries a recovery on a standby: with `--rehearse`, or behind a cut that then heals.
/// The real cluster goes on.
pub(super) fn rehearse(run: &mut Run) {
    let host = run.shuffled(run.site.standbys())[0];
    let copied = run.await_copy(host);
    if run.dice.one_in(3) {
        run.stop(host);
        let said = recover(run, host, " --rehearse").unwrap();
        let (_, options) = said.trim_end().rsplit_once(" up ").expect("it says what to type");
        let options = options.replacen("FILE", "../cert.pem", 1).replacen("FILE", "../key.pem", 1);
        run.types(host, &format!("store up {options}")).unwrap();
        run.await_writes(30);
        run.types(host, "store down --dir rehearsal-data").unwrap();
        run.types(host, "rm -r rehearsal-data").unwrap();
        return run.start(host);
    }
    run.keep_clients_away(&[host]);
    run.site.partition(&[&[host]]);
    run.stop(host);
    recover(run, host, "").unwrap();
    run.start(host);
    assert!(run.read_list(host, "list").len() >= copied, "the copy lacks confirmed writes");
    run.await_writes(10);
    run.site.hosts[host].may_end = true;
    run.site.partition(&[]);
    await_retreat(run, host);
    run.await_service(&run.site.voters());
    rejoin(run, host);
}

/// The voters are lost, and a standby takes over; or two do, which cannot reach each other. Later all
/// hosts meet again. One cluster stays and reports the others, whose hosts then join it.
pub(super) fn lose_region(run: &mut Run) {
    let all = run.site.running();
    let voters = run.site.voters();
    let standbys = run.shuffled(run.site.standbys());
    run.keep_clients_away(&standbys);
    // The standbys lose the voters one by one, so each has more than the one before.
    let mut copied = Vec::new();
    for (number, &host) in standbys.iter().enumerate() {
        copied.push(run.await_copy(host));
        run.site.partition(&[&standbys[..=number]]);
        run.await_writes(10);
    }
    run.keep_clients_away(&voters);
    if run.dice.one_in(2) {
        voters.iter().for_each(|host| run.site.kill(*host));
    }
    let are_apart = standbys.len() > 1 && run.dice.one_in(2);
    let groups = if are_apart { vec![&standbys[..1], &standbys[1..]] } else { vec![&standbys[..]] };
    run.site.partition(&groups);
    let recovered = Vec::from_iter(groups.iter().map(|group| {
        let host = take_over(run, group);
        let longest = standbys.iter().position(|it| Some(it) == group.last()).unwrap();
        assert!(
            run.read_list(host, "list").len() >= copied[longest],
            "a longer log was passed over"
        );
        run.wait("the copy takes writes", |run| run.redis(host, "INCR probes"));
        host
    }));

    without(&voters, &run.site.running()).into_iter().for_each(|host| run.start(host));
    all.iter().for_each(|host| run.site.hosts[*host].may_end = true);
    run.site.partition(&[]);
    let survivor = run.wait("one cluster stays", |run| {
        let stays = |host: &&usize| !run.site.hosts[**host].output().contains(GIVES_WAY);
        match Vec::from_iter(recovered.iter().filter(stays))[..] {
            [host] => Ok(*host),
            ref hosts => Err(format!("the recovered hosts {hosts:?} serve")),
        }
    });
    run.site.hosts[survivor].may_end = false;
    let others = without(&[standbys, voters].concat(), &[survivor]);
    others.iter().for_each(|host| await_retreat(run, *host));
    await_critical_finding(run, survivor);

    let length = run.read_list(survivor, "list").len();
    run.clients.ledger().truncate(length);
    run.wait("an empty queue", |run| run.redis(survivor, "DEL jobs"));
    run.await_ready(survivor);
    run.site.intend_voters(&[survivor, others[0], others[1]]);
    others.into_iter().for_each(|host| rejoin(run, host));
}

/// Tries `recover` on one standby after the other, and starts the one on which it succeeds.
fn take_over(run: &mut Run, standbys: &[usize]) -> usize {
    let mut candidates = standbys.iter().copied().cycle();
    let host = run.wait("a standby is recovered", |run| {
        let host = candidates.next().unwrap();
        run.stop(host);
        let outcome = recover(run, host, "");
        run.start(host);
        outcome.map(|_| host)
    });
    without(standbys, &[host]).into_iter().for_each(|other| run.site.hosts[other].may_end = true);
    host
}
