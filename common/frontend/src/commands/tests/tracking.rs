//! Tests of the options of `CLIENT TRACKING`, and of footprints (the keys that a reply depends on).

use model::transaction::Footprint;
use model::transaction::Tracked::{Changes, Nothing, Reads};

use super::*;
use protocol::resp::scan::take_footprints;

fn requests(options: &str, lines: &str) -> Vec<Request> {
    let mut connection = Connection::open();
    connection.expect(&[(&format!("CLIENT TRACKING {options}"), "+OK")]);
    let decode = |line| {
        let parsed = connection.decoder.decode(&mut format!("{line}\r\n").as_str().into());
        let Parsed::Request(request) = parsed else { panic!("{line}") };
        request
    };
    lines.split("; ").map(decode).collect()
}

#[test]
fn tracking_options_are_validated_and_reported() {
    Connection::open().expect(&[
        ("CLIENT CACHING yes", "-ERR CLIENT CACHING can be called only..."),
        ("CLIENT TRACKING maybe", "-ERR syntax error"),
        ("CLIENT TRACKING on BCAST PREFIX", "-ERR syntax error"),
        ("CLIENT TRACKING on REDIRECT x", "-ERR value is not an integer..."),
        ("CLIENT TRACKING on PREFIX a", "-ERR PREFIX option requires BCAST..."),
        ("CLIENT TRACKING on BCAST OPTIN", "-ERR OPTIN and OPTOUT are not compatible..."),
        ("CLIENT TRACKING on OPTIN OPTOUT", "-ERR You can't specify both..."),
        (
            "CLIENT TRACKING on BCAST PREFIX ab PREFIX a",
            "-ERR Prefix 'ab' overlaps with another...",
        ),
        (&format!("CLIENT TRACKING on BCAST PREFIX {}", "a".repeat(4097)), "-STORELIMIT..."),
        ("CLIENT GETREDIR", ":-1"),
        ("CLIENT TRACKING on BCAST PREFIX a", "+OK"),
        ("CLIENT TRACKING on BCAST PREFIX ab", "-ERR Prefix 'ab' overlaps with an existing..."),
        ("CLIENT TRACKING on", "-ERR You can't switch BCAST..."),
        ("CLIENT TRACKING on BCAST PREFIX b NOLOOP", "+OK"),
        (
            "CLIENT TRACKINGINFO",
            "*6 $5 flags *3 $2 on $5 bcast $6 noloop $8 redirect :0 $8 prefixes *2 $1 a $1 b",
        ),
        ("RESET", "+RESET"),
        ("CLIENT TRACKING on OPTIN", "+OK"),
        ("CLIENT TRACKING on OPTOUT", "-ERR You can't switch OPTIN/OPTOUT..."),
        ("CLIENT CACHING no", "-ERR CLIENT CACHING NO is only valid..."),
        ("CLIENT CACHING yes", "+OK"),
        ("CLIENT TRACKINGINFO", "*6 $5 flags *3 $2 on $5 optin $11 caching-yes..."),
    ]);
}

#[test]
fn client_caching_applies_to_one_command_or_transaction() {
    for (options, lines, expected) in [
        ("off", "GET a; SET a 1", [Nothing, Nothing]),
        ("on", "GET a; KEYS *", [Reads, Nothing]),
        ("on", "BLPOP a 0; WATCH a", [Nothing, Nothing]),
        ("on OPTIN", "CLIENT CACHING yes; CLIENT ID; GET a; GET a", [Reads, Nothing]),
        ("on OPTIN", "CLIENT CACHING yes; PING; GET a; FLUSHALL", [Nothing, Changes]),
        ("on OPTIN", "CLIENT CACHING yes; MULTI; PTTL a; GET a; EXEC; DEL a", [Reads, Changes]),
        ("on OPTIN", "MULTI; CLIENT CACHING yes; GET a; EXEC; GET a", [Reads, Nothing]),
        ("on OPTOUT", "CLIENT CACHING no; GET a; GET a", [Nothing, Reads]),
        ("on OPTOUT", "MULTI; GET a; CLIENT CACHING no; EXEC; GET a", [Reads, Reads]),
    ] {
        let requests = requests(options, lines);
        let tracked = requests.iter().filter_map(Request::transaction).map(Transaction::tracked);
        assert_eq!(Vec::from_iter(tracked), expected, "{options}: {lines}");
    }
}

#[test]
fn take_footprints_handles_any_chunk_boundary() {
    let requests = requests("on", "GET a; KEYS *; GET b");
    let mut footprint = Footprint::default();
    footprint.add_read(b"a\r\n");
    let replies =
        [Reply::error("ERR no"), numbers(&[1, 2]), footprint.wrap_reply(Reply::bulk("v"))];
    let mut whole = Replies::default();
    for (request, reply) in requests.iter().zip(&replies) {
        Protocol::Resp.encode(request, Response::Replied(reply), &mut whole);
    }
    let whole = whole.into_text().freeze();
    for at in 1..whole.len() {
        let mut cut = Replies::default();
        cut.share(whole.slice(..at));
        cut.share(whole.slice(at..));
        assert_eq!(take_footprints(&requests, &mut cut), Some(vec![footprint.clone()]));
        assert_eq!(text(cut), "-ERR no *2 :1 :2 $1 v");
    }
}
