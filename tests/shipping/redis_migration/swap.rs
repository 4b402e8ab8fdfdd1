//! Tests replacing a real server with `store redis-server`, using the same directory and flags, and
//! swapping back.

use std::net::SocketAddr;
use std::path::Path;

use nix::sys::signal::Signal::SIGTERM;
use support::background::Background;
use support::foreground::Foreground;
use support::process::{command, finish, store_program};
use support::resp::Redis;
use support::stock::{OLDER_REDIS, REDIS_8, VALKEY};

use super::{assert_has, describe, fill, play};

const FORMS: [&str; 3] =
    ["--appendonly no", "--appendonly yes", "--appendonly yes --aof-use-rdb-preamble no"];

fn flags(home: &Background, form: &str) -> String {
    format!("--bind {} --protected-mode no --dir . {form}", home.lb.ip())
}

/// Runs a server for the time of `work`, and stops it as a container's would be.
fn with<T>(home: &Background, program: &str, form: &str, work: impl FnOnce(&mut Redis) -> T) -> T {
    let program =
        Path::new(program).canonicalize().map_or(program.to_owned(), |it| it.display().to_string());
    let flags = flags(home, form);
    let mut server =
        Foreground::start(&mut command(&program, home.cwd(), &Vec::from_iter(flags.split(' '))));
    server.wait_until_ready();
    let result = work(&mut Redis::open(SocketAddr::new(home.lb.ip(), 6379)).unwrap());
    server.stop(SIGTERM);
    result
}

#[test]
fn all_types_survive_a_swap_in_both_directions() {
    for program in ["redis-server", VALKEY, REDIS_8] {
        if !support::has(&[program], "a swap") {
            continue;
        }
        for form in FORMS {
            let home = Background::new();
            let before = with(&home, program, form, |redis| {
                fill(redis, true);
                let code =
                    "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
                assert_eq!(redis.call(&["FUNCTION", "LOAD", code]), "lib");
                if form == FORMS[2] {
                    play(redis, "BGREWRITEAOF");
                    support::eventually("the rewrite ends", support::cluster::PATIENCE, || {
                        redis.ask("INFO").find("aof_rewrite_in_progress:0").ok_or_else(String::new)
                    });
                }
                play(
                    redis,
                    "SET timed 1 EX 9999; INCRBYFLOAT timed 0.5; SADD some a b c; SPOP some",
                );
                describe(redis)
            });
            // An AOF does not keep all that a snapshot does, so this is what the server itself loads.
            let loaded = with(&home, program, form, describe);
            assert_eq!(loaded.len(), before.len());
            println!("{program} {form}");
            let after = with(&home, store_program(), form, |redis| {
                assert_has(redis, &loaded);
                play(redis, "FCALL one 0; RPUSH later a b; DEL some");
                describe(redis)
            });
            with(&home, program, form, |redis| {
                assert_has(redis, &after);
                play(redis, "FCALL one 0");
            });
        }
    }
}

#[test]
fn aof_with_renamed_commands_survives_a_swap_in_both_directions() {
    // An empty name disables the command. Two spaces in a row make an empty argument.
    let renames = ["SELECT use --rename-command HPEXPIREAT expire-fields", "HPEXPIREAT "];
    for program in [VALKEY, REDIS_8].into_iter().filter(|it| support::has(&[it], "a swap")) {
        for more in renames {
            let home = Background::new();
            let form = format!("--rename-command SET put --rename-command {more} --appendonly yes");
            with(&home, program, &form, |redis| play(redis, "put a 1"));
            with(&home, store_program(), &form, |redis| {
                redis.expect(&[("GET a", "1")]);
                play(redis, "put b 2; HSET h f v; HEXPIREAT h 4000000000 FIELDS 1 f");
            });
            for reader in [program, store_program()] {
                with(&home, reader, &form, |redis| {
                    redis.expect(&[
                        ("MGET a b", "[1, 2]"),
                        ("HEXPIRETIME h FIELDS 1 f", "[:4000000000]"),
                    ]);
                });
                let _ = std::fs::remove_dir_all(home.home());
            }
        }
    }
}

#[test]
fn older_servers_get_their_streams_back() {
    for program in OLDER_REDIS.into_iter().filter(|it| support::has(&[it], "a swap")) {
        for form in FORMS {
            let home = Background::new();
            with(&home, program, form, |redis| play(redis, "XADD s 1 a b; XGROUP CREATE s g 0"));
            let groups =
                |redis: &mut Redis| ["XRANGE s - +", "XPENDING s g"].map(|it| redis.ask(it));
            let after = with(&home, store_program(), form, |redis| {
                play(
                    redis,
                    "XADD s 2 c d; XREADGROUP GROUP g ann STREAMS s >; SADD set a; ZADD z 1 a; RPUSH l a; HSET h a b",
                );
                groups(redis)
            });
            assert_eq!(with(&home, program, form, groups), after, "{program} {form}");
        }
    }
}

#[test]
fn waiting_jobs_of_bullmq_run_after_each_swap() {
    if !support::has(&[VALKEY, "node"], "a swap with jobs") {
        return;
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for form in &FORMS[..2] {
        let home = Background::new();
        let bullmq = |order: &str| {
            let mut node = command(
                "node",
                root,
                &["tests/clients/swapped_jobs.js", &home.lb.ip().to_string(), order],
            );
            finish(node.env("NODE_PATH", root.join("target/clients/node_modules"))).expect(0).out
        };
        for (from, to) in [(VALKEY, store_program()), (store_program(), VALKEY)] {
            with(&home, from, form, |_| bullmq("add"));
            assert_eq!(with(&home, to, form, |_| bullmq("work")), "30 runs of 30 jobs, 0 left\n");
        }
    }
}

#[test]
fn load_killed_at_any_step_restarts() {
    for step in 1.. {
        let home = Background::new();
        let snapshot = b"REDIS0009\xfe\0\0\x03bob\x0230\xff\0\0\0\0\0\0\0\0";
        std::fs::write(home.cwd().join("dump.rdb"), snapshot).unwrap();
        let ended = home.killed_at(step, &flags(&home, "--daemonize yes"));
        let is_over = ended.is_some() || home.home().join("srv-1").exists();
        home.store("down");
        with(&home, store_program(), FORMS[0], |redis| redis.expect(&[("GET bob", "30")]));
        if is_over {
            return assert!(step > 5, "the load has only {step} steps");
        }
    }
}
