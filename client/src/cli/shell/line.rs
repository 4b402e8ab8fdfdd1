//! The grammar of a line of `client shell`.

use clap::Parser;

use crate::cli::request::Request;

const MORE: &str = "\
quit  Ends the shell

Redis's commands work, too, with the quotes of redis-cli: HSET user:7 name \"Ada Lovelace\"
SELECT N changes the database for all commands. MULTI and EXEC enclose a transaction.
For Redis's meaning of a word that is listed above, type it in capitals: INCR visits
In a script, put `redis` before it: redis SET k v EX 60";

/// One line.
#[derive(Parser, Debug)]
#[command(no_binary_name = true, disable_help_flag = true, after_help = MORE)]
#[command(help_template = "{subcommands}{after-help}")]
pub(crate) struct Line {
    #[command(subcommand)]
    pub(crate) request: Request,
}
