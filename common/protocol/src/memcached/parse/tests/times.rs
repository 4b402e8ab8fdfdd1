//! Tests the parsing of commands that take an expiry time.

use model::limits::MAX_KEY_BYTES;

use super::shown;

#[test]
fn parses_touch_gat_and_flush_all() {
    const BAD: &str = "! CLIENT_ERROR bad command line format";
    const TIME: &str = "! CLIENT_ERROR invalid exptime argument";
    let long = format!("gat 1 {}\r\n", "k".repeat(MAX_KEY_BYTES + 1));
    let table: &[(&str, &str)] = &[
        ("touch k 10\r\n", "Outcome 10 k"),
        ("touch k -1 noreply\r\n", "Outcome -1 k noreply"),
        ("touch k 10 foo\r\n", "Outcome 10 k"),
        ("touch k 10 @5.2.1\r\n", "Outcome 10 k"),
        ("touch k 10 @5\r\n", "! CLIENT_ERROR bad write id"),
        ("touch k\r\n", "! ERROR"),
        ("touch k x\r\n", TIME),
        ("touch k 10 a b\r\n", "! ERROR"),
        ("gat 10 a\r\n", "Items 10 a"),
        ("gats 0 a bb a\r\n", "ItemsWithCas 0 a bb a"),
        ("gat\r\n", "! ERROR"),
        ("gat 10\r\n", "! END"),
        ("gat x a\r\n", TIME),
        (&long, BAD),
        ("flush_all\r\n", "flush 0"),
        ("flush_all noreply\r\n", "flush 0 noreply"),
        ("flush_all 30\r\n", "flush 30"),
        ("flush_all 30 noreply\r\n", "flush 30 noreply"),
        ("flush_all x\r\n", TIME),
        ("flush_all 1 2\r\n", "flush 1"),
        ("flush_all 1 2 3\r\n", "! ERROR"),
        ("gat x\r\n", TIME),
    ];
    for (input, expected) in table {
        assert_eq!(shown(input.as_bytes()), [*expected], "{input}");
    }
}
