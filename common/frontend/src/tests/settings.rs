//! Tests of requests that arrive before the cluster's settings.

use bytes::BytesMut;
use model::commands::acl::User;
use model::request::RequestKind;
use model::settings::{ACL_USER, Change, ClusterSettings, MAX_ITEM_SIZE, Source};
use protocol::Protocol;

use super::*;
use crate::connection::Step;
use crate::handler::Handler;

fn early(protocol: Protocol, input: &str) -> (Handler, PortConfig) {
    let port = PortConfig::default();
    port.access.set_settings(&Arc::default(), false);
    let client = ClientAddress::Unix { uid: None, pid: None };
    let gate = port.access.gate();
    (Handler::admitted(protocol, client, gate, BytesMut::from(input), port.clone()), port)
}

/// Returns the first request that the service receives after the cluster's value size `limit`
/// becomes known.
fn under_limit(protocol: Protocol, input: &str, limit: usize) -> Request {
    let (mut handler, port) = early(protocol, input);
    assert_eq!(handler.poll(Duration::ZERO), Step::Wait);
    let mut settings = ClusterSettings::default();
    settings.apply(1, Change::of(Source::Options, MAX_ITEM_SIZE, Some(limit.to_string())));
    port.access.set_settings(&Arc::new(settings), true);
    assert!(matches!(handler.poll(Duration::ZERO), Step::Call(_)));
    handler.take_batch(Duration::ZERO, return_channel().0).requests.remove(0)
}

#[test]
fn a_transaction_obeys_the_clusters_limit() {
    let request = under_limit(Protocol::Resp, "SETRANGE a 2048 x\r\n", 2048);
    assert_eq!(request.transaction().unwrap().max_value_bytes, 2048);
}

#[test]
fn an_item_obeys_the_clusters_limit() {
    for verb in ["set", "add"] {
        for (bytes, limit) in [(3000, 2048), ((1 << 20) + 1, 2 << 20)] {
            let input = format!("{verb} a 0 0 {bytes}\r\n{}\r\n", "v".repeat(bytes));
            let request = under_limit(Protocol::Memcached, &input, limit);
            let stores =
                matches!(request, Request::Write { operation: Operation::Store { .. }, .. });
            assert_eq!(stores, bytes <= limit, "{verb} of {bytes} bytes");
        }
    }
}

#[test]
fn a_client_keeps_its_connection_when_the_first_setting_of_a_cluster_is_a_password() {
    let access = Arc::new(Access::from_directives(""));
    access.set_settings(&Arc::default(), false);
    access.set_settings(&Arc::default(), true);
    let client = ClientAddress::Unix { uid: None, pid: None };
    let gate = access.gate();
    // A load balancer learns that newer settings exist before it receives them.
    access.set_settings(&Arc::default(), false);
    let rules = ["on", ">secret", "~*", "+@all"].map(str::as_bytes);
    let user = User::new(false).with_rules(rules, false).unwrap().to_stored();
    let mut settings = ClusterSettings::default();
    settings.set_by_client(1, b"user.default", format!("{ACL_USER}{user}").as_bytes());
    access.set_settings(&Arc::new(settings), true);

    let port = PortConfig { access, ..PortConfig::default() };
    let mut handler = Handler::admitted(Protocol::Resp, client, gate, "GET a\r\n".into(), port);
    assert!(matches!(handler.poll(Duration::ZERO), Step::Call(_)));
    let batch = handler.take_batch(Duration::ZERO, return_channel().0);
    assert_eq!(batch.requests[0].kind(), RequestKind::Read);
}

#[test]
fn a_probe_does_not_wait_for_the_limit() {
    let (mut handler, _) = early(Protocol::Memcached, "version\r\nmn\r\n");
    assert!(matches!(handler.poll(Duration::ZERO), Step::Call(_)));
}
