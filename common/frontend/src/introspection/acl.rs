//! The `ACL` subcommands that a node answers from its port's current users.

use std::collections::BTreeSet;
use std::path::PathBuf;

use base::input::text_file;
use cluster::control::FileChange;
use model::commands::acl::{self, Renames};
use model::commands::draft::CommandResult;
use model::commands::{NO_PERMISSION, NOT_AN_INTEGER, Spec, check, error_quoting, help, integer};
use model::settings::DEFAULT_USER;
use model::transaction::Reply;
use ring::rand::{SecureRandom as _, SystemRandom};

use super::acl_log::AclLog;
use super::client::User;
use crate::access::Access;

/// The ACL line of the implied `default` user on a port without users.
const OPEN_DEFAULT_USER: &str = "user default on nopass ~* &* +@all";

const NO_FILE: Reply = Reply::static_error(
    "ERR This Redis instance is not configured to use an ACL file. ACL SETUSER is durable here \
     without one. To have one, give aclfile in redis.conf",
);

/// Runs the `ACL` subcommand `spec` on behalf of `user`.
pub(super) fn answer(
    (access, log): (&Access, &AclLog),
    user: &User,
    spec: &Spec,
    arguments: &[&[u8]],
) -> CommandResult {
    let accounts = access.accounts();
    let find = |name: &[u8]| match &accounts {
        Some(all) => all.get(name),
        None => (name == DEFAULT_USER.as_bytes()).then(acl::User::open),
    };
    let subcommand = &spec.name["acl|".len()..];
    Ok(match (subcommand, arguments, &accounts) {
        ("whoami", ..) => Reply::bulk(user.name()),
        ("help", ..) => help("acl"),
        ("cat", [], _) => bulk_array(acl::categories()),
        ("cat", [name], _)
            if acl::categories().any(|it| name.eq_ignore_ascii_case(it.as_bytes())) =>
        {
            bulk_array(acl::commands_in(name))
        }
        ("cat", [name], _) => error_quoting("ERR Unknown category '", name, "'"),
        ("genpass", [], _) => new_password(256)?,
        ("genpass", [bits], _) => new_password(integer(bits).ok_or(NOT_AN_INTEGER)?)?,
        // The remaining subcommands concern other users.
        _ if user.is_confined() => NO_PERMISSION,
        ("users", _, None) => bulk_array([DEFAULT_USER]),
        ("users", _, Some(all)) => bulk_array(all.names()),
        ("list", _, None) => bulk_array([OPEN_DEFAULT_USER]),
        ("list", _, Some(all)) => bulk_array(BTreeSet::from_iter(all.acl_lines())),
        ("save", ..) => save(access)?,
        ("getuser", [name], _) => find(name).map_or(Reply::Nil, |user| user.describe()),
        ("log", [] | [_], _) => log.answer(arguments.first().copied())?,
        ("dryrun", [name, words @ ..], _) => {
            let user =
                find(name).ok_or_else(|| error_quoting("ERR User '", name, "' not found"))?;
            dry_run(name, &user, words)?
        }
        _ => Reply::error(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try ACL HELP.",
            subcommand.to_ascii_uppercase()
        )),
    })
}

fn bulk_array(all: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Reply {
    Reply::Array(all.into_iter().map(Reply::bulk).collect())
}

/// Handles `ACL DRYRUN`, which reports whether `user` would be permitted to run a command.
fn dry_run(name: &[u8], user: &acl::User, words: &[&[u8]]) -> CommandResult {
    let spec = check(words.iter().copied()).map_err(|error| match &error {
        Reply::Error(text) if text.starts_with(b"ERR unknown") => {
            error_quoting("ERR Command '", words[0], "' not found")
        }
        _ => error,
    })?;
    Ok(match user.scope(name, &Renames::default()).check(spec, words.iter().copied()) {
        Ok(()) => Reply::OK,
        Err(denial) => Reply::bulk(denial.message(&String::from_utf8_lossy(name))),
    })
}

fn new_password(bits: i64) -> CommandResult {
    if !(1..=4096).contains(&bits) {
        return Err(Reply::static_error(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a \
             positive number up to 4096",
        ));
    }
    let mut bytes = vec![0; (bits as usize).div_ceil(4)];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| Reply::static_error("ERR the system gives no random numbers"))?;
    Ok(Reply::Bulk(bytes.iter().map(|byte| b"0123456789abcdef"[usize::from(byte & 15)]).collect()))
}

fn acl_file_path(access: &Access) -> Result<PathBuf, Reply> {
    access
        .directives
        .host_value("aclfile")
        .filter(|it| !it.is_empty())
        .map(PathBuf::from)
        .ok_or(NO_FILE)
}

/// Handles `ACL SAVE`, which makes every host write the current users to its ACL file.
fn save(access: &Access) -> CommandResult {
    acl_file_path(access)?;
    let change = || {
        let known = access.own_default_passwords();
        let text = access
            .accounts()
            .map_or_else(|| format!("{OPEN_DEFAULT_USER}\n"), |all| all.render_acl_file(&known));
        Ok(FileChange::Acl { text: Some(text) })
    };
    let failed =
        |why| Reply::error(format!("ERR There was an error trying to save the ACLs: {why}"));
    access.save_everywhere(change).map(|()| Reply::OK).map_err(failed)
}

/// Tells the cluster what the ACL files contain after `ACL LOAD`, so that it can detect a later
/// edit. Blocks.
pub(super) fn note_load(access: &Access) {
    if let Err(why) = access.save_everywhere(|| Ok(FileChange::Acl { text: None })) {
        tracing::warn!("the users are loaded, but not every host has read its ACL file: {why}");
    }
}

/// Reads this node's ACL file.
pub(super) fn read_file(access: &Access) -> Result<Vec<u8>, Reply> {
    text_file::read_decoded(&acl_file_path(access)?)
        .map(String::into_bytes)
        .map_err(|error| Reply::error(format!("ERR Error loading ACLs, opening file {error}")))
}
