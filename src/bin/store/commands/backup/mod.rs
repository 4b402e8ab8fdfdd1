//! `store backup`: writes a snapshot of the cluster's data at a single log index to a file.
//!
//! Without `--from`, the backup is fetched from a running server that is chosen from the cluster's
//! status. A sharded deployment gets one file per shard (`shards`), each at its own log index.
//! `--from` instead names a server's address or directory or, with `--rdb`, a backup to convert to
//! RDB, the snapshot format of Redis.

pub(super) mod set;
mod shards;

use std::io::{self, BufWriter, IsTerminal, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base::input::Address;
use base::os::files::{self, Disk, FileSystem as _, parent_dir};
use base::os::time::unix_ms;
use cluster::shards::ShardStatus;
use cluster::status::Status;
use host::data_dir::DataDir;
use host::operator::{Cluster, query};
use host::output::{CommandResult, Failure, complain, time};
use host::process::signals;
use indicatif::{HumanBytes, ProgressBar, ProgressDrawTarget, ProgressStyle};
use model::rdb::Format;
use model::shards::coverage;
use storage::backup_file::{self, BackupMeta};
use storage::identity::ServerDir;
use storage::replay::ReplayedState;
use tools::backup::rdb::{self, Items};
use transport::ClusterKey;
use transport::backups::link::{FetchKind, RdbInfo};
use transport::backups::{self, FetchError, FetchProgress, choose_servers};

use super::server_files::ServerFiles;
use crate::command_line::BackupArgs;

/// The source of a backup.
enum Source {
    /// The peer addresses of running servers, in order of preference, and the path of the cluster
    /// key that authenticates the request.
    Running { peers: Vec<SocketAddr>, key: PathBuf },
    /// The files of a stopped server, up to the log entry `last`.
    Stopped { files: ServerFiles, last: u64 },
    /// An existing backup file that is converted to an RDB file of the given format.
    Backup(PathBuf, Format),
}

/// The metadata of a written backup, with RDB details if it was written as an RDB file.
type BackupSummary = (BackupMeta, Option<RdbInfo>);

/// Runs `store backup`.
pub(crate) fn run(args: &BackupArgs) -> CommandResult {
    let to_stdout = args.file == Path::new("-");
    if to_stdout && io::stdout().is_terminal() {
        return Err(Failure::usage(
            "a backup is not text: redirect standard output to a file or a program",
        ));
    }
    let file = super::server_files::parse_local_path(
        &args.file,
        "only servers write to a bucket, with --backup-to",
    )?;
    if let Some(from) = &args.from {
        return back_up(args, &file, || named_source(args, from));
    }
    let status = match cluster_status(args) {
        Ok(status) => status,
        // Let `back_up` check the output file first. If the file already exists, that error is more
        // useful, because it is easier to fix.
        Err(failure) => return back_up(args, &file, || Err(failure)),
    };
    match args.shard {
        Some(id) => {
            let shard = status.shards.iter().find(|shard| shard.id == id).ok_or_else(|| {
                Failure::usage(format!("there is no shard {id}: `store status` lists the shards"))
            })?;
            back_up(args, &file, || running_source(args, &shard_status(shard)?))
        }
        // A deployment that has shrunk to one shard can go on using the directory of its backups.
        None if status.shards.len() > 1 || (status.shards.len() == 1 && file.is_dir()) => {
            shards::back_up(args, status.shards, &file)
        }
        None => back_up_whole(args, &status, &file),
    }
}

/// Writes the backup of a cluster that has all keys: one without shards, or the only shard.
fn back_up_whole(args: &BackupArgs, status: &Status, file: &Path) -> CommandResult {
    back_up(args, file, || running_source(args, status))?;
    // Another shard may have been added, and have received slots, since `status` was read.
    let has_layout = args.rdb.is_none() && file.is_file() && args.file != Path::new("-");
    let layout = if has_layout { set::read_layout(file)? } else { None };
    match layout.map(|layout| coverage::check(&[layout])) {
        Some(Err(gap)) => Err(Failure::refused(format!(
            "{} is incomplete, because {gap}: see `store status`, and repeat this command",
            file.display()
        ))),
        Some(Ok(())) | None => Ok(()),
    }
}

/// Fetches the status from the shard's own load balancers, and checks that it comes from the
/// expected cluster.
fn shard_status(shard: &ShardStatus) -> CommandResult<Status> {
    let status = query::status(&shard.hosts).map_err(Failure::unreachable)?;
    match status.cluster.is_some_and(|id| id.to_string() == shard.cluster) {
        true => Ok(status),
        false => Err(Failure::unreachable(format!(
            "the load balancer at {} belongs to another cluster: see `store status`",
            shard.hosts[0]
        ))),
    }
}

/// Writes one backup to `file`, or to standard output, and reports the result. `choose_source` is
/// called only after `file` has been checked, so an existing file is reported before any problem
/// with the source.
fn back_up(
    args: &BackupArgs,
    file: &Path,
    choose_source: impl FnOnce() -> CommandResult<Source>,
) -> CommandResult {
    let to_stdout = args.file == Path::new("-");
    if !to_stdout && !args.force && file.exists() {
        return Err(Failure::refused(format!(
            "{} already exists: choose another file, or overwrite it with --force",
            file.display()
        )));
    }
    let source = choose_source()?;
    if args.uncommitted && !matches!(source, Source::Stopped { .. }) {
        return Err(Failure::usage(
            "--uncommitted is only for the directory of a stopped server: leave it out",
        ));
    }
    let began = Instant::now();
    let summary = match to_stdout {
        true => {
            let mut out = CountingWriter { out: io::stdout().lock(), bytes: 0 };
            let about = write_backup(&source, args.rdb, &mut out)?;
            (about, out.bytes)
        }
        false => write_to_file(&source, args.rdb, file)?,
    };
    report(summary, (!to_stdout).then_some(file), began.elapsed());
    Ok(())
}

/// Reports a backup and its size in bytes. `file` is `None` if it went to standard output.
fn report(((about, rdb), bytes): (BackupSummary, u64), file: Option<&Path>, took: Duration) {
    let place = file.map_or_else(String::new, |file| format!(" in {}", file.display()));
    // This goes to standard error, because standard output may be the backup itself.
    complain!(
        "Backup of {} items as of entry {} (term {}, {}), from {}: {}{place}, {:.1} s.",
        rdb.as_ref().map_or(about.visible_items(), |rdb| rdb.keys),
        about.index,
        about.term,
        time::format_unix_ms(about.clock_ms),
        about.server,
        HumanBytes(bytes),
        took.as_secs_f64()
    );
    if let Some(rdb) = rdb {
        complain!("It is an RDB file for {}.", rdb.readers);
    }
}

/// Returns the path of the cluster key for the nodes of the data directory `dir`.
fn key_file(args: &BackupArgs, dir: &Path) -> CommandResult<PathBuf> {
    args.key.clone().map_or_else(|| Ok(DataDir::at(dir)?.key_file()), Ok)
}

/// Determines the source that `--from` names.
fn named_source(args: &BackupArgs, from: &str) -> CommandResult<Source> {
    // With `--rdb`, `--from` may name an existing backup file to convert.
    if let Some(format) = args.rdb.filter(|_| Path::new(from).is_file()) {
        return Ok(Source::Backup(from.into(), format));
    }

    // Otherwise it names a server's directory or, failing that, a server's address.
    let dir = &super::server_files::resolve_node_name(Path::new(from), &args.cluster.data_dir);
    let Some(files) = ServerFiles::in_dir(dir)? else {
        let address = Address::parse(from).ok().filter(|address| address.port.is_some());
        let peers = address.and_then(|address| address.resolve(0).ok()).ok_or_else(|| {
            Failure::usage(format!(
                "--from {from} is neither a server's directory, such as store-data/srv-1, nor the \
                 address at which a server listens for other servers, such as 127.0.0.1:6001. With \
                 --rdb, --from also accepts a backup file"
            ))
        })?;
        let key = key_file(args, args.cluster.data_dir.dir())?;
        return Ok(Source::Running { peers, key });
    };

    // Read a stopped server's files directly, but fetch from a running server over the network.
    match (files.node.running_pid(), files.node.settings()?) {
        (None, _) => {
            Ok(Source::Stopped { last: files.last_index_to_read(args.uncommitted), files })
        }
        (Some(_), Some(settings)) => {
            let key = key_file(args, parent_dir(dir))?;
            Ok(Source::Running { peers: vec![settings.peer()], key })
        }
        (Some(pid), None) => Err(Failure::refused(format!(
            "{from} is running (pid {pid}), but its settings.json has no address: give \
             its address with --from",
        ))),
    }
}

/// Returns the cluster's status. If its load balancers do not reply, asks the other shards in the
/// data directory or, if there are none, the cluster's servers.
fn cluster_status(args: &BackupArgs) -> CommandResult<Status> {
    let cluster = Cluster::find(&args.cluster)?;
    let why = match cluster.status() {
        Ok(status) => return Ok(status),
        Err(why) => why,
    };
    // Only a load balancer's status lists the shards, so try those of the *further shards*: the
    // ones that `store up --shards` has created inside this data directory.
    let from_shard = |dir: DataDir| Cluster::from_data_dir(&dir).ok()?.status().ok();
    let data_dir = cluster.data_dir();
    let status = match data_dir.further_shards().next() {
        Some(_) => data_dir.further_shards().find_map(from_shard),
        None => cluster.status_from_servers()?,
    };
    match status {
        // This status is from a server of a shard, and does not list the other shards. Fail, so
        // that a backup of this shard is not mistaken for one of the entire deployment.
        Some(status) if status.is_shard && status.shards.is_empty() => {
            Err(Failure::unreachable(format!(
                "{why}. The cluster is a shard, and only a load balancer can list the other \
                 shards: start one, or back up this shard alone with --from"
            )))
        }
        status => status.ok_or_else(|| Failure::unreachable(why)),
    }
}

/// Chooses the servers to fetch the backup from, among those in `status`.
fn running_source(args: &BackupArgs, status: &Status) -> CommandResult<Source> {
    let who = match &status.lb {
        Some(lb) => format!("the load balancer at {}", lb.client),
        None => "the servers, because no load balancer answers".to_owned(),
    };
    let peers = choose_servers(status, args.name.as_deref()).map_err(|why| {
        Failure::refused(format!("{why}, according to {who}. See `store status`"))
    })?;
    Ok(Source::Running { peers, key: key_file(args, args.cluster.data_dir.dir())? })
}

/// An error while writing a backup to a file.
enum WriteError {
    /// Writing the file failed.
    Disk(io::Error),
    /// No server delivered a complete backup.
    Source(Failure),
}

impl From<io::Error> for WriteError {
    fn from(error: io::Error) -> Self {
        WriteError::Disk(error)
    }
}

/// Writes the backup to `path` atomically, and returns its metadata and its size in bytes.
fn write_to_file(
    source: &Source,
    format: Option<Format>,
    path: &Path,
) -> CommandResult<(BackupSummary, u64)> {
    signals::remove_on_signal(files::temp_path_for(path))?;
    let written = Disk::replace_with(path, |file| -> Result<_, WriteError> {
        let mut out = CountingWriter { out: BufWriter::with_capacity(1 << 20, file), bytes: 0 };
        let metadata = write_backup(source, format, &mut out).map_err(WriteError::Source)?;
        Ok((metadata, out.bytes))
    });
    written.map_err(|write_error| match write_error {
        WriteError::Source(failure) => failure,
        WriteError::Disk(error) => {
            Failure::usage(format!("cannot write the backup {}: {error}", path.display()))
        }
    })
}

/// Writes the data of `source` to `out`: as an RDB file if `format` is given, or else as a backup.
fn write_backup<W: Write>(
    source: &Source,
    format: Option<Format>,
    out: &mut CountingWriter<W>,
) -> CommandResult<BackupSummary> {
    let bar = progress_bar();
    let metadata = match source {
        Source::Stopped { files, last } => write_from_server_files(files, *last, format, out)?,
        Source::Backup(path, format) => {
            let metadata =
                backup_file::read_meta(path).map_err(|it| Failure::refused(it.to_string()))?;
            let rdb = write_rdb(Items::Backup(path), &metadata, *format, out)?;
            (metadata, Some(rdb))
        }
        Source::Running { peers, key } => {
            let key = ClusterKey::load(key).map_err(|error| Failure::usage(error.to_string()))?;
            let wanted = if format.is_some() { FetchKind::Rdb(format) } else { FetchKind::Backup };
            fetch(peers, &key, wanted, out, &bar)?
        }
    };
    bar.finish_and_clear();
    out.flush().map_err(|error| Failure::usage(format!("cannot write the backup: {error}")))?;
    Ok(metadata)
}

/// Streams a backup to `out` from the first of `peers` that delivers one.
fn fetch<W: Write>(
    peers: &[SocketAddr],
    key: &ClusterKey,
    wanted: FetchKind,
    out: &mut CountingWriter<W>,
    bar: &ProgressBar,
) -> CommandResult<BackupSummary> {
    let mut errors = Vec::new();
    for &peer in peers {
        let result =
            backups::fetch(peer, key, wanted, out, |so_far: &FetchProgress<BackupMeta>| {
                let expected =
                    so_far.rdb.as_ref().map_or(so_far.header.expected_bytes(), |it| it.bytes);
                bar.set_length(expected.max(so_far.bytes));
                bar.set_position(so_far.bytes);
            });
        match result {
            Ok(fetched) => return Ok((fetched.header, fetched.rdb)),
            // Try the next server, which is safe as long as nothing has been written.
            Err(error @ (FetchError::Lost { .. } | FetchError::Refused { .. }))
                if out.bytes == 0 =>
            {
                errors.push(error.to_string());
            }
            Err(error @ FetchError::Output(_)) => return Err(Failure::usage(error.to_string())),
            Err(error) => {
                let message = format!("the backup is not complete: {error}; start it again");
                return Err(Failure::unreachable(message));
            }
        }
    }
    Err(Failure::unreachable(format!("no backup: {}", errors.join("; "))))
}

/// Makes a backup of a stopped server's files, up to the log entry `last`.
fn write_from_server_files(
    files: &ServerFiles,
    last: u64,
    format: Option<Format>,
    out: &mut dyn Write,
) -> CommandResult<BackupSummary> {
    let refused = |error: String| Failure::refused(error);
    let state = ReplayedState::from_files(&files.keystore, &files.log, last)
        .map_err(|e| refused(e.to_string()))?;
    let identity = ServerDir::read_identity(&files.node.dir).map_err(|e| refused(e.to_string()))?;
    let frozen = state.keystore.freeze();
    let mut about = BackupMeta::new(&frozen, &state.meta, unix_ms());
    about.server.clone_from(&files.node.name);
    if let Some(identity) = identity {
        (about.cluster, about.id) = (identity.cluster, identity.server);
        about.server = identity.name;
    }
    let rdb =
        format.map(|format| write_rdb(Items::Frozen(&frozen), &about, format, out)).transpose()?;
    if rdb.is_none() {
        backup_file::write_to(out, &frozen, &state.meta, &about)
            .map_err(|error| Failure::usage(format!("cannot write the backup: {error}")))?;
    }
    complain!(
        "{} is not running: the backup has the entries of its own log; other servers may \
             have more.",
        about.server
    );
    Ok((about, rdb))
}

fn write_rdb(
    items: Items<'_>,
    about: &BackupMeta,
    format: Format,
    out: &mut dyn Write,
) -> CommandResult<RdbInfo> {
    let mut outline = items.outline(format).map_err(|error| Failure::refused(error.to_string()))?;
    // Record where the file came from, so that a store can tell its own RDB files from foreign
    // ones.
    if let Some(cluster) = about.cluster {
        rdb::Origin { cluster, index: about.index }.add_to(&mut outline);
    }
    items
        .write(&outline, out)
        .map_err(|error| Failure::usage(format!("cannot write the RDB file: {error}")))?;
    Ok(rdb::summarize(&outline))
}

/// Creates a progress bar on standard error, which is drawn only on a terminal.
fn progress_bar() -> ProgressBar {
    let style = ProgressStyle::with_template(
        "{bar:40} {binary_bytes} of about {binary_total_bytes}, {binary_bytes_per_sec}, {elapsed}",
    );
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr_with_hz(10));
    if let Ok(style) = style {
        bar.set_style(style);
    }
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

/// A writer that counts the bytes written through it.
struct CountingWriter<W> {
    out: W,
    bytes: u64,
}

impl<W: Write> Write for CountingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
