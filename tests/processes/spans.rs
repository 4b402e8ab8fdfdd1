//! A slow request that passes three nodes is one trace at a collector.

use crate::support;

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};

use serde_json::Value;
use support::cluster::PATIENCE;
use support::eventually;
use support::memcached::Connection;

use crate::relays::Wired;

/// Reads what a node sends, and accepts it.
fn take(mut stream: TcpStream) -> Value {
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(reader.read_line(&mut head).unwrap(), 0, "{head}");
    }
    assert!(head.starts_with("POST /v1/traces HTTP/1.1\r\n"), "{head}");
    let head = head.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.unwrap().parse().unwrap()];
    reader.read_exact(&mut body).unwrap();
    stream
        .write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}")
        .unwrap();
    serde_json::from_slice(&body).unwrap()
}

/// A collector: its URL, and what it is sent.
fn collector() -> (String, Receiver<Value>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        listener.incoming().flatten().map(take).try_for_each(|sent| sender.send(sent))
    });
    (url, receiver)
}

/// The request goes through a follower, as the load balancer does not reach the leader.
#[test]
fn a_request_that_passes_three_nodes_is_one_trace() {
    let (url, sent) = collector();
    let prefix = vec!["env".to_owned(), format!("OTEL_EXPORTER_OTLP_ENDPOINT={url}")];
    let wired = Wired::start_as(prefix, "--log-slow 1ns");
    if !cfg!(feature = "otlp") {
        let log = std::fs::read_to_string(wired.cluster.home().join("lb-1/server.log")).unwrap();
        assert!(log.contains("--features otlp"), "{log}");
        return support::skipped("traces", "this build sends none", "Add `--features otlp`");
    }
    let leader = wired.cut_leader();
    let relay = wired.lb_stat("relay");
    let mut client = Connection::open(wired.cluster.lb_client()).unwrap();
    assert_eq!(client.ask("session 5eed\r\n").unwrap(), "OK");

    let mut spans = BTreeMap::new();
    // Nodes tell only of the first ten in a second, so the write is sent again until all have.
    eventually("all nodes on its way send a span", PATIENCE, || {
        assert_eq!(client.ask("set color 0 0 4 @5eed.17.17!\r\nblue\r\n").unwrap(), "STORED");
        for body in sent.try_iter() {
            let resource = &body["resourceSpans"][0];
            let node = &resource["resource"]["attributes"][1]["value"]["stringValue"];
            let found = resource["scopeSpans"][0]["spans"].as_array().unwrap().iter();
            let trace = "0000000000005eed0000000000000011";
            let of_request = found.filter(|span| span["traceId"] == trace);
            let node = node.as_str().unwrap();
            spans.extend(of_request.map(|span| (node.to_owned(), span.clone())));
        }
        let is_there = |node: &&str| spans.contains_key(*node);
        match ["lb-1", &relay, &leader].iter().all(is_there) {
            true => Ok(()),
            false => Err(format!("{spans:?}")),
        }
    });
    let root = &spans["lb-1"];
    assert_eq!(root["parentSpanId"], "");
    for span in [&spans[&relay], &spans[&leader]] {
        assert_eq!((&span["parentSpanId"], &span["name"]), (&root["spanId"], &"set".into()));
        let nanos = |field: &str| span[field].as_str().unwrap().parse::<u64>().unwrap();
        assert!(nanos("startTimeUnixNano") <= nanos("endTimeUnixNano"));
        let key = serde_json::json!({"key": "key", "value": {"stringValue": "color"}});
        assert!(span["attributes"].as_array().unwrap().contains(&key), "{span}");
    }
    assert_ne!(spans[&relay]["spanId"], spans[&leader]["spanId"]);
}
