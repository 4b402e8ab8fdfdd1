//! Generates `docs/reference/options.md` from the clap definitions.

use std::path::Path;

use clap::{Arg, ArgAction, Command, CommandFactory};
use config::{StartCommand, options};

use crate::command_line::Cli;

const INTRODUCTION: &str = "\
<!-- Generated from the command lines: UPDATE_GOLDEN=1 cargo test --bin store reference -->

# Options

This page lists every option of [`store`](#store) and [`client`](#client). Options that several
commands share are listed once. A command's `--help` also has examples.

The third column gives the environment variable and the key in the
[configuration file](configuration.md) that can also set an option. These keys and their variables
apply only to commands that start nodes, except that `STORE_DIR` applies to every command with `--dir`.
";

/// Describes the options that `--help` omits, and the forms with a single dash.
const OTHER_FORMS: &str = "
## Other forms

`--lbip HOST` and `--lbport PORT` name one load balancer, and default to 127.0.0.1 and the default port. With
`store addsrv`, they replace `--join`, and the port is the one for servers. With the commands that take `--lb`,
they replace that option, and the port is the one for clients.

The following options may also be written with a single dash, and in any letter case, such as `-lbIp`.

| program | options |
| --- | --- |
| `store` | `-cip`, `-cport`, `-sip`, `-sport`, `-lbip`, `-lbport` |
| `client` | `-key`, `-keys`, `-value`, `-lbip`, `-lbport`, `-lb`, `-server`, `-timeout` |
";

/// The minimum number of options that the same commands must share for those options to get their
/// own section.
const OWN_SECTION: usize = 8;

/// An argument, and the commands that have it with the same help and default.
struct Row<'a> {
    argument: &'a Arg,
    commands: Vec<&'a str>,
}

fn visible(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|argument| !argument.is_hide_set())
}

/// Returns the commands to document. The hidden commands of `client` are left out, because only
/// `client` itself runs them.
fn commands(program: &Command) -> impl Iterator<Item = &Command> {
    program.get_subcommands().filter(|it| !it.is_hide_set() || program.get_name() == "store")
}

/// Formats an argument as the user types it, such as `-m, --memory-limit SIZE`.
fn form(argument: &Arg) -> String {
    let name = argument.get_value_names().map_or_else(String::new, |names| names.join(" "));
    let Some(long) = argument.get_long() else { return name };
    let short = argument.get_short().map_or_else(String::new, |short| format!("-{short}, "));
    match (argument.get_action().takes_values(), argument.is_require_equals_set()) {
        (false, _) => format!("{short}--{long}"),
        (true, false) => format!("{short}--{long} {name}"),
        (true, true) => format!("{short}--{long}[={name}]"),
    }
}

/// Returns whether the help of an operand only repeats its name.
fn is_self_evident(argument: &Arg) -> bool {
    let (help, default) = help_and_default(argument);
    default.is_empty() && help.trim_end_matches('s').eq_ignore_ascii_case(&form(argument))
}

/// Formats a command with its operands, such as `incr KEY [N]`.
fn usage(command: &Command) -> String {
    let operands = visible(command).filter(|it| it.is_positional()).map(|operand| {
        let more = if matches!(operand.get_action(), ArgAction::Append) { "..." } else { "" };
        let name = form(operand) + more;
        let name = if operand.is_required_set() { name } else { format!("[{name}]") };
        if operand.is_last_set() { format!(" -- {name}") } else { format!(" {name}") }
    });
    operands.fold(command.get_name().to_owned(), |line, operand| line + &operand)
}

/// Returns the help and the default of an argument. The default may come from a `[default: ...]`
/// suffix in the help.
fn help_and_default(argument: &Arg) -> (String, String) {
    let help = argument.get_help().map_or_default(ToString::to_string);
    if let Some((help, default)) = help.split_once(" [default: ") {
        return (help.to_owned(), default.trim_end_matches(']').to_owned());
    }
    let values = argument.get_possible_values();
    let values: Vec<_> = values.iter().map(|value| format!("`{}`", value.get_name())).collect();
    let lists_values = argument.get_action().takes_values()
        && !argument.is_hide_possible_values_set()
        && !values.is_empty();
    let help = if lists_values { format!("{help}: {}", values.join(", ")) } else { help };
    let default = argument.get_default_values().first();
    (help, default.map_or_else(String::new, |default| format!("`{}`", default.display())))
}

impl Row<'_> {
    /// Formats the option's environment variable and its key in the configuration file.
    fn sources(&self) -> String {
        let starts_nodes =
            self.commands.iter().any(|command| StartCommand::named(command).is_some());
        let variable =
            format!("`STORE_{}`", self.argument.get_id().as_str().to_uppercase().replace('-', "_"));
        match (self.argument.get_env(), self.argument.get_long()) {
            (Some(variable), _) => format!("`{}`", variable.display()),
            (_, Some("lb")) => format!("`{}`", client_tools::lbs::VARIABLE),
            (_, Some("dir")) if !starts_nodes => variable,
            (_, Some("config")) if starts_nodes => variable,
            (_, Some(key)) if starts_nodes && options::find(key).is_some() => {
                format!("{variable}, `{key}`")
            }
            _ => String::new(),
        }
    }
}

fn listed(names: &[&str]) -> String {
    names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

/// Formats `rows` as a Markdown table, omitting empty columns.
fn table<'a>(rows: impl IntoIterator<Item = &'a Row<'a>>, names_commands: bool) -> String {
    let header = ["option", "commands", "default", "variable, key", "meaning"].map(String::from);
    let mut lines = vec![header, ["---"; 5].map(String::from)];
    for row in rows {
        let (help, default) = help_and_default(row.argument);
        let help = help.split(" [variable: ").next().unwrap_or_default().to_owned();
        let commands = if names_commands { listed(&row.commands) } else { String::new() };
        lines.push([format!("`{}`", form(row.argument)), commands, default, row.sources(), help]);
    }
    let is_used = |column: &usize| lines[2..].iter().any(|line| !line[*column].is_empty());
    let columns: Vec<_> = (0..5).filter(is_used).collect();
    let line = |cells: &[String; 5]| {
        let cells = columns.iter().map(|column| cells[*column].replace('|', "\\|"));
        format!("| {} |\n", cells.collect::<Vec<_>>().join(" | "))
    };
    if columns.is_empty() {
        String::new()
    } else {
        format!("\n{}", String::from_iter(lines.iter().map(line)))
    }
}

/// Collects the arguments of all commands, merging shared options into one row.
fn rows(program: &Command) -> Vec<Row<'_>> {
    let mut rows = Vec::<Row<'_>>::new();
    for command in commands(program) {
        for argument in visible(command).filter(|it| !is_self_evident(it)) {
            let text = |argument: &Arg| (form(argument), help_and_default(argument));
            let is_same = |row: &&mut Row<'_>| text(row.argument) == text(argument);
            match rows.iter_mut().find(is_same) {
                Some(row) => row.commands.push(command.get_name()),
                None => rows.push(Row { argument, commands: vec![command.get_name()] }),
            }
        }
    }
    rows
}

/// Turns nested subcommands into top-level commands with names such as `shards form`, so that each
/// gets its own section.
fn flatten(program: &Command) -> Command {
    let leak = |name: String| &*name.leak();
    let commands = program.get_subcommands().flat_map(|command| {
        let nested = command.get_subcommands().map(|it| {
            let name = leak(format!("{} {}", command.get_name(), it.get_name()));
            it.clone().name(name).args(command.get_arguments())
        });
        nested.chain((!command.has_subcommands()).then(|| command.clone()))
    });
    Command::new(leak(program.get_name().to_owned()))
        .args(program.get_arguments())
        .subcommands(commands)
}

fn sections(program: &Command) -> String {
    let program = &flatten(program);
    let name = program.get_name();
    let rows = rows(program);
    let mut page = format!("\n## {name}\n");
    let global: Vec<_> =
        visible(program).map(|argument| Row { argument, commands: vec![] }).collect();
    if !global.is_empty() {
        page += &format!("\n### Options of all commands\n{}", table(&global, false));
    }
    let of =
        |commands: &[&str]| rows.iter().filter(|row| row.commands == commands).collect::<Vec<_>>();
    let mut groups = Vec::<&[&str]>::new();
    let mut others = Vec::new();
    for row in rows.iter().filter(|row| row.commands.len() > 1) {
        if of(&row.commands).len() < OWN_SECTION {
            others.push(row);
        } else if !groups.contains(&&row.commands[..]) {
            groups.push(&row.commands);
        }
    }
    let title = |commands: &[&str]| if commands.contains(&"addlb") { "nodes" } else { "servers" };
    for group in &groups {
        assert!(group.contains(&"addsrv"), "the options of {group:?} need a title");
        let title = title(group);
        let commands = listed(group);
        let table = table(of(group), false);
        page += &format!("\n### Options of {title}\n\nFor {commands}.\n{table}");
    }
    if !others.is_empty() {
        page += &format!("\n### Shared options of {name}\n{}", table(others.iter().copied(), true));
    }
    for command in commands(program) {
        let own = command.get_name();
        let about = command.get_about().map_or_default(ToString::to_string);
        let shared = others.iter().filter(|row| row.commands.contains(&own));
        let shared = shared.filter_map(|row| Some(format!("`--{}`", row.argument.get_long()?)));
        let groups = groups.iter().filter(|group| group.contains(&own));
        let links = groups.map(|it| format!("the [options of {0}](#options-of-{0})", title(it)));
        let also = shared.chain(links).collect::<Vec<_>>().join(", ").replace(", the", ",\nthe");
        let also = if also.is_empty() { also } else { format!("\nAlso takes {also}.") };
        let usage = usage(command);
        let table = table(of(&[own]), false);
        let usage = if usage == own { String::new() } else { format!("`{usage}`: ") };
        page += &format!("\n### {name} {own}\n\n{usage}{about}.{also}\n{table}");
    }
    page
}

#[test]
fn options_reference_is_up_to_date() {
    let page = [INTRODUCTION, &sections(&Cli::command()), &sections(&client_tools::command_line())]
        .concat();
    assert_written("options.md", &(page + OTHER_FORMS));
}

pub(super) fn assert_written(name: &str, page: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference").join(name);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, page).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).is_ok_and(|written| written == page),
        "docs/reference/{name} is stale: UPDATE_GOLDEN=1 cargo test --bin store reference"
    );
}
