//! A writer for the Prometheus text exposition format.
//!
//! ```text
//! # HELP store_connections Open connections of clients.
//! # TYPE store_connections gauge
//! store_connections 3
//! ```

use std::fmt::{Display, Write};

use base::telemetry::histogram::Histogram;

/// The type of a metric.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Type {
    /// A value that rises and falls.
    Gauge,
    /// A count that only increases, or resets to zero.
    Counter,
    /// A distribution of durations in buckets.
    Histogram,
}

/// A buffer of metrics in the text format. Metric names are not escaped, because they all come from
/// this program.
#[derive(Default)]
pub(crate) struct Exposition(String);

impl Exposition {
    /// Returns the finished text.
    pub(crate) fn into_text(self) -> String {
        self.0
    }

    /// Adds a gauge without labels.
    pub(crate) fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, Type::Gauge, help, [([], value)]);
    }

    /// Adds a counter without labels.
    pub(crate) fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, Type::Counter, help, [([], value)]);
    }

    /// Adds a metric with a value for each set of labels.
    pub(crate) fn family<'a, const LABELS: usize, V: Display>(
        &mut self,
        name: &str,
        kind: Type,
        help: &str,
        values: impl IntoIterator<Item = ([(&'static str, &'a str); LABELS], V)>,
    ) {
        self.write_header(name, kind, help);
        for (labels, value) in values {
            self.0.push_str(name);
            for (place, (label, text)) in labels.into_iter().enumerate() {
                let before = if place == 0 { '{' } else { ',' };
                let text = text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', "\\n");
                let _ = write!(self.0, "{before}{label}=\"{text}\"");
            }
            let end = if LABELS == 0 { "" } else { "}" };
            let _ = writeln!(self.0, "{end} {value}");
        }
    }

    /// Adds a histogram, in seconds.
    pub(crate) fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) {
        self.write_header(name, Type::Histogram, help);
        // Read the sum first, so that it never includes more observations than the buckets do.
        let sum = histogram.sum().as_secs_f64();
        let durations = histogram.durations();
        let mut so_far = 0;
        for (bound_us, count) in durations.buckets() {
            so_far += count;
            let bound = bound_us.map_or("+Inf".to_owned(), |us| (us as f64 / 1e6).to_string());
            let _ = writeln!(self.0, "{name}_bucket{{le=\"{bound}\"}} {so_far}");
        }
        let _ = writeln!(self.0, "{name}_sum {sum}\n{name}_count {so_far}");
    }

    fn write_header(&mut self, name: &str, kind: Type, help: &str) {
        let kind = match kind {
            Type::Gauge => "gauge",
            Type::Counter => "counter",
            Type::Histogram => "histogram",
        };
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn labels_are_escaped() {
        let mut text = Exposition::default();
        text.gauge("store_a", "A.", 1);
        let names = [([("server", "a\"b\\c\nd"), ("kind", "x")], 2)];
        text.family("store_b", Type::Gauge, "B.", names);
        let expected = "# HELP store_a A.\n# TYPE store_a gauge\nstore_a 1\n\
                        # HELP store_b B.\n# TYPE store_b gauge\n\
                        store_b{server=\"a\\\"b\\\\c\\nd\",kind=\"x\"} 2\n";
        assert_eq!(text.into_text(), expected);
    }

    #[test]
    fn buckets_are_cumulative_and_in_seconds() {
        let histogram = Histogram::default();
        histogram.add(Duration::from_micros(40), 2);
        histogram.add(Duration::from_millis(2), 3);
        let mut text = Exposition::default();
        text.histogram("store_c_seconds", "C.", &histogram);
        let text = text.into_text();
        for line in [
            "store_c_seconds_bucket{le=\"0.00005\"} 2",
            "store_c_seconds_bucket{le=\"0.001\"} 2",
            "store_c_seconds_bucket{le=\"0.0025\"} 5",
            "store_c_seconds_bucket{le=\"+Inf\"} 5",
            "store_c_seconds_sum 0.00608",
            "store_c_seconds_count 5",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}: {text}");
        }
    }
}
