//! `store completions` and `store man`: generate the shell completions and manual pages that
//! packages install. Both are derived from the clap definitions, so they are always up to date.

use std::io::Write;

use anyhow::Context;
use clap::ValueEnum;
use host::output::{CommandResult, Failure, say};

use crate::command_line::{CompletionsArgs, ManArgs, Program};

/// Runs `store completions`.
pub(crate) fn completions(args: &CompletionsArgs) -> CommandResult {
    let mut command = args.program.command_line();
    let name = command.get_name().to_owned();
    let mut text = Vec::new();
    clap_complete::generate(args.shell, &mut command, name, &mut text);
    let written = std::io::stdout().lock().write_all(&text);
    written.context("cannot write the completions")?;
    Ok(())
}

/// Runs `store man`.
pub(crate) fn pages(args: &ManArgs) -> CommandResult {
    let dir = &args.dir;
    let write = || {
        std::fs::create_dir_all(dir)?;
        Program::value_variants()
            .iter()
            .try_for_each(|program| clap_mangen::generate_to(program.command_line(), dir))
    };
    let written =
        write().with_context(|| format!("cannot write manual pages to {}", dir.display()));
    written.map_err(Failure::usage_from_error)?;
    say!("The manual pages are in {0}: `man {0}/store.1`", dir.display());
    Ok(())
}
