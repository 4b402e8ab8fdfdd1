//! Tests that parse command lines and check the options that a node receives.

mod directives;
mod redis;
mod reference;
mod sources;

use std::time::Duration;

use clap::CommandFactory;
use config::options::*;
use config::sources::Variables;
use config::{Config, NodeKind, Record};
use frontend::PortOptions;

use super::{Cli, Invocation};

/// Parses shell arguments. Those that begin with `STORE_` are treated as environment variables.
fn parse(words: impl IntoIterator<Item = String>) -> Result<Invocation, String> {
    let (variables, words): (Vec<_>, Vec<_>) =
        words.into_iter().partition(|it| it.starts_with("STORE_"));
    let variables = variables.iter().map(|variable| variable.split_once('=').unwrap());
    let variables = Variables::new(variables.map(|(name, text)| (name.into(), text.into())));
    let parsed = super::parse(words.into_iter().map(Into::into).collect(), &variables);
    parsed.map_err(|failure| failure.message)?.map_err(|error| error.to_string())
}

fn typed(line: &str) -> Config {
    parse(line.split_whitespace().map(str::to_owned)).unwrap().config.options
}

fn after(before: &Config, line: &str) -> Config {
    config::resolve(&typed(line), &Record::for_node(before, NodeKind::Server), NodeKind::Server)
        .unwrap()
        .0
}

#[test]
fn clap_definition_is_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn flags_override_recorded_options_and_defaults() {
    let before = typed("store addsrv --heartbeat 20ms --keep-log -m 64");
    let options = after(&before, "store addsrv --heartbeat 30ms --keep-log=false");
    assert_eq!(options.get(HEARTBEAT), Duration::from_millis(30));
    assert_eq!((options.get(KEEP_LOG), options.get(MEMORY_LIMIT)), (false, 64 << 20));
    assert_eq!(options.get(DEAD_AFTER), Duration::from_secs(30));
    // The record stores the values as they were typed.
    let text = r#"{"heartbeat":"30ms","keep_log":"false","memory_limit":"64"}"#;
    assert_eq!(serde_json::to_string(&Record::for_node(&options, NodeKind::Server)).unwrap(), text);
}

#[test]
fn client_port_reflects_its_options() {
    let read = |line| typed(line).client_port();
    let log_slow = Some(Duration::from_millis(100));
    let max_buffer_bytes = Config::default().get(CLIENT_BUFFERS);
    assert_eq!(
        read("store addsrv"),
        PortOptions { threads: 0, log_slow, max_buffer_bytes, ..PortOptions::default() }
    );
    let given = read("store addsrv --answer-within 400ms");
    assert_eq!((given.answer_within, given.max_pause), (Duration::from_millis(400), None));
    assert_eq!(read("store addsrv --answer-within auto"), read("store addsrv"));
}

#[test]
fn repeated_http_hosts_are_recorded_as_one_list() {
    let told = typed("store addsrv --http-host Store.example.com --http-host lb.example.com");
    assert_eq!(
        after(&told, "store addsrv").get(HTTP_HOST),
        ["store.example.com", "lb.example.com"]
    );
    assert!(after(&told, "store addsrv --http-host=").get(HTTP_HOST).is_empty(), "taken back");
}

#[test]
fn options_round_trip_to_a_background_process() {
    let line = "STORE_KEEP=2 store addsrv --cport 0 --sip ::1 --join 127.0.0.1:1,127.0.0.1:2 -I 2k --keep-log \
                --election-timeout 20ms..40ms --name srv-9 --wait 0";
    let told = Record::of_start(&typed(line).for_node(NodeKind::Server, true));
    let words = Vec::from_iter(told.flags());
    let mut heard = typed(&format!("store addsrv --announce {}", words.join(" ")));
    heard.unset(ANNOUNCE);
    assert_eq!(Record::of_start(&heard), told);
    assert_eq!(words.len(), 8, "what concerns the command alone is not passed on: {words:?}");
    let own = Record::for_node(&heard, NodeKind::Server);
    assert_eq!((own.given(MAX_ITEM_SIZE), own.given(CPORT)), (Some(2048), None));
}

#[test]
fn check_server_rejects_inconsistent_options() {
    let check = |flags| typed(&format!("store addsrv {flags}")).check_server();
    for flags in [
        "",
        "--heartbeat 200ms --election-timeout 1s..2s",
        "--heartbeat 2s --election-timeout 9s..12s",
        "--evict lru -m 64",
    ] {
        check(flags).unwrap();
    }
    for (flags, remedy) in
        [("--heartbeat 200ms", "--election-timeout"), ("--evict lru", "--memory-limit")]
    {
        let failure = host::output::Failure::from(check(flags).unwrap_err());
        assert!(
            failure.code == host::output::USAGE && failure.message.contains(remedy),
            "{failure}"
        );
    }
}

#[test]
fn record_rejects_invalid_values_and_skips_unknown_names() {
    let odd: Record = serde_json::from_str(r#"{"heartbeat":"soon","colour":"blue"}"#).unwrap();
    let why = odd.config().unwrap_err().0;
    assert!(why.contains("soon") && !why.contains("blue"), "{why}");
}
