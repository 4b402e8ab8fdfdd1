//! Steps in which a host loses its data or is rolled back to older data.

use crate::hosts::run::{Run, ensure, without};

/// A host returns with an empty volume. As soon as it is ready, the next one is drained.
pub(super) fn lose_volume(run: &mut Run) {
    let host = run.shuffled(run.site.running())[0];
    let next = run.shuffled(without(&run.site.voters(), &[host]))[0];
    run.stop_or_kill(host);
    run.site.note_at(host, "has lost its volume");
    run.site.hosts[host].volume.replace();
    run.disturb(&[next]);
    run.start(host);
    if run.dice.one_in(4) {
        run.idle_up_to(1000);
        run.stop_or_kill(host);
        run.start(host);
    }
    run.await_ready(host);
    run.stop_or_kill(next);
    run.await_service(&without(&run.site.voters(), &[next]));
    run.start(next);
}

/// A host is lost, and a new one with another address takes its place. The findings must say how to
/// remove the lost nodes.
pub(super) fn replace_host(run: &mut Run) {
    let host = run.shuffled(run.site.running())[0];
    run.site.kill(host);
    run.site.hosts[host].volume.replace();
    run.site.readdress(host);
    run.disturb(&[]);
    run.start(host);
    run.await_ready(host);
}

/// A follower's volume is put back to a snapshot, so it lacks writes that it has acknowledged. It must
/// be turned away, with advice that brings it back.
pub(super) fn put_volume_back(run: &mut Run) {
    let (leader, before) = run.leader(run.site.voters()[0]);
    let host = run.shuffled(without(&run.site.voters(), &[leader]))[0];
    let restarts = run.dice.one_in(3);
    run.site.note_at(host, "its volume gets a snapshot");
    if restarts {
        run.stop(host);
        run.site.hosts[host].volume.take_snapshot();
        run.start(host);
        run.await_ready(host);
    } else {
        run.site.hosts[host].freeze();
        run.site.hosts[host].volume.take_snapshot();
        run.site.hosts[host].thaw();
    }
    run.await_writes(20);
    run.await_copy(host);
    run.stop_or_kill(host);
    run.site.note_at(host, "its volume is put back");
    run.site.hosts[host].volume.restore_snapshot();
    run.start(host);
    run.site.hosts[host].may_end = true;
    run.wait("the older volume is turned away", |run| {
        // Without a restart in between, only the leader of that time can recognize the snapshot.
        let may_pass = !restarts && run.leader(leader).1["term"] != before["term"];
        let host = &run.site.hosts[host];
        ensure(may_pass || host.output().contains("move this directory away"), || host.last_lines())
    });
    run.stop(host);
    run.types(host, &format!("rm -r store-data/{}", run.site.hosts[host].server())).unwrap();
    run.start(host);
}
