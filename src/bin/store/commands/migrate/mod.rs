//! `store migrate`: copies the items of a memcached or Redis server while clients continue to use
//! it. It can also switch the clients over: with `--serve` for memcached, and with `--follow` for
//! Redis.

mod copy;
mod destination;
mod file;
mod follow;
mod outcome;
mod redis;
mod serve;

use std::fs::File;
use std::io::{self, BufReader, ErrorKind};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::input::text_file::Lines;
use client::{Access, AccessArgs, Error, Options, is_about_access};
use client_tools::transfer::redis::Origin;
use client_tools::transfer::{self, Progress, Which, Written};
use host::operator::query::block_on;
use host::output::{CommandResult, Failure, complain};

use crate::command_line::{MigrateArgs, Source};

/// The request deadline. It is long enough that a failover only delays the migration.
const DEADLINE: Duration = Duration::from_secs(60);

/// The maximum line length in `--keys-from`. A longer line means that the file is not a list of
/// keys. Shorter lines that are invalid keys are rejected individually.
const MAX_LINE_BYTES: usize = 1024 * 1024;

const SOURCE_ACCESS_ADVICE: &str = "--from-login names a file with its login, and --from-tls-ca a file with the CA of its \
     certificate";

/// Runs `store migrate`.
pub(crate) fn run(args: &MigrateArgs) -> CommandResult {
    // Only `--repair` needs no source.
    let Some(from) = &args.from else {
        return block_on(follow::repair(&destination::all(args)?))?;
    };
    check_options(args, from)?;
    let source = source_access(args)?;
    let memcached = match from {
        Source::Memcached(memcached) => memcached,
        Source::Redis(url) => return redis::run(args, url, source),
        Source::File(path) => return file::run(args, path),
    };
    let source = source.with_host_names([&memcached.typed]);
    if let Some(at) = args.serve {
        return serve::run(args, memcached, source, at);
    }

    // The remaining case is a one-time copy from memcached.
    let keys = args.keys_from.as_deref().map(read_keys).transpose()?;
    let to = destination::all(args)?;
    let options = Options { deadline: DEADLINE, access: source, ..Options::default() };
    let from = client::Cluster::with_servers(memcached.addresses.clone(), options);
    block_on(async {
        check_source(&from, memcached.addresses[0]).await?;
        let (total, which) = match keys {
            Some(keys) => (Some(keys.len() as u64), Which::Keys(keys)),
            None => {
                let count = transfer::count(&from).await;
                let count = count.map_err(|error| Failure::unreachable(error.to_string()))?;
                (count, Which::Listed { prefix: Vec::new() })
            }
        };
        let name = memcached.addresses[0].to_string();
        let shown = format!("the memcached at {name}");
        copy::run(args, Origin::Memcached { server: from, name, which }, &shown, total, &to).await
    })?
}

/// Rejects options that do not apply to this kind of source.
fn check_options(args: &MigrateArgs, from: &Source) -> CommandResult {
    let files = [&args.from_login, &args.from_tls_ca, &args.keys_from];
    let is_for_server = args.serve.is_some() || files.iter().any(|file| file.is_some());
    Err(Failure::usage(match from {
        Source::Memcached(_) if args.extra_keys.is_some() || args.skip_unsupported => {
            "--extra-keys and --skip-unsupported are for a Redis or an RDB file"
        }
        Source::Memcached(_) if args.follow || args.check || args.shard => {
            "--follow, --check and --shard are for a Redis: write --from redis://HOST"
        }
        Source::File(_) if args.follow || args.shard || is_for_server => {
            "--from names a file, which takes only --check, --keep, --overwrite, --extra-keys, \
             --skip-unsupported and --rename-command"
        }
        Source::Memcached(_) | Source::Redis(_)
            if !args.rename_command.is_empty() && !args.follow =>
        {
            "--rename-command is for an AOF or --follow: leave it out"
        }
        _ => return Ok(()),
    }))
}

/// Fails if any items were not copied, or were evicted after they were copied.
fn exit_result(not_copied: u64, evicted: u64) -> CommandResult {
    match (not_copied, evicted) {
        (0, 0) => Ok(()),
        (_, 0) => Err(Failure::refused(format!("{not_copied} items were not copied"))),
        (_, evicted) => Err(Failure::refused(format!(
            "{evicted} of the stored items are gone again: the cluster is full, and has evicted them; \
             raise its memory limit (-m), and copy them again"
        ))),
    }
}

/// Returns the login and TLS settings for the source. Those in environment variables apply only to
/// the destination cluster.
fn source_access(args: &MigrateArgs) -> CommandResult<Access> {
    let access = AccessArgs {
        login: args.from_login.clone(),
        tls_ca: args.from_tls_ca.clone(),
        tls_name: args.from_tls_name.clone(),
        tls_identity: args.from_tls_identity.clone(),
    };
    let access = match &args.from {
        Some(Source::Redis(url)) if url.is_tls() => access.read_for(&[format!("rediss://{url}")]),
        _ => access.read(),
    };
    access.map_err(|error| Failure::usage(error.to_string()))
}

/// Checks that the source memcached accepts a connection, so that the command fails quickly and can
/// suggest the login and TLS options.
async fn check_source(from: &client::Cluster, at: SocketAddr) -> CommandResult {
    let options = Options { deadline: Options::default().deadline, ..from.options().clone() };
    let why = match from.another(options).version().await {
        Ok(_) => return Ok(()),
        Err(Error::Unreachable { mut tried, .. }) if !tried.is_empty() => tried.swap_remove(0).said,
        Err(Error::ClientError(why)) => why,
        Err(error) => error.to_string(),
    };
    let advice = match is_about_access(&why) {
        true => "",
        false if why.contains("`-") => "for a Redis, write --from redis://HOST. For a memcached: ",
        false => "check that it runs there. If it demands a login or TLS: ",
    };
    Err(Failure::unreachable(format!(
        "cannot read the memcached at {at}: {why}; {advice}{SOURCE_ACCESS_ADVICE}"
    )))
}

fn show_refused(written: &Written) {
    for refused in &written.first_refused {
        complain!("store: {refused}");
    }
    let others = written.refused - written.first_refused.len() as u64;
    if others > 0 {
        complain!("store: {others} more items were refused");
    }
}

/// Reads the keys in a file, one per line.
fn read_keys(path: &Path) -> Result<Vec<Vec<u8>>, Failure> {
    let read = || {
        let mut lines = Lines::new(BufReader::new(File::open(path)?), MAX_LINE_BYTES);
        let mut keys = Vec::new();
        while let Some(line) = lines.next_line()? {
            keys.extend(Some(line.trim_ascii().to_vec()).filter(|key| !key.is_empty()));
        }
        io::Result::Ok(keys)
    };
    read().map_err(|error| match error.kind() {
        ErrorKind::FileTooLarge => {
            Failure::usage(format!("{} is not a list of keys, one per line", path.display()))
        }
        _ => Failure::usage(format!("cannot read {}: {error}", path.display())),
    })
}

/// Returns a callback that adds a number of finished items to the total shown by `progress`.
fn progress_callback(progress: &Progress) -> impl Fn(u64) + Clone + Send + 'static + use<> {
    let progress = progress.clone();
    let done = Arc::new(AtomicU64::new(0));
    move |more| {
        let done = done.fetch_add(more, Ordering::Relaxed) + more;
        progress.show(done, done);
    }
}
