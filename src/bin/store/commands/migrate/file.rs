//! `store migrate --from dump.rdb`.

use std::fs::{self, File};
use std::path::Path;

use client::transfer::Progress;
use client::transfer::redis::RdbFile;

use super::outcome::{STAY, conclude, failure, show_forecast};
use super::{counter, target};
use crate::cluster::query::wait_for;
use crate::options::command_line::MigrateArgs;
use crate::output::{CommandResult, Failure};

pub(super) fn run(args: &MigrateArgs, path: &Path) -> CommandResult {
    let name = path.display();
    let unreadable = |error| Failure::usage(format!("cannot read {name}: {error}"));
    if !fs::metadata(path).map_err(unreadable)?.is_file() {
        return Err(Failure::usage(format!("{name} is no regular file: name an RDB file")));
    }
    let to = target(args)?;
    let file = RdbFile::verify(File::open(path).map_err(unreadable)?)
        .map_err(|error| Failure::refused(format!("{name}: {error}; nothing was copied")))?;
    let progress = Progress::new("migrate", Some(file.keys()));
    if args.check {
        let forecast = wait_for(file.check(&to, counter(&progress)))?;
        progress.finish();
        return show_forecast(
            &forecast.map_err(|error| failure(&name, error, "nothing was copied"))?,
        );
    }
    let source = std::path::absolute(path).map_err(unreadable)?;
    let file = file.with_extra_keys(args.extra_keys.unwrap_or_default(), &source.to_string_lossy());
    let copied = wait_for(file.copy(&to, args.keep, counter(&progress)))?;
    progress.finish();
    conclude(&copied.map_err(|error| failure(&name, error, STAY))?)
}
