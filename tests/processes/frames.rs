//! Tests memcached's binary protocol by checking the reply to each opcode at a server, through a
//! load balancer, and at a real memcached.

use crate::differential::{exchange, frame};
use std::net::SocketAddr;

use support::cluster::{PATIENCE, TestCluster};
use support::stock::Stock;

/// Flags of 5, and no expiry.
const FLAGS_5: &[u8] = &[0, 0, 0, 5, 0, 0, 0, 0];

/// An expiry in 15 minutes.
const LATER: &[u8] = &[0, 0, 3, 132];

/// The length of a header.
const HEADER_BYTES: usize = 24;

/// The extras of an increment or decrement. The expiry has four such bytes.
const fn number(by: u8, initial: u8, expiry: u8) -> [u8; 20] {
    [0, 0, 0, 0, 0, 0, 0, by, 0, 0, 0, 0, 0, 0, 0, initial, expiry, expiry, expiry, expiry]
}

/// An opcode with its extras, key and value, and the answer: status, extras, key and value. It is
/// empty if there is none.
type Asked<'a> = (u8, &'a [u8], &'a str, &'a str, &'a str);

/// All opcodes, in this order on one connection.
#[rustfmt::skip]
const ASKED: &[Asked<'_>] = &[
    (0x08, &[], "", "", "0|||"),
    (0x01, FLAGS_5, "k", "abc", "0|||"),
    (0x00, &[], "k", "", "0|00000005||abc"),
    (0x0c, &[], "k", "", "0|00000005|k|abc"),
    (0x09, &[], "miss", "", ""),
    (0x0d, &[], "miss", "", ""),
    (0x09, &[], "k", "", "0|00000005||abc"),
    (0x0d, &[], "k", "", "0|00000005|k|abc"),
    (0x00, &[], "miss", "", "1|||Not found"),
    (0x0c, &[], "miss", "", "1||miss|"),
    (0x02, FLAGS_5, "k", "x", "2|||Data exists for key."),
    (0x02, FLAGS_5, "n", "5", "0|||"),
    (0x03, FLAGS_5, "miss", "x", "1|||Not found"),
    (0x03, FLAGS_5, "k", "abc", "0|||"),
    (0x0e, &[], "k", "d", "0|||"),
    (0x0f, &[], "k", "_", "0|||"),
    (0x0e, &[], "miss", "d", "5|||Not stored."),
    (0x0f, &[], "miss", "d", "5|||Not stored."),
    (0x00, &[], "k", "", "0|00000005||_abcd"),
    (0x05, &number(3, 0, 0), "n", "", "0|||\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\x08"),
    (0x06, &number(1, 0, 0), "n", "", "0|||\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\x07"),
    (0x05, &number(1, 41, 0), "made", "", "0|||\\x00\\x00\\x00\\x00\\x00\\x00\\x00)"),
    (0x05, &number(1, 41, 0), "made", "", "0|||\\x00\\x00\\x00\\x00\\x00\\x00\\x00*"),
    (0x06, &number(1, 9, 0xff), "miss", "", "1|||Not found"),
    (0x05, &number(1, 0, 0), "k", "", "6|||Non-numeric server-side value for incr or decr"),
    (0x1c, LATER, "k", "", "0|00000005||"),
    (0x1c, LATER, "miss", "", "1|||Not found"),
    (0x1d, LATER, "k", "", "0|00000005||_abcd"),
    (0x1d, LATER, "miss", "", "1|||Not found"),
    (0x1e, LATER, "k", "", "0|00000005||_abcd"),
    (0x1e, LATER, "miss", "", ""),
    (0x23, LATER, "k", "", "0|00000005|k|_abcd"),
    (0x23, LATER, "miss", "", "1||miss|"),
    (0x24, LATER, "k", "", "0|00000005|k|_abcd"),
    (0x24, LATER, "miss", "", ""),
    (0x11, FLAGS_5, "q", "a", ""),
    (0x12, FLAGS_5, "q", "a", "2|||Data exists for key."),
    (0x13, FLAGS_5, "q", "b", ""),
    (0x13, FLAGS_5, "miss", "b", "1|||Not found"),
    (0x19, &[], "q", "c", ""),
    (0x1a, &[], "q", "a", ""),
    (0x19, &[], "miss", "c", "5|||Not stored."),
    (0x00, &[], "q", "", "0|00000005||abc"),
    (0x15, &number(1, 0, 0), "n", "", ""),
    (0x16, &number(2, 0, 0), "n", "", ""),
    (0x16, &number(2, 0, 0xff), "miss", "", "1|||Not found"),
    (0x00, &[], "n", "", "0|00000005||6"),
    (0x14, &[], "q", "", ""),
    (0x14, &[], "q", "", "1|||Not found"),
    (0x04, &[], "k", "", "0|||"),
    (0x04, &[], "k", "", "1|||Not found"),
    (0x18, &[], "", "", ""),
    (0x00, &[], "n", "", "1|||Not found"),
    (0x01, FLAGS_5, "a b\r\n\x00", "odd", "0|||"),
    (0x0c, &[], "a b\r\n\x00", "", "0|00000005|a b\\r\\n\\x00|odd"),
    (0x1b, &[], "", "", "81|||Unknown command"),
    (0x10, &[], "reset", "", "0|||"),
    (0x20, &[], "", "", "81|||Unknown command"),
    (0x70, &[], "", "", "81|||Unknown command"),
    (0x10, &[], "nobody", "", "1|||Not found"),
    (0x0a, &[], "", "", "0|||"),
    (0x07, &[], "", "", "0|||"),
];

/// Plays all frames.
fn check(address: SocketAddr, who: &str) {
    let frames = (0..).zip(ASKED).map(|(number, (opcode, extras, key, value, _))| {
        frame(*opcode, extras, key, value, 0, number)
    });
    let answer = exchange(address, &[&frames.collect::<Vec<_>>().concat()]);
    let mut answers = vec![String::new(); ASKED.len()];
    let mut rest = &answer[..];
    while let Some((header, behind)) = rest.split_at_checked(HEADER_BYTES) {
        let field = |at: usize| u32::from_be_bytes(header[at..at + 4].try_into().unwrap()) as usize;
        let number = field(12);
        assert_eq!((header[0], header[1]), (0x81, ASKED[number].0), "{who}");
        let (body, next) = behind.split_at(field(8));
        let (extras, body) = body.split_at(header[4].into());
        let (key, value) = body.split_at(header[3].into());
        let extras: String = extras.iter().map(|byte| format!("{byte:02x}")).collect();
        let key = key.escape_ascii();
        let value = value.escape_ascii();
        answers[number] = format!("{:x}|{extras}|{key}|{value}", header[7]);
        rest = next;
    }
    assert!(rest.is_empty(), "{who}: half a frame");
    for ((opcode, _, key, _, expected), answer) in ASKED.iter().zip(&answers) {
        assert_eq!(answer, expected, "{who}: {opcode:#04x} {key:?}");
    }
}

#[test]
fn binary_replies_match_memcached_for_every_opcode() {
    if let Some(stock) = Stock::start() {
        check(stock.address, "memcached");
    }
    let cluster = TestCluster::start(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    let follower = cluster.running().into_iter().find(|name| *name != leader).unwrap();
    check(cluster.client_address(&leader), "the leader");
    check(cluster.client_address(&follower), "a follower");
    check(cluster.lb_client(), "a load balancer");
}
