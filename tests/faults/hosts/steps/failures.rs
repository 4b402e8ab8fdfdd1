//! Steps in which machines fail and the operator only restarts them.

use std::time::{Duration, Instant};

use support::cluster::PATIENCE;
use support::errors::Call;

use crate::hosts::access::{PORT, ask};
use crate::hosts::faults::Fault;
use crate::hosts::run::{Run, ensure, without};

/// Longer than the default of `--dead-after`.
const LONG_ABSENCE: Duration = Duration::from_secs(34);

/// By this time, the pauses between dials have reached their maximum.
const BACKED_OFF_AFTER: Duration = Duration::from_secs(12);

/// The packets that each running host may then send to an absent one in a second.
const MAX_PACKETS_TO_ABSENT: u64 = 25;

/// Overlapping faults at any hosts, also at all of them.
pub(super) fn storm(run: &mut Run) {
    for _ in 0..7 {
        run.strike(&[]);
        run.idle_up_to(1500);
    }
}

/// One voter has a fault for as long as the others need to serve without it.
pub(super) fn fail_minority(run: &mut Run) {
    let voters = run.shuffled(run.site.voters());
    let victim = if run.dice.one_in(3) { run.leader(voters[0]).0 } else { voters[0] };
    let fault = Fault::draw(&mut run.dice);
    run.faults.begin(&mut run.site, victim, fault, 10 * PATIENCE);
    run.idle_up_to(2000);
    run.await_service(&without(&voters, &[victim]));
    run.await_writes(10);
    if fault != Fault::Kill && fault != Fault::Freeze {
        let mut connection = run.site.access.open(run.site.hosts[victim].ip, PORT).unwrap();
        connection.try_call(&["PING"]).expect("a running host answers PING");
    }
}

/// One voter is absent, a second one fails, and the first one returns.
pub(super) fn fail_in_turn(run: &mut Run) {
    let [first, second, third] = run.shuffled(run.site.voters())[..] else { unreachable!() };
    run.stop_or_kill(first);
    if run.dice.one_in(2) {
        run.idle(BACKED_OFF_AFTER);
        let began = Instant::now();
        let before = undelivered_packets(run, first);
        run.idle(LONG_ABSENCE - BACKED_OFF_AFTER);
        let rate = (undelivered_packets(run, first) - before) / began.elapsed().as_secs();
        let limit = MAX_PACKETS_TO_ABSENT * run.site.running().len() as u64;
        assert!(rate <= limit, "an absent host gets {rate} packets a second");
    }
    run.await_writes(10);
    run.types(third, "store restart --all --wait 1s").expect_err("the majority needs this host");
    run.site.kill(second);
    run.idle_up_to(2000);
    run.start(first);
    run.await_service(&[first, third]);
    run.start(second);
}

/// The UDP packets that a host has received at ports without a socket.
fn undelivered_packets(run: &mut Run, host: usize) -> u64 {
    let count = run.types(host, "awk '/^Udp: [0-9]/ { print $3 }' /proc/net/snmp");
    count.unwrap().trim().parse().unwrap()
}

/// One sync of each voter takes seconds. That only makes replies late.
pub(super) fn slow_sync(run: &mut Run) {
    run.without_errors(|run| {
        let voters = run.site.voters();
        for &host in &voters {
            run.site.hosts[host].volume.delay(&[Call::Sync], 3500, Some(1));
        }
        run.wait("a sync", |run| {
            ensure(voters.iter().all(|it| run.site.hosts[*it].volume.has_delayed()), String::new)
        });
        run.await_service(&voters);
    });
}

/// Some voters, or all, lose power at one moment: during their start, or later.
pub(super) fn power_cut(run: &mut Run) {
    let mut victims = run.shuffled(run.site.voters());
    victims.truncate(1 + run.dice.below(4) as usize);
    for &host in &victims {
        run.stop(host);
        run.site.hosts[host].volume.record();
        run.start(host);
    }
    if !run.dice.one_in(4) {
        run.await_service(&victims);
        run.await_writes(10);
    }
    // So the cut finds writes that are not synced yet.
    victims.iter().for_each(|host| run.site.hosts[*host].volume.delay(&[Call::Sync], 100, None));
    run.idle_up_to(600);
    // A frozen process is between two calls, so its journal is whole.
    victims.iter().for_each(|host| run.site.hosts[*host].freeze());
    for &host in &victims {
        run.site.kill(host);
        run.site.note_at(host, "has lost power");
        run.site.hosts[host].volume.heal();
        run.site.hosts[host].volume.cut_power(&mut run.dice);
    }
    victims.into_iter().for_each(|host| run.start(host));
}

/// A queue grows until the volumes take no more. Then it must be able to drain.
pub(super) fn fill_volumes(run: &mut Run) {
    let host = run.shuffled(run.site.voters())[0];
    let push = format!("RPUSH backlog {}", "j".repeat(256 * 1024));
    let connect = |run: &Run| run.site.access.log_in(run.site.hosts[host].ip, PORT);
    let refusal = run.wait("growth is refused", |run| {
        let mut producer = connect(run)?;
        let mut pushes = 0..4 * run.site.setup.volume_mib;
        let error = pushes.find_map(|_| ask(&mut producer, &push).err());
        let error = error.expect("the volume cannot hold all this");
        if error.starts_with("-MISCONF") { Ok(error) } else { Err(error) }
    });
    run.site.note(&format!("at {:?} jobs: {refusal}", run.redis(host, "LLEN backlog")));
    if run.dice.one_in(2) {
        run.stop_or_kill(host);
        run.start(host);
    }
    run.site.voters().into_iter().for_each(|host| run.await_ready(host));
    run.wait("the queue drains", |run| {
        let mut worker = connect(run)?;
        while ask(&mut worker, "LPOP backlog")? != "nil" {}
        Ok(())
    });
}
