//! Replies to bytes, and what the connection reads in these.

use bytes::Bytes;
use model::response::Refusal;
use model::transaction::{Builder, ReplyForm, Shape};

use super::super::encode::{put_reply, refusal};
use super::super::multi::Awaited;
use super::*;
use crate::Protocol;

fn encoded(replies: &[Reply], form: ReplyForm) -> Replies {
    let mut out = Replies::default();
    replies.iter().for_each(|reply| put_reply(reply, form, &mut out));
    out
}

/// Replies of all kinds, with their text in RESP2 and in RESP3.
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
fn each_reply_has_a_form_in_both_versions() {
    for (reply, resp2, resp3) in kinds() {
        let replies = [reply];
        assert_eq!(text(encoded(&replies, ReplyForm::Resp2)), resp2);
        assert_eq!(text(encoded(&replies, ReplyForm::Resp3)), resp3);
    }
}

#[test]
fn the_code_of_a_refusal_says_whether_it_may_have_been_executed() {
    for (why, line) in [
        (Refusal::NoLeader, "-TRYAGAIN no leader, not executed"),
        (Refusal::OutcomeUnknown, "-UNKNOWN timeout, outcome unknown"),
        (Refusal::SessionOver, "-UNKNOWN session unknown, outcome unknown"),
        (Refusal::OutOfMemory, "-OOM command not allowed when used memory > 'maxmemory'."),
    ] {
        assert_eq!(text(encoded(&[refusal(why)], ReplyForm::Resp2)), line);
    }
}

#[test]
fn refusals_count_and_what_looks_like_them_does_not() {
    let mut others: Vec<_> = kinds().into_iter().map(|(reply, ..)| reply).collect();
    for large in [0, 10_000] {
        others.push(Reply::bulk("-OOM x\r\n".repeat(large)));
        for form in [ReplyForm::Resp2, ReplyForm::Resp3] {
            assert_eq!(Resp::count_refusals(&encoded(&others, form)), 0);
            let mixed = others.iter().flat_map(|other| [other.clone(), refusal(Refusal::Busy)]);
            let mut replies = encoded(&mixed.collect::<Vec<_>>(), form);
            assert_eq!(Resp::count_refusals(&replies), others.len() as u64);
            // The same again, as another node sends them.
            replies.append(replies.clone().into_text().freeze());
            assert_eq!(Resp::count_refusals(&replies), 2 * others.len() as u64);
        }
    }
}

#[test]
fn a_large_value_is_shared_and_counts_unless_something_else_holds_it() {
    let stored = Bytes::from(vec![b'v'; 1 << 20]);
    let shared = encoded(&[Reply::Bulk(stored.clone())], ReplyForm::Resp2);
    assert!(shared.len() > stored.len() && shared.own_bytes() < 200);
    let own = encoded(&[Reply::bulk(&stored)], ReplyForm::Resp2);
    assert!(own.text.len() < 200 && own.own_bytes() > stored.len());
}

#[test]
fn only_the_last_reply_of_the_last_part_is_that_of_a_watch() {
    let earlier = [numbers(&[1, 1]), Reply::bulk("v".repeat(100_000)), numbers(&[2, 0])];
    let with = |last| encoded(&[&earlier[..], &[last]].concat(), ReplyForm::Resp3);
    let mut relayed = Replies::default();
    relayed.append(with(numbers(&[3, 1])).into_text().freeze());
    for mut replies in [with(numbers(&[3, 1])), relayed] {
        let (awaited, bytes) = (Awaited::new(true), replies.len());
        Resp::frame(&awaited, 0, 1, &mut replies);
        assert_eq!((awaited.array(), replies.len()), (None, bytes));
        Resp::frame(&awaited, 5, 0, &mut replies);
        assert_eq!(awaited.array(), Some(&[3, 1][..]));
        assert!(replies.text.len() < 100, "the value is not copied");
        assert!(replies.into_text() == with(Reply::OK).into_text());
    }
}

#[test]
fn a_forwarded_batch_is_answered_in_the_protocol_of_its_client() {
    let of = |form| {
        let body = Builder::default().body(Shape::Exec, 0);
        let transaction = Request::Transaction(Transaction::new(body, form, 1).unwrap());
        Protocol::of_requests(&[Request::Replied("+OK\r\n".into()), transaction])
    };
    assert_eq!([ReplyForm::Resp2, ReplyForm::Resp3].map(of), [Protocol::Resp; 2]);
    assert_eq!(of(ReplyForm::Packed), Protocol::Memcached);
    assert_eq!(Protocol::of_requests(&[Request::Version]), Protocol::Memcached);
}

#[test]
fn refusals_are_found_and_reworded_wherever_the_replies_are_cut() {
    let others = "$28\r\n-TRYAGAIN busy, not executed\r\n*2\r\n:1\r\n-OOM x\r\n";
    let with = |code| format!("{others}-{code} busy, not executed\r\n").repeat(2);
    let whole = with("TRYAGAIN");
    for length in 1..=whole.len() {
        let mut replies = Replies::default();
        whole.as_bytes().chunks(length).for_each(|it| replies.share(Bytes::copy_from_slice(it)));
        assert_eq!([2, 3, 6].map(|it| Resp::count_refusals_among(&replies, it)), [0, 1, 2]);
        assert_eq!(crate::resp::without_try_again(replies).into_text(), with("ERR"));
    }
}
