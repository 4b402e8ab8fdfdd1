mod detection;
mod meta;
mod random;
mod times;
mod transactions;

use model::limits::MAX_KEY_BYTES;
use model::operation::{Arithmetic, Delete, Delta, Flush, OpenSession, Operation, Store};
use model::request::{AckFormat, ItemFormat};

use super::*;
use crate::memcached::texts::BAD_SHUTDOWN;
use crate::memcached::tokens::{parse_signed, unsigned};

const MAX_VALUE_BYTES: usize = 1024;

/// Formats a request as one line. An invalid request is shown as `! text`, followed by `noreply`
/// and `close` if they apply.
fn show(request: &Request) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).escape_debug().to_string();
    let quiet = if request.noreply() { " noreply" } else { "" };
    match request {
        Request::Transaction(_) | Request::Poll(_) | Request::Replied(_) => format!("{request:?}"),
        Request::Get { keys, form } => {
            let keys: Vec<String> = keys.iter().map(text).collect();
            format!(
                "{} {}",
                if *form == ItemFormat::Lines { "get" } else { "gets" },
                keys.join(" ")
            )
        }
        Request::Write { operation, confirm: AckFormat::TooLarge } => {
            format!("too large, {}", text(operation.key().unwrap()))
        }
        Request::Write { operation, .. } => match operation {
            Operation::Store(Store { verb, key, flags, exptime, value }) => {
                format!("{verb:?} {} {flags} {exptime} [{}]{quiet}", text(key), text(value))
            }
            Operation::Delete(Delete { key }) => format!("delete {}{quiet}", text(key)),
            Operation::Arithmetic(Arithmetic { key, delta: Delta::Incr(delta), .. }) => {
                format!("Incr {} {delta}{quiet}", text(key))
            }
            Operation::Arithmetic(Arithmetic { key, delta: Delta::Decr(delta), .. }) => {
                format!("Decr {} {delta}{quiet}", text(key))
            }
            Operation::Touch(touch) => {
                let keys: Vec<_> = touch.keys().map(|key| key.escape_ascii().to_string()).collect();
                format!("{:?} {} {}{quiet}", touch.fetch, touch.exptime, keys.join(" "))
            }
            Operation::Flush(Flush { exptime }) => format!("flush {exptime}{quiet}"),
            Operation::OpenSession(OpenSession { session }) => format!("session {session:x}"),
            other @ (Operation::DeletePrefix(_) | Operation::Refresh(_) | Operation::Meta(_)) => {
                format!("{other:?}")
            }
        },
        Request::MetaGet { key, flags, debug, .. } => {
            format!("{} {}{}", if *debug { "me" } else { "mg" }, text(key), text(flags))
        }
        Request::List(list) => format!("{list:?}"),
        Request::Version => "version".to_owned(),
        Request::Stats { what } => format!("stats [{}]", text(what)),
        Request::Verbosity { .. } => format!("verbosity{quiet}"),
        Request::Discover { elasticache } => format!("discover {elasticache}"),
        Request::Quit => "quit".to_owned(),
        Request::Answered { reply, close, .. } => {
            format!("! {reply}{quiet}{}", if *close { " close" } else { "" })
        }
    }
}

/// Parses input that arrives in the given pieces, and returns the requests.
fn run<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Vec<Request> {
    let mut parser = Parser::new(MAX_VALUE_BYTES);
    let mut input = BytesMut::new();
    let mut requests = Vec::new();
    for piece in pieces {
        input.extend_from_slice(piece);
        loop {
            match parser.next(&mut input) {
                Parsed::Incomplete => break,
                Parsed::Login(credentials) => panic!("{credentials:?}"),
                Parsed::Shutdown { is_valid } => {
                    let reply = if is_valid { "shutdown" } else { BAD_SHUTDOWN };
                    requests.push(Request::answered(reply, false));
                }
                Parsed::Broken => return requests,
                Parsed::Request(request) => {
                    let last =
                        matches!(request, Request::Quit | Request::Answered { close: true, .. });
                    requests.push(request);
                    if last {
                        return requests;
                    }
                }
            }
        }
        assert!(input.len() <= MAX_GET_LINE_BYTES + 1, "keeps {} bytes", input.len());
    }
    requests
}

fn shown(input: &[u8]) -> Vec<String> {
    let whole: Vec<String> = run([input]).iter().map(show).collect();
    let bytewise: Vec<String> = run(input.chunks(1)).iter().map(show).collect();
    assert_eq!(whole, bytewise, "whole and byte by byte");
    whole
}

/// Each line is followed by a `version` command, to show that the parser is still in sync. All
/// results were compared with memcached 1.6.18, and deviations are marked.
#[test]
fn command_lines_parse_as_in_memcached() {
    let table: &[(&str, &[&str])] = &[
        ("get a", &["get a"]),
        ("  gets  a   b ", &["gets a b"]),
        ("get", &["! ERROR"]),
        ("gets ", &["! ERROR"]),
        ("GET a", &["! ERROR"]),
        ("", &["! ERROR"]),
        (" ", &["! ERROR"]),
        ("a", &["! ERROR"]),
        ("foo bar noreply", &["! ERROR"]),
        ("get noreply", &["get noreply"]),
        ("get a\tb \u{1}\r \u{7f}", &["get a\\tb \\u{1}\\r \\u{7f}"]),
        ("get a\0b c", &["get a\\0b c"]),
        ("get \u{e9}", &["get \u{e9}"]),
        ("delete k", &["delete k"]),
        ("delete k noreply", &["delete k noreply"]),
        ("delete k 0", &["delete k"]),
        ("delete k 0 noreply", &["delete k noreply"]),
        ("delete noreply", &["delete noreply"]),
        ("delete", &["! ERROR"]),
        ("delete k 0 noreply x", &["! ERROR"]),
        ("delete k 1", &["! CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]"]),
        (
            "delete k 00",
            &["! CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]"],
        ),
        (
            "delete k 0 x",
            &["! CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]"],
        ),
        (
            "delete k noreply 0",
            &["! CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]"],
        ),
        (
            "delete k 1 noreply",
            &["! CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply] noreply"],
        ),
        ("incr n 1", &["Incr n 1"]),
        ("decr n +18446744073709551615 noreply", &["Decr n 18446744073709551615 noreply"]),
        ("incr n 1 x", &["Incr n 1"]),
        ("incr", &["! ERROR"]),
        ("incr n", &["! ERROR"]),
        ("incr n 1 x y", &["! ERROR"]),
        ("incr n x", &["! CLIENT_ERROR invalid numeric delta argument"]),
        ("incr n 1x", &["! CLIENT_ERROR invalid numeric delta argument"]),
        ("incr n -1", &["! CLIENT_ERROR invalid numeric delta argument"]),
        ("incr n -9223372036854775808", &["! CLIENT_ERROR invalid numeric delta argument"]),
        ("incr n -9223372036854775809", &["Incr n 9223372036854775807"]),
        ("incr n \t1\tx", &["Incr n 1"]),
        ("incr n 18446744073709551616", &["! CLIENT_ERROR invalid numeric delta argument"]),
        ("decr n x noreply", &["! CLIENT_ERROR invalid numeric delta argument noreply"]),
        ("incr n noreply", &["! CLIENT_ERROR invalid numeric delta argument noreply"]),
        ("version", &["version"]),
        ("version x", &["version"]),
        ("versionx", &["! ERROR"]),
        ("verbosity 1", &["verbosity"]),
        ("verbosity 1 noreply", &["verbosity noreply"]),
        ("verbosity 1 2 noreply", &["! ERROR"]),
        ("verbosity", &["! ERROR"]),
        ("verbosity 0 1 2 3", &["! ERROR"]),
        ("verbosity x", &["! CLIENT_ERROR bad command line format"]),
        ("verbosity noreply", &["! CLIENT_ERROR bad command line format noreply"]),
        ("stats", &["stats []"]),
        ("stats  raft x  ", &["stats [raft x]"]),
        ("get-servers", &["discover false"]),
        ("get-servers x", &["! ERROR"]),
        ("config get cluster", &["discover true"]),
        ("config get", &["! ERROR"]),
        ("config get cluster x", &["! ERROR"]),
        ("config set cluster", &["! ERROR"]),
    ];
    check(table);
}

/// Checks the parsing of `session` commands and write id tokens.
#[test]
fn parses_sessions_and_write_ids() {
    check(&[
        // memcached ignores write ids, except after `delete`.
        ("incr n 1 @5.2.1", &["Incr n 1"]),
        ("decr n 1 @5.2.1!", &["Decr n 1"]),
        ("delete k @5.2.1", &["delete k"]),
        ("delete @k", &["delete @k"]),
        ("delete k @5.2", &["! CLIENT_ERROR bad write id"]),
        ("incr n 1 @", &["! CLIENT_ERROR bad write id"]),
        ("incr n @5.2.1", &["! CLIENT_ERROR invalid numeric delta argument"]),
        ("incr n 1 @5.2.1 noreply", &["! ERROR"]),
        ("incr n 1 noreply @5.2.1", &["! ERROR"]),
        (
            "delete k 0 @5.2.1",
            &["! CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]"],
        ),
        ("get k @5.2.1", &["get k @5.2.1"]),
        ("session 1f", &["session 1f"]),
        ("session ffffffffffffffff", &["session ffffffffffffffff"]),
        ("session", &["! ERROR"]),
        ("session 1 noreply", &["! ERROR"]),
        ("session 0", &["! CLIENT_ERROR bad command line format"]),
        ("session 1g", &["! CLIENT_ERROR bad command line format"]),
    ]);
}

fn check(table: &[(&str, &[&str])]) {
    for (line, expected) in table {
        for end in ["\n", "\r\n"] {
            let input = format!("{line}{end}version{end}");
            let mut expected = expected.to_vec();
            expected.push("version");
            if line.starts_with("get-servers ") {
                // When fed byte by byte, the bare `get-servers` is answered before the rest
                // arrives, so test only the complete input.
                let whole: Vec<String> = run([input.as_bytes()]).iter().map(show).collect();
                assert_eq!(whole, expected, "{line}");
                continue;
            }
            assert_eq!(shown(input.as_bytes()), expected, "{line}");
        }
    }
}

#[test]
fn parses_storage_lines_and_data_blocks() {
    const BAD: &str = "! CLIENT_ERROR bad command line format";
    let table: &[(&str, &[&str])] = &[
        ("set k 1 2 5\r\nabcde\r\n", &["Set k 1 2 [abcde]"]),
        ("set k 1 2 5\nabcde\r\n", &["Set k 1 2 [abcde]"]),
        ("set k 0 0 0\r\n\r\n", &["Set k 0 0 []"]),
        ("set k 0 0 4\r\n\r\n\r\n\r\n", &["Set k 0 0 [\\r\\n\\r\\n]"]),
        ("add k 4294967295 -1 +1 noreply\r\na\r\n", &["Add k 4294967295 -1 [a] noreply"]),
        ("replace k 0 99999999999 1 x\r\na\r\n", &["Replace k 0 99999999999 [a]"]),
        ("append k 010 0 01 NOREPLY\r\na\r\n", &["Append(1024) k 10 0 [a]"]),
        ("prepend k 0 0 1\r\na\r\n", &["Prepend(1024) k 0 0 [a]"]),
        ("cas k 0 0 1 18446744073709551615\r\na\r\n", &["Cas(18446744073709551615) k 0 0 [a]"]),
        ("cas k 0 0 1 7 noreply\r\na\r\n", &["Cas(7) k 0 0 [a] noreply"]),
        ("set k 0 0 1 @5.2.1\r\na\r\n", &["Set k 0 0 [a]"]),
        ("set @k 0 0 1\r\na\r\n", &["Set @k 0 0 [a]"]),
        ("cas k 0 0 1 7 @5.2.1\r\na\r\n", &["Cas(7) k 0 0 [a]"]),
        ("set k 0 0 1 @5\r\na\r\n", &["! CLIENT_ERROR bad write id"]),
        ("cas k 0 0 1 @5.2.1\r\na\r\n", &[BAD]),
        ("set k 0 0 1 noreply @5.2.1\r\na\r\n", &["Set k 0 0 [a]"]),
        // Numbers are parsed as in C.
        ("set k 4294967296 0 1\r\na\r\n", &["Set k 0 0 [a]"]),
        ("set k \t1 0\r 1\tx\r\na\r\n", &["Set k 1 0 [a]"]),
        // Lines without a valid length: the rest is parsed as the next command.
        ("set\r\n", &[BAD]),
        ("set noreply\r\n", &[BAD]),
        ("set k 0 0\r\n", &[BAD]),
        ("set k 0 0 -1\r\n", &[BAD]),
        ("set k 0 0 x\r\n", &[BAD]),
        ("set k 0 0 5x\r\n", &[BAD]),
        ("set k 0 0 2147483646\r\n", &[BAD]),
        ("set k 0 0 2147483647\r\n", &[BAD]),
        ("set k 0 0 noreply\r\n", &[BAD]),
        // Other invalid lines: the block is skipped.
        ("set k x 0 5\r\nabcde\r\n", &[BAD]),
        ("set k -1 0 5\r\nabcde\r\n", &[BAD]),
        ("set k 0x10 0 5\r\nabcde\r\n", &[BAD]),
        ("set k 0 x 5\r\nabcde\r\n", &[BAD]),
        ("set k 0 -+1 5\r\nabcde\r\n", &[BAD]),
        ("set k x 0 5 noreply\r\nget a\r\n", &["! CLIENT_ERROR bad command line format noreply"]),
        ("cas k 0 0 5\r\nabcde\r\n", &[BAD]),
        ("cas k 0 0 5 x\r\nabcde\r\n", &[BAD]),
        ("cas k 0 0 5 -1\r\nabcde\r\n", &[BAD]),
        // Extra arguments are ignored.
        ("set k 0 0 5 noreply x\r\nabcde\r\n", &["Set k 0 0 [abcde]"]),
        ("cas k 0 0 5 1 x y\r\nabcde\r\n", &["Cas(1) k 0 0 [abcde]"]),
        // If a block does not end where it should, exactly its bytes are skipped.
        ("set k 0 0 5\r\nabcdeXY", &["! CLIENT_ERROR bad data chunk"]),
        ("set k 0 0 5\r\nabcdefgh\r\n", &["! CLIENT_ERROR bad data chunk", "! ERROR"]),
        (
            "set k 0 0 5 noreply\r\nabcdefgh\r\n",
            &["! CLIENT_ERROR bad data chunk noreply", "! ERROR"],
        ),
        ("set k 0 0 0\r\n\n\n", &["! CLIENT_ERROR bad data chunk"]),
    ];
    for (input, expected) in table {
        let mut expected = expected.to_vec();
        expected.push("version");
        assert_eq!(shown(format!("{input}version\r\n").as_bytes()), expected, "{input}");
    }
    // If the announced length is too long, the start of the next command is skipped with the block.
    assert_eq!(
        shown(b"set k 0 0 5\r\nabc\r\nversion\r\n"),
        ["! CLIENT_ERROR bad data chunk", "! ERROR"]
    );
}

#[test]
fn keys_longer_than_250_bytes_are_rejected() {
    let longest = "k".repeat(MAX_KEY_BYTES);
    let longer = "k".repeat(MAX_KEY_BYTES + 1);
    assert_eq!(shown(format!("get {longest}\r\n").as_bytes()), [format!("get {longest}")]);
    for line in [
        format!("get {longer}"),
        format!("get a {longer} b"),
        format!("delete {longer}"),
        format!("incr {longer} 1"),
        format!("cas {longer} 0 0 5 1\r\nget a"),
    ] {
        assert_eq!(
            shown(format!("{line}\r\nversion\r\n").as_bytes()),
            ["! CLIENT_ERROR bad command line format", "version"],
            "{line}"
        );
    }
}

#[test]
fn each_write_gets_the_ids_of_its_own_token() {
    let text = b"incr n 1 @5.2.1\r\nget k\r\nset k 0 0 1 @5.3.1!\r\na\r\nset k 0 0 1\r\na\r\n\
        delete k @5.4.4\r\nset k 0 0 5 @5.5.4\r\nabcdeXYincr n 1 x\r\n";
    for size in [1, 7, text.len()] {
        let mut parser = Parser::new(MAX_VALUE_BYTES);
        let mut input = BytesMut::new();
        let mut found = Vec::new();
        for piece in text.chunks(size) {
            input.extend_from_slice(piece);
            while let Parsed::Request(_) = parser.next(&mut input) {
                found.push(
                    parser.ids().map(|ids| (ids.first_sequence, ids.done_below, ids.is_retry)),
                );
            }
        }
        let named = |sequence, done_below, again| Some((sequence, done_below, again));
        let first = named(2, 1, false);
        let last = named(4, 4, false);
        // The write with the invalid block is refused, but still has its sequence number.
        let expected = [first, None, named(3, 1, true), None, last, named(5, 4, false), None];
        assert_eq!(found, expected);
    }
}

#[test]
fn values_above_the_limit_are_swallowed() {
    let at_limit =
        format!("set k 0 0 {0}\r\n{1}\r\n", MAX_VALUE_BYTES, "v".repeat(MAX_VALUE_BYTES));
    assert_eq!(shown(at_limit.as_bytes()).len(), 1);
    for (option, quiet) in [("", ""), (" noreply", " noreply")] {
        let value = "v\n".repeat(100_000);
        let input = |verb| format!("{verb} k 0 0 200000{option}\r\n{value}\r\nversion\r\n");
        assert_eq!(
            shown(input("add").as_bytes()),
            [format!("! SERVER_ERROR object too large for cache{quiet}"), "version".to_owned()]
        );
        // The old value is deleted.
        let removes = if quiet.is_empty() { "too large, k" } else { "delete k noreply" };
        assert_eq!(shown(input("set").as_bytes()), [removes, "version"]);
    }
}

#[test]
fn the_longest_value_is_swallowed_in_bounded_memory() {
    let mut parser = Parser::new(MAX_VALUE_BYTES);
    let longest = i32::MAX as u64 - 2;
    let mut input = BytesMut::from(format!("set k 0 0 {longest}\r\n").as_bytes());
    let Parsed::Request(request) = parser.next(&mut input) else { panic!("refused at once") };
    assert_eq!(show(&request), "too large, k");
    let piece = vec![b'x'; 1 << 20];
    let mut left = longest + 2;
    while left > 0 {
        let now = left.min(piece.len() as u64);
        input.extend_from_slice(&piece[..now as usize]);
        left -= now;
        assert!(matches!(parser.next(&mut input), Parsed::Incomplete));
        assert!(input.is_empty() && input.capacity() <= 4 * piece.len());
    }
    input.extend_from_slice(b"version\r\n");
    assert!(matches!(parser.next(&mut input), Parsed::Request(Request::Version)));
}

#[test]
fn overlong_lines_close_the_connection() {
    let line = "x".repeat(MAX_LINE_BYTES);
    assert_eq!(shown(format!("{line}\nversion\n").as_bytes()), ["! ERROR", "version"]);
    assert_eq!(shown(format!("{line}x").as_bytes()), ["! CLIENT_ERROR line too long close"]);
    assert_eq!(
        shown(format!("{line}x\nversion\n").as_bytes()),
        ["! CLIENT_ERROR line too long close"]
    );
    let ten_megabytes = vec![b'x'; 10_000_000];
    let requests = run(ten_megabytes.chunks(1460));
    assert_eq!(requests.len(), 1);

    // Only multi-key gets may be longer. A get that exceeds even that limit closes the connection.
    for command in ["get", "  gets"] {
        let keys = " xyz".repeat((MAX_GET_LINE_BYTES - command.len()) / 4);
        for (more, refused) in [("", false), (" xyz xyz", true), (&keys, true)] {
            let input = format!("{command}{keys}{more}\nversion\n");
            let requests = run(input.as_bytes().chunks(100_000));
            assert_eq!(requests, run([input.as_bytes()]));
            match refused {
                true => assert_eq!(
                    shown(input.as_bytes()),
                    ["! CLIENT_ERROR line too long noreply close"]
                ),
                false => assert_eq!(requests[1..], [Request::Version]),
            }
        }
    }
}

#[test]
fn get_servers_needs_no_line_end() {
    assert_eq!(shown(b"get-servers"), ["discover false"]);
    for end in ["\n", "\r\n", " \r\n"] {
        let late = [b"get-servers".as_slice(), end.as_bytes(), b"version\r\n"];
        let requests: Vec<String> = run(late).iter().map(show).collect();
        assert_eq!(requests, ["discover false", "version"]);
    }
    assert_eq!(shown(b"get-servers\r\nget-servers\n"), ["discover false", "discover false"]);
}

#[test]
fn http_request_closes_the_connection() {
    for method in ["GET", "POST", "OPTIONS", "any", "PRI"] {
        let request = format!("{method} / HTTP/1.1\r\nHost: x\r\n\r\nset k 0 0 1\r\nv\r\n");
        assert_eq!(shown(request.as_bytes()), ["! ERROR noreply close"]);
    }
    assert_eq!(shown(b"POST /\r\nget HTTP/1.1\r\n"), ["! ERROR", "get HTTP/1.1"]);
}

#[test]
fn binary_protocol_is_told_apart_by_the_first_byte() {
    let mut noop = vec![0x80, 0x0a];
    noop.resize(24, 0);
    assert_eq!(shown(&noop), ["verbosity"]);
    assert_eq!(shown(b"version\r\n\x80\r\n"), ["version", "! ERROR"]);
    assert_eq!(shown(b"quit\r\nversion\r\n"), ["quit"]);
}

#[test]
fn large_value_is_received_without_reallocation() {
    const VALUE_BYTES: usize = 1 << 20;
    let mut whole = format!("set k 0 0 {VALUE_BYTES}\r\n").into_bytes();
    whole.resize(whole.len() + VALUE_BYTES, b'v');
    whole.extend_from_slice(b"\r\n");
    let mut parser = Parser::new(VALUE_BYTES);
    let mut input = BytesMut::new();
    let mut place = std::ptr::null();
    let pieces = whole.chunks(1460);
    let last = pieces.len() - 1;
    for (index, piece) in pieces.enumerate() {
        input.extend_from_slice(piece);
        match index {
            // The full capacity was reserved up front, so the buffer never moves again.
            1 => place = input.as_ptr(),
            2.. => assert_eq!(place, input.as_ptr()),
            _ => {}
        }
        let parsed = parser.next(&mut input);
        assert_eq!(matches!(parsed, Parsed::Request(_)), index == last);
        assert_eq!(parser.missing_bytes(&input) == 0, index == last);
    }
}

#[test]
fn long_lines_are_rejected_before_login() {
    let line = format!("get {}", "k ".repeat(1000));
    for (mut parser, is_too_long) in
        [(Parser::before_login(), true), (Parser::new(MAX_VALUE_BYTES), false)]
    {
        let parsed = parser.next(&mut BytesMut::from(line.as_bytes()));
        let ends = matches!(parsed, Parsed::Request(Request::Answered { close: true, .. }));
        assert_eq!(ends, is_too_long, "{parsed:?}");
    }
}

#[test]
fn requests_are_slices_of_the_input() {
    let mut input = BytesMut::from(&b"set key 0 0 5\r\nvalue\r\n"[..]);
    let place = input.as_ptr() as usize;
    let Parsed::Request(Request::Write {
        operation: Operation::Store(Store { key, value, .. }),
        ..
    }) = Parser::new(MAX_VALUE_BYTES).next(&mut input)
    else {
        panic!("a set")
    };
    assert_eq!((key.as_ptr() as usize, value.as_ptr() as usize), (place + 4, place + 15));
}
