//! Tests of command parsing and its size limits.

use model::limits::{
    MAX_ELEMENT_BYTES, MAX_PLAIN_TRANSACTION_BYTES, MAX_STRING_BYTES, MAX_TRANSACTION_ARGS,
};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const TOO_LARGE: &str = "-STORELIMIT the command or transaction is too large, not executed";

#[test]
fn protocol_is_detected_from_first_bytes() {
    let long = format!("SET k {}", "v".repeat(2000));
    for start in [
        "*",
        "PING\r\n",
        "ping\n",
        "ping me\r\n",
        "GET k\r\n",
        "HELLO 3\r\n",
        &long,
        &long.to_lowercase(),
        "Get k\r\n",
        "set a 1\r\n",
        "set a 1 ex 10\n",
        "set a \"b 0 1\"\n",
        "hset h f v\r\n",
        "info\n",
        "incr a\n",
        "append a b\n",
        "watch a\n",
        "\r\nget k\r\n",
        "\n\r\n*",
    ] {
        assert_eq!(Protocol::of_client(start.as_bytes()), Some(Protocol::Resp), "{start}");
    }
    for start in [
        "get k\r\n",
        "get-servers",
        "\r\nversion\r\n",
        "set a 0 0 1\r\n",
        "set a 0 0\r\n",
        "set it's 0 0 1\r\n",
        "set _ _ _ 3\r\n",
        "incr a 1\r\n",
        "incr it's 1\r\n",
        "touch a -1 noreply\r\n",
        "watch fetchers\r\n",
        "config get cluster\r\n",
        "quit\r\n",
        "prepend k 0 0 1\r\n",
        "pings\r\n",
        "VERSION\r\n",
        "ITEM.GET k\r\n",
        "GET / HTTP/1.1\r\n",
        "POST / HTTP/1.1\r\n",
        &"X".repeat(2000),
    ] {
        assert_eq!(Protocol::of_client(start.as_bytes()), Some(Protocol::Memcached), "{start}");
    }
    for start in ["", "\r\n", "set a 1", "p", "ping", "GET / HTT"] {
        assert_eq!(Protocol::of_client(start.as_bytes()), None, "{start}");
    }
}

#[test]
fn inline_commands_support_quoting() {
    Connection::open().expect(&[
        ("  get \t k  ", "Resp2 db0 [get,k]"),
        (r#"SET "a b" "\x41\n\q\xZ\"""#, r#"Resp2 db0 [SET,a b,A\nqxZ\"]"#),
        (r#"SET 'a\'\n' """#, r"Resp2 db0 [SET,a\'\\n,]"),
        (r#"GET a"b c""#, "Resp2 db0 [GET,ab c]"),
        ("\r\n \r\n*0\r\n*-1\r\nPING\nPING", "+PONG | +PONG"),
    ]);
}

#[test]
fn protocol_error_is_reported_and_closes_connection() {
    let long = "x".repeat(64 * 1024 + 1);
    for (bytes, why) in [
        ("*x\r\n", "invalid multibulk length"),
        ("*01\r\n", "invalid multibulk length"),
        ("*2147483648\r\n", "invalid multibulk length"),
        (&format!("*{}", "1".repeat(40)), "invalid multibulk length"),
        ("*1\r\n:1\r\n", "expected '$', got ':'"),
        ("*1\r\n\n", "expected '$', got ' '"),
        ("*1\r\n$-1\r\n", "invalid bulk length"),
        ("*1\r\n$536870913\r\n", "invalid bulk length"),
        ("*1\r\n$3\r\nPING\r\n", "invalid CRLF in request"),
        ("GET \"k\r\n", "unbalanced quotes in request"),
        ("GET 'k'k\r\n", "unbalanced quotes in request"),
        (&long, "too big inline request"),
    ] {
        let mut connection = Connection::open();
        let shown = connection.send(format!("PING\r\n{bytes}PING\r\n"));
        assert_eq!(shown, ["+PONG", &format!("-ERR Protocol error: {why}")]);
        assert!(connection.is_closed, "{why}");
    }
}

#[test]
fn http_request_closes_connection_without_reply() {
    for line in ["POST / HTTP/1.1", "host: example.org"] {
        let mut connection = Connection::open();
        assert!(connection.send(format!("{line}\r\nFLUSHALL\r\n")).is_empty());
        assert!(connection.is_closed);
    }
}

#[test]
fn oversized_argument_is_refused_immediately_and_skipped() {
    let bytes = MAX_PLAIN_TRANSACTION_BYTES;
    let mut connection = Connection::open();
    let shown = connection.send(format!("*4\r\n$3\r\nSET\r\n$1\r\nk\r\n${bytes}\r\n"));
    assert!(matches!(&shown[..], [error] if error.starts_with(TOO_LARGE)), "{shown:?}");
    let piece = "PING\r\n\r\n".repeat(512);
    for _ in 0..bytes / piece.len() {
        assert!(connection.send(&piece).is_empty());
        assert!(connection.input.is_empty() && connection.input.capacity() < 64 * 1024);
    }
    assert_eq!(connection.send("\r\n$2\r\nNX\r\nECHO next\r\n"), ["$4 next"]);
}

#[test]
fn value_limit_is_checked_against_declared_length() {
    for (limit, name, most, error) in [
        (MAX_STRING_BYTES, "SET", MAX_STRING_BYTES, "invalid bulk length"),
        (MAX_STRING_BYTES, "EVAL", MAX_STRING_BYTES, "invalid bulk length"),
        (MAX_STRING_BYTES, "RPUSH", MAX_ELEMENT_BYTES, "longer than 128 MiB"),
        (MAX_STRING_BYTES, "PUBLISH", MAX_ELEMENT_BYTES, "longer than 128 MiB"),
        (2 << 20, "SET", 2 << 20, "max-item-size, 2097152"),
        (2 << 20, "SADD", 2 << 20, "max-item-size, 2097152"),
    ] {
        let announce = |bytes: usize| {
            let mut connection = Connection::open();
            connection.decoder.admit(limit);
            let start = format!("*3\r\n${}\r\n{name}\r\n$1\r\nk\r\n${bytes}\r\n", name.len());
            let shown = connection.send(start).concat();
            assert!(connection.input.capacity() < 9 << 20, "{name}");
            shown
        };
        assert_eq!(announce(most), "", "{name}");
        assert!(announce(most + 1).contains(error), "{name}");
    }
}

#[test]
fn argument_count_is_limited() {
    let start = |words| Connection::open().send(format!("*{words}\r\n$3\r\nDEL\r\n$1\r\nk\r\n"));
    assert!(start(MAX_TRANSACTION_ARGS).is_empty());
    assert!(start(MAX_TRANSACTION_ARGS + 1)[0].starts_with(TOO_LARGE));
}

#[test]
fn input_buffer_reserves_capacity_for_large_argument() {
    let mut connection = Connection::open();
    assert!(connection.send("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000\r\nv").is_empty());
    let input = &connection.input;
    assert_eq!(connection.decoder.missing_bytes(input), 100_001);
    assert!(input.capacity() - input.len() >= 100_001);
    assert_eq!(connection.send("v".repeat(99_999) + "\r\n").len(), 1);
    assert_eq!(connection.decoder.missing_bytes(&connection.input), 0);
}

#[test]
fn parser_limits_are_stricter_before_login() {
    for (bytes, reply) in [
        ("*11\r\n", "-ERR Protocol error: unauthenticated multibulk length"),
        ("*2\r\n$4\r\nAUTH\r\n$16385\r\n", "-ERR Protocol error: unauthenticated bulk length"),
        ("*2\r\n$4\r\nAUTH\r\n$16384\r\n", "-NOAUTH Authentication required."),
        (&"x".repeat(4097), "-ERR Protocol error: too big inline request"),
    ] {
        let mut connection = Connection::with_users();
        assert_eq!(connection.send(bytes), [reply]);
        assert_eq!(connection.decoder.missing_bytes(&connection.input), 0);
    }
}

/// Generates valid and invalid commands, including bytes that are special to the parser.
fn command() -> impl Strategy<Value = Vec<u8>> {
    let names = ["GET", "set", "MULTI", "EXEC", "WATCH", "SELECT", "ECHO", "AUTH", "RESET", "foo"];
    let word = prop_oneof![
        8 => "shop|pw|1|shop/[a-c]",
        3 => "[a\"'\\\\x4 *$\r\n]{0,6}",
        1 => (3000..6000_usize).prop_map(|bytes| "v".repeat(bytes)),
    ];
    let words = (prop::sample::select(names.to_vec()), prop::collection::vec(word, 0..3))
        .prop_map(|(name, rest)| [vec![name.to_owned()], rest].concat());
    prop_oneof![
        12 => words.clone().prop_map(|words| array(&words)),
        4 => words.prop_map(|words| (words.join(" ") + "\r\n").into_bytes()),
        1 => "[-*$0-2\r\n]{0,12}".prop_map(String::into_bytes),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(300)
    })]

    #[test]
    fn decoding_is_independent_of_chunk_size(
        commands in prop::collection::vec(command(), 1..12),
        size in 2..600_usize,
        has_users in any::<bool>(),
    ) {
        let bytes = commands.concat();
        let run = |size: usize| {
            let mut client = if has_users { Connection::with_users() } else { Connection::open() };
            bytes.chunks(size).flat_map(|chunk| client.send(chunk)).collect::<Vec<_>>()
        };
        let whole = run(usize::MAX);
        prop_assert_eq!(&whole, &run(1));
        prop_assert_eq!(&whole, &run(size));
    }

    #[test]
    fn arguments_are_binary_safe_in_array_and_inline_form(key in prop::collection::vec(any::<u8>(), 0..200)) {
        let quoted: String = key.iter().map(|byte| format!("\\x{byte:02x}")).collect();
        let expected = [format!("Resp2 db0 [GET,{}]", key.escape_ascii())];
        prop_assert_eq!(&Connection::open().send(array(&[&b"GET"[..], &key])), &expected);
        prop_assert_eq!(&Connection::open().send(format!("GET \"{quoted}\"\n")), &expected);
    }
}
