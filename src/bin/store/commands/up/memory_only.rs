//! `--memory-only`: one process that has no data folder.

use std::fs::{File, Permissions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::IntoRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;

use anyhow::Context;
use base::os::files::FILE_MODE;
use base::os::{shutdown, systemd};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::resource::{Resource, setrlimit};
use nix::unistd::{AccessFlags, access};
use storage::replay::ReplayedState;

use super::{foreground, host, nodes, redis};
use crate::commands::redis_files;
use ::host::data_dir::DataDir;
use ::host::node::memory_only::MemoryNodes;
use ::host::options::RawOptions;
use ::host::options::command_line::{UpArgs, has_nodes};
use ::host::output::{CommandResult, Failure, REFUSED, complain, emit, say};
use ::host::process::program;
use ::host::process::{logging, open_files, reexec, signals};

/// Whether the option is given or implied. Redis's flags against its files have always been durable here.
/// So they imply it only where the start would fail otherwise.
pub(super) fn is_chosen(args: &UpArgs) -> CommandResult<bool> {
    let layout = args.redis_files.as_ref();
    let wants_no_files =
        layout.is_some_and(|it| !it.appendonly && it.save.as_ref().is_some_and(Vec::is_empty));
    if args.memory_only || !wants_no_files {
        return Ok(args.memory_only);
    }
    let data_dir = DataDir::at(args.data_dir.dir())?;
    let dir = data_dir.dir().display();
    let is_implied =
        !is_writable(data_dir.dir()) && data_dir.nodes()?.is_empty() && needs_disk(args).is_none();
    match is_implied {
        true => complain!(
            "store: {dir} cannot be written, and save and appendonly are off: that implies --memory-only"
        ),
        false => complain!(
            "store: save and appendonly are off, but every write still goes to {dir}: --memory-only writes no file"
        ),
    }
    Ok(is_implied)
}

/// Whether this user can write to the folder, or make it.
fn is_writable(dir: &Path) -> bool {
    dir.ancestors().find(|it| it.exists()).is_some_and(|it| access(it, AccessFlags::W_OK).is_ok())
}

/// A given option that cannot work without files.
fn needs_disk(args: &UpArgs) -> Option<&'static str> {
    let options = [
        ("--join", !args.join.is_empty()),
        ("--servers", args.servers.is_some_and(|servers| servers > 1)),
        ("--standby", args.server.values.server.standby),
        ("--demo", args.demo),
        ("--backup-to", args.server.raw.get("backup_to").is_some_and(|place| !place.is_empty())),
        ("--keep-log", args.server.values.server.keep_log),
    ];
    options.into_iter().find_map(|(name, is_given)| is_given.then_some(name))
}

/// Runs the command.
pub(super) fn run(args: UpArgs) -> CommandResult {
    if let Some(option) = needs_disk(&args) {
        return Err(Failure::usage(format!(
            "with --memory-only, one server runs alone and writes no file: leave out either that or {option}"
        )));
    }
    let data_dir = DataDir::at(args.data_dir.dir())?;
    if has_nodes(data_dir.dir()) {
        return Err(Failure::refused(format!(
            "{} has a store, whose data --memory-only would neither serve nor delete: move it away, \
             or choose another --dir",
            data_dir.dir().display()
        )));
    }
    if !args.foreground && reexec::began_empty().is_none() {
        return daemonize();
    }
    let outcome = serve(args, &data_dir);
    logging::writer::flush();
    outcome
}

fn serve(mut args: UpArgs, data_dir: &DataDir) -> CommandResult {
    logging::start(logging::FOREGROUND, args.log_format, None).map_err(Failure::usage)?;
    signals::listen()?;
    systemd::extend_start().context("cannot start a thread")?;
    open_files::raise_limit().map_err(Failure::usage)?;
    setrlimit(Resource::RLIMIT_CORE, 0, 0).context("cannot turn core dumps off")?;
    shutdown::forbid_save();
    if let Some(password) = args.requirepass.take().filter(|it| !it.is_empty()) {
        let users = file_in_memory(&format!("default:{}\n", password.replace(':', "\\:")))?;
        args.server.raw = args.server.raw.with("auth_file", users);
    }
    if let Some(text) = args.redis_directives.take() {
        // `CONFIG GET` must promise no file.
        let is_true = |line: &&str| !line.starts_with("appendonly ") && !line.starts_with("save ");
        let text = Vec::from_iter(text.lines().filter(is_true)).join("\n");
        args.server.raw = args.server.raw.with("directives_file", file_in_memory(&text)?);
    }
    redis::prepare(&mut args, data_dir)?;
    args.ip = host::Location::find(args.ip, &[], &args, data_dir)?.ip;
    let of_lb = nodes::of_first_lb(&args, &RawOptions::default());
    let nodes = MemoryNodes::bind(&of_lb, nodes::of_servers(&args), data_dir)?;
    // Only now, so that a second start at the same port leaves the pidfile of the first alone.
    let _pid_file = foreground::open_own_files(&args);
    tracing::info!("the data are in memory only, and end with this process");
    Ok(nodes.run(first_state(&args)?, |client| foreground::announce(&args, client))?)
}

/// The path of a file with this text, which is on no disk and lasts as long as this process.
fn file_in_memory(text: &str) -> anyhow::Result<String> {
    let make = || -> io::Result<File> {
        let mut file = File::from(memfd_create("options", MFdFlags::MFD_CLOEXEC)?);
        file.set_permissions(Permissions::from_mode(FILE_MODE))?;
        file.write_all(text.as_bytes())?;
        Ok(file)
    };
    let file = make().context("cannot keep the options in memory")?;
    Ok(format!("/proc/self/fd/{}", file.into_raw_fd()))
}

/// The data that Redis would begin with. Its files stay as they are.
fn first_state(args: &UpArgs) -> CommandResult<ReplayedState> {
    let files = args.redis_files.as_ref().and_then(|layout| Some((layout, layout.source()?)));
    let Some((layout, source)) = files else { return Ok(ReplayedState::empty()) };
    let state = redis_files::read(&source, layout.aof_load_truncated)?.state;
    complain!(
        "store: loaded {} keys. {} gets no new data, and the next start loads it again",
        state.keystore.len(),
        source.path().display()
    );
    Ok(state)
}

/// Runs this command line in the background, and follows its output until it serves.
fn daemonize() -> CommandResult {
    let spawn = || -> io::Result<_> {
        let (output, writer) = io::pipe()?;
        let mut command = reexec::empty(&program::own()?, 0);
        command.env_remove(systemd::SOCKET).process_group(0).stdin(Stdio::null());
        Ok((command.stdout(writer.try_clone()?).stderr(writer).spawn()?, output))
    };
    let (mut child, output) = spawn().context("cannot start a background process")?;
    let mut message = "its process has ended before it served:".to_owned();
    for line in BufReader::new(output).lines().map_while(Result::ok) {
        if line.contains(foreground::READY) {
            emit!("{line}");
            say!("The data are in memory only. `kill {}` stops it.", child.id());
            return Ok(());
        }
        message.extend(["\n  ", &line]);
    }
    let code = child.wait().ok().and_then(|status| u8::try_from(status.code()?).ok());
    Err(Failure { code: code.unwrap_or(0).max(REFUSED), ..Failure::refused(message) })
}
