//! The commands that make completions and manual pages.

use std::path::PathBuf;

use clap::{Args, CommandFactory, ValueEnum};
use clap_complete::Shell;

use super::Cli;

/// The programs that are installed.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Program {
    Store,
    Client,
}

impl Program {
    pub(crate) fn command_line(self) -> clap::Command {
        match self {
            Program::Store => Cli::command(),
            Program::Client => client::command_line(),
        }
    }
}

/// `store completions`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store completions bash > /etc/bash_completion.d/store\n  \
    store completions zsh client > ~/.zfunc/_client\n  \
    store completions fish > ~/.config/fish/completions/store.fish")]
pub(crate) struct CompletionsArgs {
    /// The shell
    pub(crate) shell: Shell,
    /// The program
    #[arg(default_value = "store")]
    pub(crate) program: Program,
}

/// `store man`.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  store man /usr/local/share/man/man1")]
pub(crate) struct ManArgs {
    /// Folder for the pages; it is made if it is missing
    pub(crate) dir: PathBuf,
}
