//! What `store up` does for Redis's directives once it knows the data folder.

use std::net::UdpSocket;
use std::path::Path;

use anyhow::Context;
use base::os::files::{Disk, FileSystem as _};
use model::settings::{REDIS_CONF, RedisConf};

use ::host::data_dir::DataDir;
use ::host::node::sockets::LOOPBACK;
use ::host::operator::{access, hosts};
use ::host::options::command_line::UpArgs;
use ::host::options::values::LB_SERVER_PORT;
use ::host::output::{CommandResult, complain};

/// Whether the load balancer and the server share a process. Several servers must fail one by one.
pub(super) fn is_one_process(args: &UpArgs) -> bool {
    args.is_redis_server && args.servers == Some(1) && !args.demo
}

/// Completes the options.
pub(super) fn prepare(args: &mut UpArgs, data_dir: &DataDir) -> CommandResult {
    set_password(args, data_dir)?;
    if let Some(directives) = &args.redis_directives {
        let file = data_dir.dir().join("directives");
        let had_rights =
            std::fs::read_to_string(&file).is_ok_and(|it| RedisConf(&it).has_had_rights());
        match had_rights && !RedisConf(directives).has_had_rights() {
            true => write(&file, &format!("{directives}\n{REDIS_CONF} ended"))?,
            false => write(&file, directives)?,
        }
        args.server.raw = args.server.raw.clone().with("directives_file", file.to_string_lossy());
    }
    if args.redis_files.is_none() {
        return Ok(());
    }
    let lbs = data_dir.load_balancers()?;
    // Several Redis on one host differ only in --port and --dir.
    let knows_others =
        lbs.len() > 1 || data_dir.servers()?.len() > 1 || !hosts::other_lbs(data_dir).is_empty();
    let is_down = data_dir.nodes()?.iter().all(|node| node.running().is_none());
    if is_one_process(args) && args.join.is_empty() && is_down && !knows_others {
        args.server.raw = args.server.raw.clone().with_alone();
        return Ok(());
    }
    let ip = args.server.values.server.listen.or(args.ip).unwrap_or(LOOPBACK);
    if lbs.is_empty() && args.join.is_empty() && UdpSocket::bind((ip, LB_SERVER_PORT)).is_err() {
        args.sport.get_or_insert(0);
    }
    Ok(())
}

/// Turns `--requirepass` into a file of users. So each port asks for the password from its first
/// connection on, and no node has it on its command line.
fn set_password(args: &mut UpArgs, data_dir: &DataDir) -> CommandResult {
    let file = data_dir.dir().join("requirepass");
    let is_in_use = || access::files(data_dir).iter().any(|it| it.users.as_ref() == Some(&file));
    let raw = &mut args.server.raw;
    match args.requirepass.as_deref() {
        None if !raw.has("auth_file") && is_in_use() => {
            complain!("store: the password of an earlier start stays: --requirepass '' removes it");
        }
        Some("") if is_in_use() => *raw = raw.clone().with("auth_file", ""),
        None | Some("") => {}
        Some(password) => {
            write(&file, &format!("default:{}\n", password.replace(':', "\\:")))?;
            *raw = raw.clone().with("auth_file", file.to_string_lossy());
        }
    }
    Ok(())
}

/// Writes a file unless it has this text. A full disk must not keep nodes from starting.
fn write(file: &Path, text: &str) -> CommandResult {
    if !std::fs::read(file).is_ok_and(|before| before == text.as_bytes()) {
        Disk::replace(file, text.as_bytes())
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    Ok(())
}
