//! The grammar of a line of `client shell`.

use clap::Parser;

use crate::cli::request::Request;

/// One line.
#[derive(Parser, Debug)]
#[command(no_binary_name = true, disable_help_flag = true, after_help = "quit  Ends the shell")]
#[command(help_template = "{subcommands}{after-help}")]
pub(crate) struct Line {
    #[command(subcommand)]
    pub(crate) request: Request,
}
