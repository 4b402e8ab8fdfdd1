//! `client bench`.

use std::path::Path;
use std::sync::Arc;

use super::args::{Addresses, Target};
use super::console::Console;
use super::exit::{DONE, Stop, UNREACHABLE};
use super::interrupt;
use crate::bench::{self, Plan, RedisPlan, RedisWorkload, Shape, Targets};

/// Runs the measurement and prints the report. It also goes to `json_file`, as JSON.
pub(super) fn run(
    plan: &Plan,
    redis: &RedisPlan,
    shape: &Shape,
    target: &Target,
    json: bool,
    json_file: Option<&Path>,
    console: &mut Console<'_>,
) -> Result<u8, Stop> {
    if shape.has_ttls() && !matches!(redis.workload, RedisWorkload::String | RedisWorkload::Multi) {
        return Err(Stop::Usage(
            "--ttls needs writes by SET: use --workload string or multi".into(),
        ));
    }
    let options = target.options()?;
    let targets = match target.addresses().map_err(Stop::Usage)? {
        Addresses::Lbs(lbs) => Targets::discovered(lbs, &options, plan.spread)?,
        Addresses::Servers(servers) => Targets::fixed(servers, options.access),
    };
    let ends = match console.is_process {
        true => interrupt::listen()?,
        false => Arc::default(),
    };
    let report = bench::run_shaped(plan, redis, shape, targets, &ends)?;
    match json {
        true => writeln!(console.stdout, "{}", report.to_json())?,
        false => write!(console.stdout, "{report}")?,
    }
    if let Some(file) = json_file {
        let failed = |error| Stop::Usage(format!("cannot write {}: {error}", file.display()));
        std::fs::write(file, report.to_json() + "\n").map_err(failed)?;
    }
    Ok(match ends.get() {
        Some(code) => *code,
        None if report.ops == 0 => UNREACHABLE,
        None => DONE,
    })
}
