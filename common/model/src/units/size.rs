//! Sizes: `2048`, `512k`, `64mb`, `1.5 GiB`. All units are powers of 1024, as in memcached.

const MIB: u64 = 1 << 20;

/// The first letters of the units, from 1024 bytes on.
const UNITS: [&str; 5] = ["k", "m", "g", "t", "p"];

/// From here on, a memory limit without a unit was meant as bytes: as MiB, it would be 8 TiB.
const ABSURD_MIB: u64 = 8 << 20;

/// Digits of a fraction that are read. More could not change the number of bytes.
const MAX_DECIMALS: usize = 18;

/// Parses a number of bytes. `k`, `kb`, `Ki` and `KiB` are all 1024 bytes, and so on up to `p`.
///
/// # Errors
/// The text is not a size, or the size is too large for 64 bits.
pub fn size(text: &str) -> Result<u64, String> {
    let typed = text.trim();
    let (number, unit) = typed.split_at(typed.find(char::is_alphabetic).unwrap_or(typed.len()));
    let number = number.trim_end().strip_prefix('+').unwrap_or(number.trim_end());
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    let is_number = !matches!(number, "" | ".")
        && whole.bytes().chain(decimals.bytes()).all(|byte| byte.is_ascii_digit());
    // `1.024` bytes has a separator of thousands, or lacks its unit.
    let unit = unit_bytes(unit).filter(|unit| is_number && (*unit > 1 || whole == number));
    let Some(unit) = unit else {
        return Err(format!("`{text}` is not a size: write it like 512k, 64m or 1.5g"));
    };
    times(whole, decimals, unit).ok_or_else(|| format!("`{text}` is too large"))
}

fn unit_bytes(unit: &str) -> Option<u64> {
    let unit = unit.to_ascii_lowercase();
    let prefix = ["bytes", "byte", "b"].iter().find_map(|bytes| unit.strip_suffix(bytes));
    match prefix.unwrap_or(&unit) {
        "" => Some(1),
        prefix => {
            let letter = prefix.strip_suffix('i').unwrap_or(prefix);
            Some(1024 << (10 * UNITS.iter().position(|known| *known == letter)?))
        }
    }
}

/// Multiplies a decimal number. It rounds up, so that no size becomes 0, which often means no limit.
fn times(whole: &str, decimals: &str, unit: u64) -> Option<u64> {
    let whole = format!("0{whole}").parse::<u64>().ok()?.checked_mul(unit)?;
    let decimals = &decimals[..decimals.len().min(MAX_DECIMALS)];
    let part = format!("0{decimals}").parse::<u128>().ok()? * u128::from(unit);
    whole.checked_add(part.div_ceil(10_u128.pow(decimals.len() as u32)).try_into().ok()?)
}

/// Writes a size in the largest unit that is exact: `64m`, `1536k`, `1000`. [`size`] reads it back.
pub fn size_text(bytes: u64) -> String {
    match (bytes.trailing_zeros() as usize / 10).min(UNITS.len()) {
        steps if steps == 0 || bytes == 0 => bytes.to_string(),
        steps => format!("{}{}", bytes >> (10 * steps), UNITS[steps - 1]),
    }
}

/// Parses a memory limit, and returns it in bytes; 0 is no limit. A number without a unit counts
/// MiB, as memcached's `-m` does.
///
/// # Errors
/// The text is not a size, is less than 1 MiB, or is a number that can only be meant as bytes.
pub fn memory_limit(text: &str) -> Result<u64, String> {
    let (typed, bytes) = (text.trim(), size(text)?);
    match (typed.contains(char::is_alphabetic), bytes) {
        (false, ABSURD_MIB..) => Err(format!(
            "a number without a unit counts MiB, so `{typed}` is more memory than a machine has: \
             for {typed} bytes, write {}",
            memory_limit_text(bytes)
        )),
        (false, mib) => Ok(mib * MIB),
        (true, 1..MIB) => Err(format!("`{typed}` is too small: at least 1m, or 0 for no limit")),
        (true, bytes) => Ok(bytes),
    }
}

/// Writes a memory limit in bytes so that [`memory_limit`] reads it back: `64m`, `1500000b`, `0`.
pub fn memory_limit_text(bytes: u64) -> String {
    match bytes.is_multiple_of(1024) {
        true => size_text(bytes),
        false => format!("{bytes}b"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn units_are_powers_of_1024_however_they_are_spelled() {
        for text in [
            "2m",
            "2M",
            "2mb",
            "2MB",
            "2Mb",
            "2Mi",
            "2MiB",
            "2 MB",
            " 2m\r\n",
            "+2m",
            "2.0m",
            "2.m",
            "2048k",
            "2048 KiB",
            "2097152",
            "2097152b",
            "2097152 bytes",
            "2\u{a0}MB",
            "2MByte",
        ] {
            assert_eq!(size(text), Ok(2 << 20), "{text:?}");
        }
        for (text, bytes) in
            [("1.5g", 3 << 29), (".5k", 512), ("0.1k", 103), ("1T", 1 << 40), ("0", 0), ("0g", 0)]
        {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn what_could_be_misread_is_refused() {
        for bad in [
            "", "m", ".m", "-1", "1,5g", "1,024", "1.024", "1 024", "1e6", "0x10", "1.2.3m", "2mm",
            "2 megs", "2ib", "50%", "1g512m", "２m",
        ] {
            assert!(size(bad).unwrap_err().contains("write it like 512k"), "{bad}");
        }
        for huge in ["99999999999999999999", "16384p", "18446744073709551615k"] {
            assert!(size(huge).unwrap_err().contains("too large"), "{huge}");
        }
    }

    #[test]
    fn a_memory_limit_without_a_unit_counts_mib() {
        for (text, mib) in [("64", 64), ("64mb", 64), ("1G", 1024), ("0", 0), ("1048576", 1 << 20)]
        {
            assert_eq!(memory_limit(text), Ok(mib << 20), "{text}");
        }
        for (bad, advice) in [
            ("1073741824", "for 1073741824 bytes, write 1g"),
            ("1000000000", "write 1000000000b"),
            ("64k", "at least 1m"),
            ("1.5", "1.5g"),
        ] {
            assert!(memory_limit(bad).unwrap_err().contains(advice), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn what_is_written_is_read_back(number: u64, shift in 0..64) {
            let bytes = number << shift;
            prop_assert_eq!(size(&size_text(bytes)), Ok(bytes));
            let limit = bytes.max(MIB);
            prop_assert_eq!(memory_limit(&memory_limit_text(limit)), Ok(limit));
        }
    }
}
