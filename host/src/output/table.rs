//! Aligned tables, and compact formats for their cells.

use std::fmt::Write;

pub use base::os::time::format_duration as uptime;

/// Renders rows under a header. Each column is as wide as its widest cell. A column is
/// right-aligned if its element of `right` is true.
pub fn render(header: &[&str], right: &[bool], rows: &[Vec<String>]) -> String {
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count());
        cells.chain([header[column].chars().count()]).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..header.len()).map(width).collect();
    let mut out = String::new();
    let header: Vec<String> = header.iter().map(|&name| name.to_owned()).collect();
    for row in std::iter::once(&header).chain(rows) {
        let mut line = String::new();
        for (column, cell) in row.iter().enumerate() {
            let gap = if column == 0 { "" } else { "  " };
            let width = widths[column];
            // Writing to a string cannot fail.
            let _ = match right[column] {
                true => write!(line, "{gap}{cell:>width$}"),
                false => write!(line, "{gap}{cell:<width$}"),
            };
        }
        out.push_str(line.trim_end());
        out.push('\n');
    }
    out
}

/// Like [`uptime`], but for a narrow column: `12s`, `4m`, `3h`, `2d`.
pub fn age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Formats a size for a narrow column: `512`, `1.5K`, `92M`.
pub fn size(count: u64) -> String {
    abbreviate(count, 1024, "KMGTP")
}

/// Formats a count for a narrow column: `99999`, `123k`, `1.2M`.
pub fn count(count: u64) -> String {
    if count < 100_000 { count.to_string() } else { abbreviate(count, 1000, "kMGTP") }
}

/// Divides `count` by `step` until it is below `step`, and appends the matching letter of `units`.
/// A scaled value below 10 gets one decimal.
fn abbreviate(count: u64, step: u64, units: &str) -> String {
    let mut value = count as f64;
    let mut unit = "";
    for (at, _) in units.char_indices() {
        if value < step as f64 - 0.5 {
            break;
        }
        value /= step as f64;
        unit = &units[at..=at];
    }
    match unit.is_empty() || value >= 9.95 {
        true => format!("{value:.0}{unit}"),
        false => format!("{value:.1}{unit}"),
    }
}

/// Formats microseconds: `85us`, `1.2ms`, `12ms`, `1.5s`. Returns `None` for 0, which means that
/// nothing was measured.
pub fn micros(micros: u64) -> Option<String> {
    let ms = micros as f64 / 1e3;
    Some(match micros {
        0 => return None,
        1..1000 => format!("{micros}us"),
        1000..9950 => format!("{ms:.1}ms"),
        9950..999_500 => format!("{ms:.0}ms"),
        _ => format!("{:.1}s", ms / 1e3),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up() {
        let rows = vec![vec!["srv-1".into(), "7".into()], vec!["a".into(), "1000".into()]];
        assert_eq!(
            render(&["NAME", "N"], &[false, true], &rows),
            "NAME      N\nsrv-1     7\na      1000\n"
        );
    }

    #[test]
    fn durations_sizes_and_counts_are_formatted_compactly() {
        assert_eq!(uptime(12), "12 s");
        assert_eq!(uptime(250), "4 m 10 s");
        assert_eq!(uptime(7260), "2 h 1 m");
        assert_eq!(uptime(90_000), "1 d 1 h");
        assert_eq!([12, 250, 7260, 90_000].map(age), ["12s", "4m", "2h", "1d"]);
        assert_eq!([512, 1536, 92 << 20, 1023 << 20].map(size), ["512", "1.5K", "92M", "1023M"]);
        assert_eq!([99_999, 123_456, 1_234_567].map(count), ["99999", "123k", "1.2M"]);
        let times = [85, 1234, 12_345, 1_500_000].map(|time| micros(time).unwrap());
        assert_eq!(times, ["85us", "1.2ms", "12ms", "1.5s"]);
        assert_eq!(micros(0), None);
    }
}
