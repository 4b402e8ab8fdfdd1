//! `store user`: manages the users of a cluster. Passwords are hashed here, and never leave this
//! process in plain text.
//!
//! Users come from the auth file, from Redis ACL rules, or from this command, which stores them as
//! cluster settings. Such a setting overrides a user of the same name from a file. A *login* is one
//! password of a user, together with the user's permissions.

use std::io::{IsTerminal, Read, stdin};

use base::input::{prefix_warning, text_file};
use host::output::{CommandResult, Failure, complain, say, table};
use model::commands::acl::{Password, defined_users};
use model::limits::MAX_LOGIN_BYTES;
use model::settings::{
    ACL_USER, AUTH_FILE, ClusterSettings, DEFAULT_USER, DELETED_USER, OLD_PASSWORD, PasswordHash,
    StoredUser, USER,
};
use serde_json::json;

use super::config;
use crate::command_line::{UserAction, UserArgs};

/// Runs `store user`.
pub(crate) fn run(args: &UserArgs) -> CommandResult {
    check_options(args)?;
    let settings = config::settings(&args.cluster)?;
    let name = args.name.as_deref().unwrap_or_default();
    // A user has one entry per password, with the old password last.
    let existing_logins: Vec<_> =
        settings.users().filter(|user| user.name == name.as_bytes()).collect();
    let (logins, outcome) = match args.action {
        UserAction::List => {
            print_users(&settings, args.json);
            return Ok(());
        }
        _ if settings.acl_users(settings.redis_conf()).any(|it| it.0 == name) => {
            return change_acl_user(args, name, &settings);
        }
        UserAction::Add if existing_logins.is_empty() => {
            (vec![new_user(args, name)?], "is added".to_owned())
        }
        UserAction::Add => {
            let why =
                format!("{name} already exists: `store user passwd {name}` changes the password");
            return Err(Failure::refused(why));
        }
        _ if existing_logins.is_empty() => {
            let why = format!("there is no user {name:?}: `store user list` shows all users");
            return Err(Failure::refused(why));
        }
        UserAction::Remove => (Vec::new(), "is removed, and its connections are closed".to_owned()),
        // These actions keep the existing password. For a user from the auth file, that would copy
        // the password into the cluster, where it would keep working after its line is deleted.
        _ if keeps_existing_password(args) && !settings.overrides_user(name.as_bytes()) => {
            return Err(Failure::refused(format!(
                "{name} comes from --auth-file, so change it there: the user's line sets \
                     the permissions, and a second line adds a second password"
            )));
        }
        UserAction::Set => with_permissions(args, existing_logins),
        UserAction::Passwd => with_password(args, name, existing_logins)?,
    };

    // Store the current login, and the old one if there are two. An empty value marks the user as
    // removed.
    let mut values = logins.iter().map(ToString::to_string);
    let current = (format!("{USER}{name}"), Some(values.next().unwrap_or_default()));
    let old = values.next().map(|old| (format!("{USER}{name}{OLD_PASSWORD}"), Some(old)));
    config::change(&args.cluster, [current].into_iter().chain(old).collect())?;
    say!("{name} {outcome}.");
    if let Some(warning) = args.prefix.as_ref().and_then(|it| prefix_warning(it.as_bytes())) {
        complain!("store: warning: {warning}. `store user set {name} --prefix PREFIX` changes it");
    }

    // Explain how the change affects clients. `settings` is the state from before the change.
    if !settings.needs_login() && settings.user_names().contains(DEFAULT_USER.as_bytes()) {
        complain!(
            "store: warning: clients can still connect as `default`, which has no \
                 password. Remove that user"
        );
    } else if !settings.needs_login() {
        say!("From now on, clients must log in. `client --login FILE` reads a line name:password.");
    } else if logins.is_empty() && settings.user_names().len() == 1 {
        say!(
            "No users are left, so no client can log in. `store config unset users` allows all \
             clients to connect without a login."
        );
    }
    Ok(())
}

/// Changes a user that is defined by ACL rules. This lets the holder of the cluster key undo a
/// change that has locked out all clients.
fn change_acl_user(args: &UserArgs, name: &str, settings: &ClusterSettings) -> CommandResult {
    let user = defined_users(settings, settings.redis_conf()).remove(name);
    // Do not override the password of a user from a file, because the override would hide all later
    // changes to that file.
    let conf = settings.redis_conf();
    let is_of_file = conf.get("aclfile").is_some() || conf.users().any(|it| it.0 == name);
    let (value, done) = match (args.action, user) {
        (UserAction::Remove, _) => {
            (DELETED_USER.to_owned(), "is removed, and its connections are closed")
        }
        (UserAction::Passwd, Some(mut user)) if !keeps_existing_password(args) && !is_of_file => {
            user.passwords.clear();
            user.add_password(Password::Salted(read_password_hash(args, name)?));
            (format!("{ACL_USER}{}", user.to_stored()), "has a new password")
        }
        _ => {
            return Err(Failure::refused(format!(
                "{name} exists, and has ACL rules: change it with ACL SETUSER, or remove it first"
            )));
        }
    };
    config::change(&args.cluster, [(format!("{USER}{name}"), Some(value))].into())?;
    say!("{name} {done}.");
    Ok(())
}

/// Rejects options that the action would ignore.
fn check_options(args: &UserArgs) -> CommandResult {
    let sets_permissions = args.prefix.is_some() || args.read_only || args.read_write;
    let why = match args.action {
        action if action != UserAction::Passwd && (args.keep_old || args.drop_old) => {
            "only the action passwd takes --keep-old and --drop-old"
        }
        UserAction::Set if args.password_file.is_some() => "the action passwd changes a password",
        UserAction::Set if !sets_permissions => {
            "name the new permissions: --prefix, --read-only or --read-write"
        }
        UserAction::List | UserAction::Passwd | UserAction::Remove if sets_permissions => {
            "only the actions add and set take --prefix, --read-only and --read-write"
        }
        _ => return Ok(()),
    };
    Err(Failure::usage(why))
}

fn keeps_existing_password(args: &UserArgs) -> bool {
    args.action == UserAction::Set || args.keep_old || args.drop_old
}

/// Applies the permissions given in `args`. Also returns a description of the result.
fn with_permissions(args: &UserArgs, mut logins: Vec<StoredUser>) -> (Vec<StoredUser>, String) {
    for login in &mut logins {
        if let Some(prefix) = &args.prefix {
            login.prefix = prefix.clone().into_bytes();
        }
        login.writes = args.read_write || (login.writes && !args.read_only);
    }
    let verbs = if logins[0].writes { "read and write" } else { "only read" };
    let done = match &*String::from_utf8_lossy(&logins[0].prefix) {
        "" => format!("may {verbs} all keys"),
        prefix => format!("may {verbs} the keys that begin with {prefix:?}"),
    };
    (logins, done)
}

/// Replaces, adds or drops a password. Also returns a description of the result.
fn with_password(
    args: &UserArgs,
    name: &str,
    mut logins: Vec<StoredUser>,
) -> CommandResult<(Vec<StoredUser>, String)> {
    let drop_hint = format!("`store user passwd {name} --drop-old` removes the old one");
    if args.keep_old && logins.len() > 1 {
        return Err(Failure::refused(format!("{name} has two passwords already: {drop_hint}")));
    }
    let current = logins.swap_remove(0);
    if args.drop_old {
        return Ok((vec![current], "has only its newest password".to_owned()));
    }
    let new = StoredUser { password: read_password_hash(args, name)?, ..current.clone() };
    Ok(match args.keep_old {
        true => (vec![new, current], format!("has two passwords: {drop_hint}")),
        false => (vec![new], "has a new password".to_owned()),
    })
}

fn new_user(args: &UserArgs, name: &str) -> CommandResult<StoredUser> {
    if name.is_empty() || name.contains(|it: char| it.is_whitespace() || it.is_control()) {
        let why = format!("no client could log in as {name:?}: choose a name without spaces");
        return Err(Failure::usage(why));
    }
    let prefix = args.prefix.clone().unwrap_or_default().into_bytes();
    let password = read_password_hash(args, name)?;
    Ok(StoredUser { name: name.into(), prefix, writes: !args.read_only, password })
}

/// Reads the password for `name` from the file, the terminal or standard input, and hashes it.
fn read_password_hash(args: &UserArgs, name: &str) -> CommandResult<PasswordHash> {
    let text = match &args.password_file {
        Some(file) => text_file::read(file).map_err(Failure::usage_from_error)?,
        None if stdin().is_terminal() => {
            let typed = rpassword::prompt_password(format!("Password for {name}: "))
                .map_err(Failure::usage_from_error)?;
            if typed
                != rpassword::prompt_password("Once more: ").map_err(Failure::usage_from_error)?
            {
                return Err(Failure::usage("the two passwords differ: nothing was changed"));
            }
            typed.into_bytes()
        }
        None => {
            let mut text = Vec::new();
            stdin()
                .take(4 * MAX_LOGIN_BYTES as u64)
                .read_to_end(&mut text)
                .map_err(Failure::usage_from_error)?;
            text
        }
    };
    let text = text_file::decode(&text);
    let password = text.split(|byte| *byte == b'\n').next().unwrap_or_default().trim_ascii();
    if password.is_empty() || name.len() + password.len() >= MAX_LOGIN_BYTES {
        return Err(Failure::usage(format!(
            "the password is empty, or the name and password together exceed the \
                 {MAX_LOGIN_BYTES} bytes of a login: give another one in the first line of \
                 --password-file or of standard input"
        )));
    }
    Ok(PasswordHash::new(password, &rand::random::<[u8; 16]>()))
}

fn print_users(settings: &ClusterSettings, json: bool) {
    let mut users: Vec<_> = settings.users().collect();
    users.sort_by(|one, other| one.name.cmp(&other.name));

    // Merge the logins of one user into a row, and count them as the user's passwords.
    let is_same = |one: &StoredUser, other: &StoredUser| {
        one.name == other.name && one.prefix == other.prefix && one.writes == other.writes
    };
    let rows = users.chunk_by(is_same).map(|logins| {
        let user = &logins[0];
        let name = String::from_utf8_lossy(&user.name);
        let added = settings
            .entry(&format!("{USER}{name}"))
            .filter(|_| settings.overrides_user(&user.name));
        let source = added.map_or_else(|| AUTH_FILE.to_owned(), |entry| entry.source.in_words());
        let permissions = if user.writes { "rw" } else { "r" };
        let prefix = String::from_utf8_lossy(&user.prefix);
        ([name.into(), prefix.into(), permissions.to_owned(), source], logins.len())
    });
    let acl_rows =
        defined_users(settings, settings.redis_conf()).into_iter().map(|(name, user)| {
            let source =
                if settings.overrides_user(name.as_bytes()) { "ACL" } else { "redis.conf" };
            let rules = Vec::from_iter(user.rules().into_iter().filter(|it| !it.starts_with('#')));
            ([name, String::new(), rules.join(" "), source.to_owned()], user.passwords.len())
        });
    let mut rows = rows.chain(acl_rows).peekable();
    if json {
        let each = rows.map(|([name, prefix, permissions, source], passwords)| {
            json!({
                "name": name, "prefix": prefix, "rights": permissions, "source": source,
                "passwords": passwords,
            })
        });
        say!("{}", json!(each.collect::<Vec<_>>()));
    } else if settings.needs_login() || rows.peek().is_some() {
        let printable = |text: String| text.replace(char::is_control, "?");
        let rows: Vec<_> = rows
            .map(|(mut row, passwords)| {
                if passwords > 1 {
                    row[3] += &format!(", {passwords} passwords");
                }
                row.map(printable).to_vec()
            })
            .collect();
        let table = table::render(&["USER", "PREFIX", "RIGHTS", "SOURCE"], &[false; 4], &rows);
        say!("{}", table.trim_end());
    } else {
        say!("The cluster has no users, and asks for no login. `store user add NAME` adds one.");
    }
}
