//! Benchmark statistics and the final report.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;

use super::options::Plan;

/// The maximum latency that can be recorded, in microseconds.
const MAX_LATENCY_US: u64 = 600_000_000;

/// The maximum number of distinct error messages in the report. Any others are counted together.
const MAX_ERROR_TEXTS: usize = 32;

/// The counts and latencies collected during a run.
#[derive(Debug)]
pub struct Tally {
    set_us: Histogram<u64>,
    get_us: Histogram<u64>,
    hits: u64,
    misses: u64,
    errors: BTreeMap<String, u64>,
    connect_failures: u64,
    last_done: Instant,
    longest_pause: Duration,
    seconds: f64,
    cpu_us: f64,
}

impl Default for Tally {
    fn default() -> Self {
        Self::new()
    }
}

impl Tally {
    /// Creates an empty tally.
    pub fn new() -> Self {
        Tally {
            set_us: histogram(),
            get_us: histogram(),
            hits: 0,
            misses: 0,
            errors: BTreeMap::new(),
            connect_failures: 0,
            last_done: Instant::now(),
            longest_pause: Duration::ZERO,
            seconds: 0.0,
            cpu_us: 0.0,
        }
    }

    /// Records an acknowledged set.
    pub fn set(&mut self, latency: Duration) {
        self.set_us.saturating_record(latency.as_micros() as u64);
    }

    /// Records a completed get.
    pub fn get(&mut self, latency: Duration, hit: bool) {
        self.get_us.saturating_record(latency.as_micros() as u64);
        if hit {
            self.hits += 1;
        } else {
            self.misses += 1;
        }
    }

    /// Records the time of a success, which is used to find the longest pause.
    pub fn mark(&mut self, now: Instant) {
        let pause = now.saturating_duration_since(self.last_done);
        self.longest_pause = self.longest_pause.max(pause);
        self.last_done = now;
    }

    /// Counts `count` requests that failed for the same reason.
    pub fn error(&mut self, text: &str, count: u64) {
        if count == 0 {
            return;
        }
        if let Some(known) = self.errors.get_mut(text) {
            *known += count;
            return;
        }
        let full = self.errors.len() >= MAX_ERROR_TEXTS;
        let text = if full { "other errors" } else { text };
        *self.errors.entry(text.to_string()).or_default() += count;
    }

    /// Counts a failed connection attempt. This does not count as a failed request.
    pub fn connect_failure(&mut self) {
        self.connect_failures += 1;
    }

    /// Returns the time since the last success.
    pub fn idle(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.last_done)
    }

    /// Returns the number of successful requests.
    pub fn done(&self) -> u64 {
        self.set_us.len() + self.get_us.len()
    }

    /// Ends the run, given its duration in seconds and its CPU time in microseconds.
    pub fn close(&mut self, (seconds, cpu_us): (f64, f64)) {
        self.mark(Instant::now());
        self.seconds = seconds;
        self.cpu_us = cpu_us;
    }
}

fn histogram() -> Histogram<u64> {
    // Three significant digits, from 1 us to 10 minutes.
    Histogram::new_with_bounds(1, MAX_LATENCY_US, 3).expect("constant bounds are valid")
}

/// Latencies in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Latency {
    /// Arithmetic mean.
    pub mean: f64,
    /// Median.
    pub p50: u64,
    /// 90th percentile.
    pub p90: u64,
    /// 99th percentile.
    pub p99: u64,
    /// 99.9th percentile.
    pub p999: u64,
    /// Maximum.
    pub max: u64,
}

impl Latency {
    fn of(histogram: &Histogram<u64>) -> Option<Self> {
        (!histogram.is_empty()).then(|| Latency {
            mean: histogram.mean(),
            p50: histogram.value_at_quantile(0.5),
            p90: histogram.value_at_quantile(0.9),
            p99: histogram.value_at_quantile(0.99),
            p999: histogram.value_at_quantile(0.999),
            max: histogram.max(),
        })
    }
}

/// The results of a benchmark run.
#[derive(Clone, Debug, Serialize)]
pub struct Results {
    /// The operation: `set`, `get` or `mix`, or with the Redis protocol also `hset`, `hget`,
    /// `incr`, `multi` or `script`.
    pub op: &'static str,
    /// The addresses of the servers, separated by commas.
    pub server: String,
    /// Number of connections.
    pub connections: usize,
    /// Number of requests that each connection sends at once.
    pub pipeline: usize,
    /// Size of each value in bytes, or the mean size if sizes are mixed.
    pub value_size: usize,
    /// Number of keys.
    pub keys: u64,
    /// The random seed, which is also part of the key names.
    pub seed: u64,
    /// The fixed rate in requests per second, if there is one.
    pub rate: Option<f64>,
    /// Length of the measurement in seconds.
    pub seconds: f64,
    /// Number of successful requests.
    pub ops: u64,
    /// Successful requests per second.
    pub ops_per_s: f64,
    /// Number of successful sets.
    pub sets: u64,
    /// Number of successful gets.
    pub gets: u64,
    /// The fraction of gets that found a value, from 0 to 1, or `None` if there were no gets.
    pub hit_rate: Option<f64>,
    /// Latency of all requests.
    pub latency_us: Option<Latency>,
    /// Latency of sets.
    pub set_latency_us: Option<Latency>,
    /// Latency of gets.
    pub get_latency_us: Option<Latency>,
    /// The longest time without a successful request, in milliseconds.
    pub longest_pause_ms: f64,
    /// CPU time of this process per request, in microseconds.
    pub client_cpu_us_per_op: f64,
    /// Number of failed requests for each error message.
    pub errors: BTreeMap<String, u64>,
    /// Number of failed attempts to reconnect.
    pub connect_failures: u64,
    /// Number of keys that the benchmark set but did not delete.
    pub keys_left: u64,
}

impl Results {
    /// Builds the report from `tally`.
    pub fn new(plan: &Plan, server: String, tally: &Tally) -> Self {
        let mut all = tally.set_us.clone();
        all.add(&tally.get_us).expect("both histograms have the same bounds");
        let ops = tally.done();
        let gets = tally.hits + tally.misses;
        Results {
            op: plan.op.name(),
            server,
            connections: plan.connections,
            pipeline: plan.pipeline,
            value_size: plan.value_size,
            keys: plan.keys,
            seed: plan.seed,
            rate: plan.rate,
            seconds: tally.seconds,
            ops,
            ops_per_s: if tally.seconds > 0.0 { ops as f64 / tally.seconds } else { 0.0 },
            sets: tally.set_us.len(),
            gets,
            hit_rate: (gets > 0).then(|| tally.hits as f64 / gets as f64),
            latency_us: Latency::of(&all),
            set_latency_us: Latency::of(&tally.set_us),
            get_latency_us: Latency::of(&tally.get_us),
            longest_pause_ms: tally.longest_pause.as_secs_f64() * 1e3,
            client_cpu_us_per_op: if ops > 0 { tally.cpu_us / ops as f64 } else { 0.0 },
            errors: tally.errors.clone(),
            connect_failures: tally.connect_failures,
            keys_left: 0,
        }
    }

    /// Formats the report as JSON, with one field per line.
    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("the report always serializes to JSON")
    }
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{}: {} connections, pipeline {}, values of {} bytes, {} keys, {:.1} s, {}",
            self.op,
            self.connections,
            self.pipeline,
            self.value_size,
            self.keys,
            self.seconds,
            self.server
        )?;
        if let Some(rate) = self.rate {
            writeln!(f, "  due           {rate:>12.0} per s, latency from the time they were due")?;
        }
        writeln!(f, "  operations    {:>12.0} per s, {} in all", self.ops_per_s, self.ops)?;
        let kinds = [("sets", self.set_latency_us), ("gets", self.get_latency_us)];
        for (kind, latency) in kinds {
            let Some(latency) = latency else { continue };
            writeln!(
                f,
                "  {kind:<13} p50 {:.3} ms, p90 {:.3}, p99 {:.3}, p99.9 {:.3}, max {:.3}",
                latency.p50 as f64 / 1e3,
                latency.p90 as f64 / 1e3,
                latency.p99 as f64 / 1e3,
                latency.p999 as f64 / 1e3,
                latency.max as f64 / 1e3
            )?;
        }
        if let Some(hit_rate) = self.hit_rate {
            writeln!(f, "  hit rate      {:>12.2} %", hit_rate * 100.0)?;
        }
        writeln!(f, "  longest pause {:>12.1} ms", self.longest_pause_ms)?;
        writeln!(f, "  client CPU    {:>12.2} us per operation", self.client_cpu_us_per_op)?;
        if self.keys_left > 0 {
            writeln!(f, "  keys left     {:>12}, bench:{}:...", self.keys_left, self.seed)?;
        }
        if self.connect_failures > 0 {
            writeln!(f, "  failed connects {:>10}", self.connect_failures)?;
        }
        if self.errors.is_empty() {
            return writeln!(f, "  errors                none");
        }
        for (text, count) in &self.errors {
            writeln!(f, "  errors        {count:>12} x {text}")?;
        }
        Ok(())
    }
}
