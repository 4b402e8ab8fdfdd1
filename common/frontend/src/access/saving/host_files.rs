//! Performs a save on one host: writes its redis.conf or ACL file, and then the directives file
//! that its nodes read.
//!
//! A *save* is a `CONFIG REWRITE` or an `ACL SAVE`. The *directives file* is the validated copy of
//! the host's configuration. It has the directives from startup, then a `SAVED` marker, and then
//! the values saved since, which take precedence. See the [parent module](super) for all steps.

use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::{fs, io};

use base::input::text_file;
use base::os::files::{Disk, FileSystem as _};
use cluster::control::{FileChange, Save};
use model::commands::acl::{Password, User, defined_users, format_user_lines, parse_file};
use model::settings::{CONFIG_FILE, ClusterSettings, REDIS_CONF, RedisConf, SAVED, directives};

use super::conf_file::ConfFile;

type Users = BTreeMap<String, User>;

/// Applies `save` to the host whose directives file is at `path`. `password` is the password that
/// the host was started with.
pub(super) fn save(path: &Path, save: &Save, password: Option<&[u8]>) -> Result<(), String> {
    let text = String::from_utf8_lossy(&read(path)?).into_owned();
    let own = RedisConf(&text);

    // Start from the values of earlier saves. Users and renames are written separately below.
    let is_permission =
        |line: &&str| line.starts_with("user ") || line.starts_with("rename-command ");
    let earlier = own.saved().0.lines().filter(|it| !is_permission(it));
    let mut saved = BTreeMap::from_iter(
        earlier.filter_map(|it| it.split_once(' ')).map(|(name, value)| (name, value.to_owned())),
    );

    // Write the operator's own file, and determine the users that the host now defines.
    let users = match &save.change {
        FileChange::Conf { parameters, users } => {
            for (name, value) in parameters {
                let value = value.as_deref().unwrap_or_default();
                let is_secret = name == "requirepass" && !value.is_empty();
                let shown = if is_secret {
                    Password::of(value.as_bytes()).text()
                } else if let Some(row) = directives::find(name) {
                    row.updated(own.get(name), value)
                } else {
                    value.to_owned()
                };
                saved.insert(name, shown.replace(char::is_control, " "));
            }
            rewrite(own, parameters, users)?
        }
        FileChange::Acl { text } => {
            let file = Path::new(own.get("aclfile").ok_or("it has no aclfile")?);
            text.iter().try_for_each(|text| replace(file, text.as_bytes()))?;
            let saved = text_file::read_decoded(file)
                .map_err(|error| format!("{}: {error}", file.display()))?;
            parse_file(saved.as_bytes(), own.gives_all_channels())?
        }
    };

    // A saved `requirepass` replaces the password from startup.
    let password = match saved.get("requirepass") {
        Some(hash) => (!hash.is_empty()).then(|| Password::Sha256(hash.clone())),
        None => password.map(Password::of),
    };
    // Record that the host once had users. Otherwise, a host whose last user was deleted would fall
    // back to the users in the cluster's copy.
    saved.extend(own.has_had_rights().then(|| (REDIS_CONF, "ended".to_owned())));
    saved.remove(SAVED);

    // Write the new directives file.
    let mut lines =
        Vec::from_iter(own.at_start().0.lines().filter(|it| !is_permission(it)).map(str::to_owned));
    lines.push(format!("{SAVED} {}", save.id));
    lines.extend(saved.iter().map(|(name, value)| format!("{name} {value}")));
    lines.extend(format_user_lines(users, password));
    lines.extend(own.all("rename-command").map(|it| format!("rename-command {it}")));
    replace(path, lines.join("\n").as_bytes())
}

/// Rewrites the redis.conf and returns the users that the host's configuration now defines.
fn rewrite(
    own: RedisConf<'_>,
    parameters: &[(String, Option<String>)],
    changed: &[(String, Option<Vec<String>>)],
) -> Result<Users, String> {
    let path = Path::new(own.get(CONFIG_FILE).ok_or("it runs without a config file")?);
    let mut file =
        ConfFile::parse(&read(path)?).map_err(|error| format!("{}: {error}", path.display()))?;
    parameters.iter().for_each(|(name, value)| file.set_parameter(name, value.as_deref()));
    let mut users = defined_users(&ClusterSettings::default(), own);
    for (name, rules) in changed {
        let was_in_file = file.set_user(name, rules.as_deref());
        if users.remove(name).is_some() && !was_in_file || own.get("aclfile").is_some() {
            return Err(format!(
                "the user {name} comes from a flag or another file: move it into {}",
                path.display()
            ));
        }
        if let Some(rules) = rules {
            let words = std::iter::once(name).chain(rules).map(String::as_bytes);
            User::parse_user_line(words, own.gives_all_channels(), &mut users)?;
        }
    }
    replace(path, &file.into_bytes()).map(|()| users)
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    text_file::read(path).map_err(|error| error.to_string())
}

/// Replaces a file, or the target of a symbolic link, and keeps its permissions.
fn replace(path: &Path, bytes: &[u8]) -> Result<(), String> {
    let write = || -> io::Result<()> {
        if fs::read(path).is_ok_and(|before| before == bytes) {
            return Ok(());
        }
        // A diskless host keeps its directives in an in-memory file.
        if path.starts_with("/proc/self/fd") {
            return fs::write(path, bytes);
        }
        let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let before = path.metadata();
        Disk::replace(&path, bytes)?;
        let Ok(before) = before else { return Ok(()) };
        let created = path.metadata()?;
        // Call chown only when necessary, because Debian's systemd unit for Redis kills a process
        // that calls it. Only root can change the owner, and only a member of a group can assign
        // that group.
        let owner = Some(before.uid()).filter(|uid| created.uid() == 0 && *uid != 0);
        let group = Some(before.gid()).filter(|gid| *gid != created.gid());
        if owner.or(group).is_some() {
            let _ = chown(&path, owner, group);
        }
        match created.permissions() == before.permissions() {
            true => Ok(()),
            false => fs::set_permissions(&path, before.permissions()),
        }
    };
    write().map_err(|error| {
        let advice = match error.kind() {
            io::ErrorKind::PermissionDenied => {
                ". The store's user must be able to write to its directory"
            }
            io::ErrorKind::ReadOnlyFilesystem => {
                ". Under systemd, add its directory to ReadWritePaths="
            }
            _ => "",
        };
        format!("cannot write {}: {error}{advice}", path.display())
    })
}
