//! Tests of watches and mirrors against a scripted server.

mod mirror;
mod stream;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use fake_server::watch::{NOW, Script, answer, event, page, part, polled, set, too_old};
use fake_server::{Act, Fake, packed};
use model::item::{Event as Raw, EventKind as Kind};
use model::request::poll::{EventsReply, PollReply};

use super::*;
use crate::routing::router::Options;

fn cluster_of(script: &Script) -> Cluster {
    Cluster::with_servers(vec![script.fake.address], patient())
}

fn patient() -> Options {
    let time = Duration::from_secs(30);
    Options { deadline: time, attempt_timeout: time, connect_timeout: time, ..Options::default() }
}

fn shown(snapshot: &Snapshot) -> String {
    let items = snapshot.items().iter().map(|(key, item)| {
        format!(" {}={}", key.escape_ascii(), item.value().unwrap().escape_ascii())
    });
    format!("{}:{}", snapshot.revision(), items.collect::<String>())
}
