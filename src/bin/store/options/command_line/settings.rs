//! The commands for the settings and the users of a cluster.

use std::path::PathBuf;

use clap::{Args, ValueEnum, ValueHint};

use super::ClusterArgs;

/// `store config`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store config                          every setting, and where its value comes from\n  \
    store config get memory-limit\n  \
    store config set memory-limit 2g      in force at all nodes at once, and at later ones\n  \
    store config set backup-to none\n  \
    store config unset memory-limit       back to the options of the servers, or the default\n\n\
    Settings are named and written as the options of `store addsrv`. Three have no option:\n  \
    require-tls   false, true or client-cert. A node without the files for it serves no clients\n  \
    voters        how many the cluster should have; fewer are reported as a problem\n  \
    users         see `store user`; `store config unset users` forgets all of them\n\n\
    A value that is set here comes before the options of nodes. Otherwise, the cluster adopts an\n\
    option once a majority of its voters run with it.")]
pub(crate) struct SettingsArgs {
    /// What to do
    #[arg(value_enum, default_value = "get", ignore_case = true)]
    pub(crate) action: ConfigAction,
    /// The setting [default: all, for get]
    #[arg(required_if_eq_any = [("action", "set"), ("action", "unset")])]
    pub(crate) name: Option<String>,
    /// Its new value
    #[arg(required_if_eq("action", "set"))]
    pub(crate) value: Option<String>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Which cluster.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// What `store config` does.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ConfigAction {
    Get,
    Set,
    Unset,
}

/// `store user`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store user add alice                     asks for the password\n  \
    store user add shop --prefix shop/ --password-file shop.password\n  \
    store user passwd alice                  its connections stay\n  \
    store user passwd alice --keep-old       both passwords work, until:\n  \
    store user passwd alice --drop-old\n  \
    store user set shop --read-only          also for its open connections\n  \
    store user remove alice                  its connections close\n  \
    store user list\n\n\
    From the first user on, all clients must log in. The cluster stores salted hashes of the\n\
    passwords. A user of this command takes the place of one with that name in an --auth-file.")]
pub(crate) struct UserArgs {
    /// What to do
    #[arg(value_enum, default_value = "list", ignore_case = true)]
    pub(crate) action: UserAction,
    /// The user
    #[arg(required_if_eq_any = [
        ("action", "add"), ("action", "set"), ("action", "passwd"), ("action", "remove"),
    ])]
    pub(crate) name: Option<String>,
    /// The user may only use keys that begin with this text, which is no pattern; empty: all keys
    #[arg(long)]
    pub(crate) prefix: Option<String>,
    /// The user may not write
    #[arg(long)]
    pub(crate) read_only: bool,
    /// The user may write, as a new one does by default
    #[arg(long, conflicts_with = "read_only")]
    pub(crate) read_write: bool,
    /// With passwd: the present password works beside the new one
    #[arg(long)]
    pub(crate) keep_old: bool,
    /// With passwd: set no password, and end the one that --keep-old has kept
    #[arg(long, conflicts_with_all = ["keep_old", "password_file"])]
    pub(crate) drop_old: bool,
    /// The password is the first line of FILE [default: ask for it, or read standard input]
    #[arg(long, value_hint = ValueHint::FilePath, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// Print the list as JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Which cluster.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// What `store user` does.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum UserAction {
    List,
    Add,
    Set,
    Passwd,
    Remove,
}
