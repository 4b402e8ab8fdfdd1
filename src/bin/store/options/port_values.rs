//! Parsers for the options of the port for clients: its buffers, Unix socket and proxies.

use base::input::size;
use base::os::usage::usable_bytes;
use frontend::ProxyPlace;
use model::limits::DEFAULT_MAX_BUFFER_BYTES;

use super::values::HttpAddress;

/// Parses a port of the address for clients, or `off`.
pub(super) fn optional(text: &str) -> Result<HttpAddress, String> {
    let place = super::values::http(text).ok().filter(|it| !matches!(it, HttpAddress::At(_)));
    place.ok_or_else(|| format!("`{text}` is not a port: write it like 26379, or off"))
}

/// Where trusted proxies are. `None` takes back earlier places.
pub(super) type Proxy = Option<ProxyPlace>;

/// Parses a place of proxies. Empty for none.
pub(super) fn proxy(text: &str) -> Result<Proxy, String> {
    (!text.trim().is_empty()).then(|| text.parse()).transpose()
}

/// Parses the permissions of a file: `770`, `0770`, or TOML's `0o770`.
pub(super) fn mode(text: &str) -> Result<u32, String> {
    let digits = text.trim().trim_start_matches("0o");
    match u32::from_str_radix(digits, 8) {
        Ok(mode @ 0..=0o777) if mode & 0o222 != 0 => Ok(mode),
        Ok(0..=0o777) => Err(format!(
            "with `{text}`, no client could connect: give the permissions, such as 770, and not a umask"
        )),
        _ => Err(format!("`{text}` is not a mode: write it in octal, like 700 or 770")),
    }
}

/// Parses the memory for the buffers of clients: a size, or `auto`.
pub(crate) fn buffers(text: &str) -> Result<u64, String> {
    if text == "auto" { Ok(buffers_within(usable_bytes())) } else { size(text) }
}

fn buffers_within(usable_bytes: Option<u64>) -> u64 {
    (usable_bytes.unwrap_or(u64::MAX) / 4).min(DEFAULT_MAX_BUFFER_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_are_octal() {
        for text in ["770", "0770", "0o770", " 770"] {
            assert_eq!(mode(text), Ok(0o770), "{text}");
        }
        for bad in ["", "0", "444", "778", "1777", "rwx", "-1"] {
            assert!(mode(bad).unwrap_err().contains("770"), "{bad}");
        }
    }

    #[test]
    fn buffers_follow_the_memory_unless_they_are_given() {
        let found = [Some(512 << 20), Some(64 << 30), None].map(buffers_within);
        assert_eq!(found, [128 << 20, DEFAULT_MAX_BUFFER_BYTES, DEFAULT_MAX_BUFFER_BYTES]);
        assert_eq!(buffers("900g"), Ok(900 << 30));
    }
}
