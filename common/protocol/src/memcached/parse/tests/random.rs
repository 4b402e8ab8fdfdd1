//! Tests that random streams parse to the same requests however they are split, and never cause a
//! panic.

use proptest::prelude::*;

use super::*;

/// Generates valid and invalid commands, including bytes that are special to the parser.
fn command() -> impl Strategy<Value = Vec<u8>> {
    let word = prop_oneof![
        Just("noreply".to_owned()),
        Just("@5.2.1".to_owned()),
        Just("0".to_owned()),
        "[a-z]{1,6}",
        "-?[0-9]{1,11}",
        Just("k".repeat(251)),
    ];
    let name = prop_oneof![
        Just("get"),
        Just("gets"),
        Just("set"),
        Just("cas"),
        Just("append"),
        Just("delete"),
        Just("incr"),
        Just("session"),
        Just("stats"),
        Just("verbosity"),
        Just("config"),
        Just("foo"),
    ];
    let end = prop_oneof![4 => Just("\r\n"), 1 => Just("\n"), 1 => Just("")];
    let line = (name, prop::collection::vec(word, 0..7), end.clone())
        .prop_map(|(name, words, end)| format!("{name} {}{end}", words.join(" ")).into_bytes());
    let set = ("[a-z]{1,5}", 0..1200_usize, -1..2_isize, any::<bool>(), end).prop_map(
        |(key, length, off, noreply, end)| {
            let noreply = if noreply { " noreply" } else { "" };
            let mut bytes = format!("set {key} 0 0 {length}{noreply}\r\n").into_bytes();
            bytes.extend(std::iter::repeat_n(b'v', length.saturating_add_signed(off)));
            bytes.extend_from_slice(end.as_bytes());
            bytes
        },
    );
    let noise = prop::collection::vec(
        prop_oneof![3 => any::<u8>(), 1 => Just(b'\n'), 1 => Just(b' ')],
        0..80,
    );
    prop_oneof![4 => line, 4 => set, 1 => noise]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(300) })]

    #[test]
    fn chunks_do_not_matter(
        commands in prop::collection::vec(command(), 1..12),
        sizes in prop::collection::vec(1..600_usize, 1..40),
    ) {
        let bytes = commands.concat();
        let whole = run([&bytes[..]]);
        prop_assert_eq!(&whole, &run(bytes.chunks(1)));
        let mut rest = &bytes[..];
        let mut pieces = Vec::new();
        for size in sizes.iter().cycle() {
            if rest.is_empty() {
                break;
            }
            let (piece, tail) = rest.split_at((*size).min(rest.len()));
            pieces.push(piece);
            rest = tail;
        }
        prop_assert_eq!(&whole, &run(pieces));
    }

    #[test]
    fn arbitrary_bytes_parse_to_forwardable_requests(bytes in prop::collection::vec(any::<u8>(), 0..4000)) {
        for request in run([&bytes[..]]) {
            // Every request that the parser accepts can be sent to another server.
            let mut frame = BytesMut::new();
            ::cluster::forward::encode_requests(std::slice::from_ref(&request), &mut frame);
            prop_assert_eq!(::cluster::forward::decode_requests(frame.freeze()), Ok(vec![request]));
        }
    }

    #[test]
    fn numbers_agree_with_the_standard_library(text in "[+-]?[0-9]{0,21}") {
        prop_assert_eq!(parse_signed(text.as_bytes()), text.parse::<i64>().ok());
        let expected = match text.strip_prefix('-') {
            None => text.parse::<u64>().ok(),
            Some(digits) if digits.starts_with('+') => None,
            Some(digits) => digits.parse::<u64>().ok().map(u64::wrapping_neg).filter(|n| n >> 63 == 0),
        };
        prop_assert_eq!(unsigned(text.as_bytes()), expected);
    }
}
