//! The two help pages that clap cannot derive from the definitions: the grouped list of commands,
//! and the page for `store redis-server`, which shares the definition of `store up`.

use clap::{Arg, Command};

/// The headings of the command list in `store --help`, each with the commands listed under it.
const GROUPS: [(&str, &[&str]); 5] = [
    ("Start and stop", &["redis-server", "up", "start", "restart", "stop", "down"]),
    ("Inspect and configure", &["status", "doctor", "config", "user"]),
    (
        "Change the cluster",
        &[
            "addlb",
            "addsrv",
            "run",
            "removelb",
            "removesrv",
            "transfer",
            "switchover",
            "shards",
            "reset-time",
        ],
    ),
    ("Copy and recover data", &["backup", "restore", "recover", "clear-rivals", "migrate"]),
    ("Read files", &["log", "keystore", "verify"]),
];

const REDIS_SERVER_ABOUT: &str = "Run in place of Redis, with the same redis.conf, flags and files";

/// The options of `store up` that the `store redis-server` page lists, with the help text to show
/// there.
const REDIS_SERVER_OPTIONS: [(&str, &str); 6] = [
    ("redis_conf", "A configuration file of Redis or Valkey, or - for standard input"),
    ("memory-only", "Write no files; all data is lost on stop. For caches, CI and secrets"),
    ("skip-unsupported", "Load Redis's files without the data that the store cannot hold"),
    ("join", "All hosts of a new cluster, e.g. `a,b,c`, or any of a running one"),
    ("ip", "Address at which the other hosts reach this one"),
    ("sentinel-port", "Serve Redis Sentinel clients on this port, usually 26379"),
];

const DIRECTIVES_HELP: &str = "\
Every redis.conf directive can also be given as a flag. The most common ones are:
      --port <PORT>             [default: 6379]
      --bind <IP>...            [default: all addresses; without a password, only loopback]
      --dir <DIR>               Keep the data in DIR/store-data [default: the current directory]
      --requirepass <PASSWORD>  [variable: STORE_REQUIREPASS]
      --maxmemory <SIZE>        [default: no limit]
      --daemonize <yes|no>      [default: no]

Examples:
  store redis-server
  store redis-server /etc/redis/redis.conf --port 6380
  store redis-server --join a,b,c --requirepass secret   on each of the hosts a, b and c

It also takes the options of `store up --help`. docs/reference/directives.md lists all directives.";

/// Adds the grouped command list and the `redis-server` page to `program`.
pub(crate) fn with_help_pages(program: Command) -> Command {
    let page = redis_server_page(&program);
    let program = program.subcommand(page);
    let heading = program.get_styles().get_header();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        template += &format!("\n{heading}{title}:{heading:#}\n");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            template += &format!(
                "  {:<13} {}\n",
                command.get_name(),
                command.get_about().unwrap_or_default()
            );
        }
    }
    template += &format!("\n{heading}Options:{heading:#}\n{{options}}{{after-help}}");
    program.help_template(template)
}

/// Builds the help page of `store redis-server` from a few of the options of `store up`.
fn redis_server_page(program: &Command) -> Command {
    let up_options = || program.find_subcommand("up").into_iter().flat_map(Command::get_arguments);
    let shown = REDIS_SERVER_OPTIONS.into_iter().filter_map(|(id, help)| {
        let option: &Arg = up_options().find(|it| it.get_id() == id)?;
        Some(
            option.clone().requires(clap::builder::Resettable::Reset).help(help).help_heading(None),
        )
    });
    Command::new("redis-server").about(REDIS_SERVER_ABOUT).args(shown).after_help(DIRECTIVES_HELP)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let program = with_help_pages(super::super::Cli::command());
        let mut visible = Vec::from_iter(
            program.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name),
        );
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
        assert_eq!(redis_server_page(&program).get_arguments().count(), REDIS_SERVER_OPTIONS.len());
        program.debug_assert();
    }
}
