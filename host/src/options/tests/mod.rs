//! Tests of the options of nodes.

mod reference;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Parser;
use frontend::PortOptions;
use lb::config::LbConfig;
use server::config::ServerConfig;

use super::command_line::{Cli, Command as Typing};
use super::node::MAX_HEARTBEAT;
use super::*;

fn typed(line: &str) -> RawOptions {
    match Cli::parse_from(line.split_whitespace()).command {
        Typing::Addsrv(args) => args.server.raw,
        other => panic!("{other:?} is not addsrv"),
    }
}

#[test]
fn what_is_typed_counts_then_what_was_typed_before_then_the_default() {
    let before = typed("store addsrv --heartbeat 20ms --keep-log -m 64");
    let now = typed("store addsrv --heartbeat 30ms --keep-log=false");
    let both = now.or(&before);
    let options: ServerOptions = both.read().unwrap();
    assert_eq!(options.heartbeat, Duration::from_millis(30));
    assert_eq!((options.keep_log, options.memory_limit), (false, 64 << 20));
    assert_eq!(options.dead_after, Duration::from_secs(30));
    // As it is recorded.
    let text = r#"{"heartbeat":"30ms","keep_log":"false","memory_limit":"64"}"#;
    assert_eq!(serde_json::to_string(&both).unwrap(), text);
}

#[test]
fn the_defaults_of_options_are_those_of_the_configurations() {
    let (none, dir, key) = (RawOptions::default(), Path::new("d"), PathBuf::new);
    // The next test compares the ports for clients.
    let clients = PortOptions::default;
    let server = none.read::<ServerOptions>().unwrap().config("a", dir, key());
    let server = ServerConfig { clients: clients(), ..server };
    assert_eq!(format!("{server:?}"), format!("{:?}", ServerConfig::new("a", dir, key())));
    let lb = none.read::<LbOptions>().unwrap().config("a", dir, key());
    let lb = LbConfig { clients: clients(), ..lb };
    assert_eq!(format!("{lb:?}"), format!("{:?}", LbConfig::new("a", dir, key())));
}

#[test]
fn a_port_for_clients_gets_its_options() {
    let read = |line| typed(line).read::<ServerOptions>().unwrap().port.read();
    let log_slow = Some(Duration::from_millis(100));
    assert_eq!(
        read("store addsrv"),
        PortOptions {
            threads: 0,
            log_slow,
            max_buffer_bytes: super::values::buffers("auto").unwrap(),
            ..PortOptions::default()
        }
    );
    let given = read("store addsrv --answer-within 400ms");
    assert_eq!((given.answer_within, given.max_pause), (Duration::from_millis(400), None));
    assert_eq!(read("store addsrv --answer-within auto"), read("store addsrv"));
}

#[test]
fn names_of_the_http_port_are_recorded_together() {
    let hosts =
        |typed: &RawOptions| typed.read::<ServerOptions>().unwrap().http_port.access().hosts;
    let told = typed("store addsrv --http-host Store.example.com --http-host lb.example.com");
    assert_eq!(told.get("http_host"), Some("Store.example.com,lb.example.com"));
    assert_eq!(hosts(&told), ["store.example.com", "lb.example.com"]);
    assert!(hosts(&typed("store addsrv --http-host=").or(&told)).is_empty(), "taken back");
}

#[test]
fn a_background_process_is_told_the_same() {
    let line = "store addsrv --cport 0 --sip ::1 --join 127.0.0.1:1,127.0.0.1:2 -I 2k --keep-log \
                --election-timeout 20ms..40ms --name srv-9 --wait 0";
    let told = typed(line);
    let words: Vec<_> = told.words().map(|word| word.into_string().unwrap()).collect();
    assert_eq!(typed(&format!("store addsrv {}", words.join(" "))), told);
    assert_eq!(words.len(), 6, "what concerns the command alone is not passed on: {words:?}");
    let own = told.only::<ServerOptions>();
    assert!(own.has("max_item_size") && !own.has("cport"), "{own:?}");
}

#[test]
fn heartbeats_are_shorter_than_the_election_timeout() {
    let read = |line| typed(line).read::<ServerOptions>().unwrap().check();
    assert!(read("store addsrv").is_ok());
    let failure = read("store addsrv --heartbeat 200ms").unwrap_err();
    assert_eq!(failure.code, crate::output::USAGE);
    assert!(failure.message.contains("--election-timeout"), "{failure}");
    assert!(read("store addsrv --heartbeat 200ms --election-timeout 1s..2s").is_ok());
    let slow = typed("store addsrv --heartbeat 2s --election-timeout 9s..12s");
    let slow: ServerOptions = slow.read().unwrap();
    assert!(slow.check().is_ok());
    assert_eq!(slow.config("a", Path::new("a"), PathBuf::new()).heartbeat, MAX_HEARTBEAT);
}

#[test]
fn eviction_needs_a_memory_limit() {
    let read = |line| typed(line).read::<ServerOptions>().unwrap().check();
    assert!(read("store addsrv --evict lru -m 64").is_ok());
    let failure = read("store addsrv --evict lru").unwrap_err();
    assert_eq!(failure.code, crate::output::USAGE);
    assert!(failure.message.contains("--memory-limit"), "{failure}");
}

#[test]
fn a_record_that_nobody_could_have_typed_is_refused() {
    let odd = RawOptions::default().with("heartbeat", "soon").with("colour", "blue");
    let failure = odd.read::<ServerOptions>().unwrap_err();
    assert!(failure.message.contains("soon") && !failure.message.contains("blue"), "{failure}");
}
