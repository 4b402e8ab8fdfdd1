//! Tests for number parsing and arithmetic. The expected sums come from Redis on x86-64.

use super::*;
use crate::commands::integer;

#[test]
fn integer_accepts_only_canonical_form() {
    for number in [0, 7, -10, i64::MAX, i64::MIN] {
        assert_eq!(integer(number.to_string().as_bytes()), Some(number));
    }
    for word in ["", "-", "-0", "+1", "01", " 1", "1 ", "1.0", "1e3", "9223372036854775808"] {
        assert_eq!(integer(word.as_bytes()), None, "{word}");
    }
}

#[test]
fn incrbyfloat_uses_64_bit_mantissa() {
    const INVALID: &str = "ERR value is not a valid float";
    const INFINITE: &str = "ERR increment would produce NaN or Infinity";
    for (old, step, sum) in [
        ("0.1", "0.2", "0.3"),
        ("10.5", "0.1", "10.6"),
        ("5.0e3", "2.0E+2", "5200"),
        (".5", "-5.", "-4.5"),
        ("1", "-1", "0"),
        ("0", "-2e-30", "0"),
        ("1000", "1.8", "1001.79999999999999999"),
        ("18446744073709551615", "1", "18446744073709551616"),
        ("18446744073709551616", "1", "18446744073709551616"),
        ("18446744073709551616", "3", "18446744073709551620"),
        ("0", "1e30", "1000000000000000000024696061952"),
        ("0e99999999999", "1e-4940", "0"),
        ("1e4932", "1e4932", INFINITE),
        ("1", "-Inf", INFINITE),
        ("1", "1e4933", INVALID),
        ("1", "1e-5000", INVALID),
        ("1", "nan", INVALID),
        ("1", "1e", INVALID),
        ("1", ".", INVALID),
        ("1", "", INVALID),
        ("1 ", "1", INVALID),
    ] {
        let mut store = Store::new();
        store.reply(&["set", "a", old]);
        assert_eq!(show(&store.reply(&["incrbyfloat", "a", step])), sum, "{old} + {step}");
    }
}
