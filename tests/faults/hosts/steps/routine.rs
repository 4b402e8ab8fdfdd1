//! Routine operator steps: restarts, upgrades and login changes.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use support::process::{signal, store_program};
use support::resp::{Redis, command};

use crate::hosts::access::{PORT, ask};
use crate::hosts::plan::SMALL_VOLUME_MIB;
use crate::hosts::rest::assert_no_intruder;
use crate::hosts::run::{Run, ensure};

/// A port with a password closes a connection that has not logged in by this time.
const LOGIN_LIMIT: Duration = Duration::from_secs(10);

/// The hosts restart one after the other, or all at once. One is started twice by mistake.
pub(super) fn restart_hosts(run: &mut Run) {
    let hosts = run.shuffled(run.site.running());
    let at_once = if run.dice.one_in(3) { hosts.len() } else { 1 };
    for group in hosts.chunks(at_once) {
        group.iter().for_each(|host| run.stop_or_kill(*host));
        group.iter().for_each(|host| run.start(*host));
        group.iter().for_each(|host| run.await_ready(*host));
    }
    let line = run.site.hosts[hosts[0]].line.clone();
    run.types(hosts[0], &line).expect_err("a host runs only once");
    run.wait("the doctor finds nothing", |run| {
        let report = run.json(hosts[0], "doctor")?;
        // A volume that clients can fill is smaller than the doctor advises.
        let is_small = run.site.setup.volume_mib == SMALL_VOLUME_MIB;
        let checks = report["checks"].as_array().unwrap().iter();
        let mut checks = checks.filter(|it| !(is_small && it["about"] == "space"));
        // The status has the findings, too, and they are cured after each step.
        let problem = checks.find(|it| it["state"] == "problem" && it["id"].is_null());
        ensure(problem.is_none(), || format!("{problem:?}"))
    });
}

fn restart_command(run: &Run, nodes: &str) -> String {
    let force = if run.site.voters().len() < 3 { " --force" } else { "" };
    format!("store restart {nodes}{force}")
}

/// `store restart` of a node or both, which is only a pause, also behind a long script. The
/// command may be interrupted and repeated.
pub(super) fn restart_nodes(run: &mut Run) {
    let host = run.shuffled(run.site.running())[0];
    let own = &run.site.hosts[host];
    let ip = own.ip;
    let nodes = run.dice.pick(&[own.server(), own.load_balancer(), "--all".to_owned()]).unwrap();
    let line = restart_command(run, &nodes);
    if run.dice.one_in(4) {
        let interrupted = run.spawn(host, &line);
        run.idle_up_to(400);
        signal(interrupted.process.id(), Signal::SIGINT);
        let outcome = run.finish(interrupted);
        run.site.note(&format!("interrupted: {outcome:?}"));
        run.types(host, &line).unwrap();
        return;
    }
    run.without_errors(|run| {
        let opened = Instant::now();
        let mut silent = run.site.access.open(ip, PORT).unwrap();
        let _script = run.dice.one_in(3).then(|| start_long_script(run, host));
        run.idle(Duration::from_millis(200));
        run.types(host, &line).unwrap();
        if let (false, Err(error)) = (run.site.setup.tls, silent.try_call(&["PING"])) {
            let is_late = run.site.setup.password && opened.elapsed() >= LOGIN_LIMIT;
            assert!(is_late, "a restart has closed a connection: {error}");
        }
    });
}

/// Sends a script that holds up all writes for about 4.5 s.
fn start_long_script(run: &mut Run, host: usize) -> Redis {
    const SCRIPT: &str = "redis.call('incr', KEYS[1]) for _ = 1, tonumber(ARGV[1]) do end";
    const SAMPLE: f64 = 1e7;
    let mut connection = run.site.access.log_in(run.site.hosts[host].ip, PORT).unwrap();
    let began = Instant::now();
    assert_eq!(connection.call(&["EVAL", SCRIPT, "1", "scripts", &SAMPLE.to_string()]), "nil");
    let rounds = SAMPLE * 4.5 / began.elapsed().as_secs_f64();
    run.site.note_at(host, "runs a long script");
    connection.send(command(&["EVAL", SCRIPT, "1", "scripts", &rounds.to_string()])).unwrap();
    connection
}

/// Each host gets a new file of the program, and takes it up in one of the two documented ways.
pub(super) fn replace_program(run: &mut Run) {
    for host in run.shuffled(run.site.running()) {
        run.site.note_at(host, "gets a new program");
        run.site.hosts[host].install(store_program());
        if run.dice.one_in(2) {
            run.types(host, &restart_command(run, "--all")).unwrap();
        } else {
            run.stop(host);
            run.start(host);
        }
        run.await_ready(host);
    }
}

/// A user comes and goes, and the password changes. One host may miss the end of both logins.
pub(super) fn change_logins(run: &mut Run) {
    let hosts = run.shuffled(run.site.running());
    let ip = run.site.hosts[hosts[0]].ip;
    let name = format!("n{}", run.dice.below(1 << 32));
    let mut logins = vec![format!("AUTH {name} pw")];
    run.wait("a new user", |run| {
        run.redis(hosts[0], &format!("ACL SETUSER {name} on >pw ~* +@all"))
    });
    for &host in &hosts {
        run.wait("the user gets in", |run| {
            ask(&mut run.site.access.open(run.site.hosts[host].ip, PORT)?, &logins[0])
        });
    }
    let absent = hosts.get(1).copied().filter(|_| run.dice.one_in(2));
    absent.into_iter().for_each(|host| run.stop_or_kill(host));
    run.wait("the user goes", |run| run.redis(hosts[0], &format!("ACL DELUSER {name}")));
    if let Some(former) = run.site.access.password() {
        run.site.note(&format!("the password becomes {name}"));
        run.wait("a new password", |run| {
            // An attempt without a reply may have changed it.
            let changed = run.redis(hosts[0], &format!("CONFIG SET requirepass {name}"));
            changed.or_else(|_| ask(&mut run.site.access.open(ip, PORT)?, &format!("AUTH {name}")))
        });
        run.site.access.set_password(name);
        logins.push(format!("AUTH {former}"));
    }
    run.site.access.revoked.lock().unwrap().extend(logins);
    absent.into_iter().for_each(|host| run.start(host));
    if run.site.setup.password {
        // The command of each host gets the new password, too.
        for &host in &hosts {
            run.stop(host);
            run.start(host);
            run.await_service(&hosts);
            assert_no_intruder(run);
        }
    }
}
