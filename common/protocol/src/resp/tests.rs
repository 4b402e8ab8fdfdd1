//! Tests for encoding replies and for inspecting encoded replies.

use bytes::Bytes;
use model::request::Request;
use model::response::{Refusal, Response};
use model::transaction::{Builder, Reply, ReplyEncoding, ReplyShape, Transaction};

use super::encode::{put_reply, refusal};

use crate::{Protocol, Replies};

fn encoded(replies: &[Reply], form: ReplyEncoding) -> Replies {
    let mut out = Replies::default();
    replies.iter().for_each(|reply| put_reply(reply, form, &mut out));
    out
}

/// Returns a reply of every kind, with its encoding in RESP2 and in RESP3.
fn kinds() -> Vec<(Reply, &'static str, &'static str)> {
    vec![
        (Reply::OK, "+OK", "+OK"),
        (Reply::Error("ERR a\n+b".into()), "-ERR a +b", "-ERR a +b"),
        (Reply::Integer(i64::MIN), ":-9223372036854775808", ":-9223372036854775808"),
        (Reply::bulk(""), "$0", "$0"),
        (Reply::bulk("\r\n-OOM x"), "$8  -OOM x", "$8  -OOM x"),
        (Reply::Nil, "$-1", "_"),
        (Reply::NilArray, "*-1", "_"),
        (Reply::Boolean(true), ":1", "#t"),
        (Reply::Boolean(false), ":0", "#f"),
        (Reply::Double("1.5".into()), "$3 1.5", ",1.5"),
        (Reply::Text("hi".into()), "$2 hi", "=6 txt:hi"),
        (Reply::Array(vec![Reply::error("OOM x"), numbers(&[])]), "*2 -OOM x *0", "*2 -OOM x *0"),
        (Reply::Set(vec![Reply::OK]), "*1 +OK", "~1 +OK"),
        (Reply::Map(vec![(Reply::bulk("a"), numbers(&[1]))]), "*2 $1 a *1 :1", "%1 $1 a *1 :1"),
    ]
}

#[test]
fn every_reply_kind_encodes_in_resp2_and_resp3() {
    for (reply, resp2, resp3) in kinds() {
        let replies = [reply];
        assert_eq!(text(encoded(&replies, ReplyEncoding::Resp2)), resp2);
        assert_eq!(text(encoded(&replies, ReplyEncoding::Resp3)), resp3);
    }
}

#[test]
fn packed_reply_encodes_like_its_tree() {
    let strings = [9, 10, 99, 100, 999, 1000, 10_000].map(|length| Reply::bulk("v".repeat(length)));
    let elements = Vec::from_iter(kinds().into_iter().map(|(reply, ..)| reply).chain(strings));
    let pairs = elements.iter().map(|it| (it.clone(), it.clone())).collect();
    for tree in [Reply::Array(elements.clone()), Reply::Set(elements), Reply::Map(pairs)] {
        let mut bytes = Vec::new();
        tree.encode(&mut bytes);
        let packed = Reply::decode_packed(&bytes).unwrap();
        assert!(matches!(packed, Reply::Packed(_)));
        for form in [ReplyEncoding::Resp2, ReplyEncoding::Resp3] {
            let [packed, tree] = [&packed, &tree].map(|it| encoded(std::slice::from_ref(it), form));
            assert!(packed.own_bytes() >= packed.len(), "the copy is charged to the client");
            assert!(packed.into_text() == tree.into_text());
        }
    }
}

#[test]
fn errors_are_counted_in_own_and_relayed_replies() {
    let body = Builder::default().body(ReplyShape::Exec, 0);
    let request = Request::Transaction(Transaction::new(body, ReplyEncoding::Resp2, 1).unwrap());
    let lookalike = Reply::bulk("\r\n-ERR x".repeat(2000));
    for first in [Reply::OK, lookalike.clone(), Reply::Array(vec![lookalike])] {
        for errors in [0, 2] {
            let mut own = Replies::default();
            let replies =
                [vec![first.clone()], vec![Reply::error("ERR y"); errors], vec![Reply::OK]];
            for reply in replies.concat() {
                Protocol::Resp.encode(&request, Response::Replied(&reply), &mut own);
            }
            assert_eq!(own.has_no_errors(), errors == 0);
            let mut relayed = Replies::default();
            Protocol::Resp.relay(own.clone().into_text().freeze().into(), &mut relayed);
            for replies in [own, relayed] {
                let stats = base::telemetry::commands::ErrorStats::default();
                Protocol::Resp.inspect(&replies, &[], &stats);
                assert_eq!(stats.all().values().sum::<u64>(), errors as u64);
            }
        }
    }
}

#[test]
fn refusal_code_tells_whether_the_command_may_have_run() {
    for (why, line) in [
        (Refusal::NoLeader, "-TRYAGAIN no leader, not executed"),
        (Refusal::OutcomeUnknown, "-UNKNOWN timeout, outcome unknown"),
        (Refusal::SessionOver, "-UNKNOWN session unknown, outcome unknown"),
        (Refusal::OutOfMemory, "-OOM command not allowed when used memory > 'maxmemory'."),
    ] {
        assert_eq!(text(encoded(&[refusal(why)], ReplyEncoding::Resp2)), line);
    }
}

#[test]
fn large_values_are_shared_and_charged_only_if_unique() {
    let stored = Bytes::from(vec![b'v'; 1 << 20]);
    let shared = encoded(&[Reply::Bulk(stored.clone())], ReplyEncoding::Resp2);
    assert!(shared.len() > stored.len() && shared.own_bytes() < 200);
    let own = encoded(&[Reply::bulk(&stored)], ReplyEncoding::Resp2);
    assert!(own.text.len() < 200 && own.own_bytes() > stored.len());
}

#[test]
fn a_forwarded_batch_is_answered_in_the_protocol_of_its_client() {
    let of = |form| {
        let body = Builder::default().body(ReplyShape::Exec, 0);
        let transaction = Request::Transaction(Transaction::new(body, form, 1).unwrap());
        Protocol::from_requests(&[Request::Replied("+OK\r\n".into()), transaction])
    };
    assert_eq!([ReplyEncoding::Resp2, ReplyEncoding::Resp3].map(of), [Protocol::Resp; 2]);
    assert_eq!(of(ReplyEncoding::Packed), Protocol::Memcached);
    assert_eq!(Protocol::from_requests(&[Request::Version]), Protocol::Memcached);
}

#[test]
fn relay_finds_old_release_refusals_but_not_lookalikes() {
    let relayed = |replies: &[Reply], form| {
        let mut out = Replies::default();
        Protocol::Resp.relay(encoded(replies, form).into_text().freeze().into(), &mut out);
        out
    };
    let mut others: Vec<_> = kinds().into_iter().map(|(reply, ..)| reply).collect();
    others.push(Reply::error("TRYAGAIN rate limited, not executed"));
    for large in [0, 10_000] {
        others.push(Reply::bulk("-TRYAGAIN busy, not executed\r\n".repeat(large)));
        let with =
            |error: Reply| Vec::from_iter(others.iter().flat_map(|it| [it.clone(), error.clone()]));
        for form in [ReplyEncoding::Resp2, ReplyEncoding::Resp3] {
            assert_eq!(relayed(&others, form).count_causes(), 0);
            let replies = relayed(&with(refusal(Refusal::Busy)), form);
            assert_eq!(replies.count_causes(), others.len());
            let reworded = encoded(&with(Reply::error("ERR busy, not executed")), form);
            assert!(
                crate::resp::replace_tryagain_with_err(replies).into_text() == reworded.into_text()
            );
        }
    }
}

#[test]
fn script_error_that_resembles_a_refusal_has_no_cause() {
    let body = Builder::default().body(ReplyShape::Exec, 0);
    let request = Request::Transaction(Transaction::new(body, ReplyEncoding::Resp2, 1).unwrap());
    let mut out = Replies::default();
    Protocol::Resp.encode(&request, Response::Replied(&refusal(Refusal::Busy)), &mut out);
    assert_eq!(out.count_causes(), 0);
    assert_eq!(text(out), "-TRYAGAIN busy, not executed");
}

fn numbers(numbers: &[i64]) -> Reply {
    Reply::Array(numbers.iter().copied().map(Reply::Integer).collect())
}

fn text(replies: Replies) -> String {
    String::from_utf8_lossy(&replies.into_text()).replace("\r\n", " ").trim_end().to_owned()
}
