//! `store user`: manages the users of a cluster, or of all shards of a deployment. Passwords are
//! hashed here, and never leave this process in plain text.
//!
//! Users come from the auth file, from Redis ACL rules, or from this command, which stores them as
//! cluster settings. Such a setting overrides a user of the same name from a file. A *login* is one
//! password of a user, together with the user's permissions.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Read, stdin};

use base::input::{prefix_warning, text_file};
use host::operator::Cluster;
use host::operator::settings::{self, Values};
use host::operator::shards::{Scope, Shard};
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

/// The change to one cluster's settings.
struct Plan {
    values: Values,
    /// Describes the result, as in "alice is added".
    outcome: String,
}

/// The password for a command, which is read when it is first needed. All shards get the same hash,
/// so that they can tell that their passwords are equal.
struct NewPassword<'a> {
    args: &'a UserArgs,
    read: Option<(Vec<u8>, PasswordHash)>,
}

impl NewPassword<'_> {
    fn get(&mut self) -> CommandResult<&(Vec<u8>, PasswordHash)> {
        let read = match self.read.take() {
            Some(read) => read,
            None => {
                let text = read_password(self.args, self.args.name.as_deref().unwrap_or_default())?;
                let hash = PasswordHash::new(&text, &rand::random::<[u8; 16]>());
                (text, hash)
            }
        };
        Ok(self.read.insert(read))
    }

    fn hash(&mut self) -> CommandResult<PasswordHash> {
        Ok(self.get()?.1.clone())
    }

    fn is_that_of(&mut self, login: &StoredUser) -> CommandResult<bool> {
        Ok(login.password.is_of(&self.get()?.0))
    }
}

/// Runs `store user`. `is_single` is whether `--shard` was given.
pub(crate) fn run(args: &UserArgs, is_single: bool) -> CommandResult {
    check_options(args)?;
    if args.action == UserAction::List {
        return list(args, is_single);
    }
    let name = args.name.as_deref().unwrap_or_default();
    let scope = Scope::find(&args.cluster, is_single)?;
    let has_user = |shard: &&Shard| shard.settings.user_names().contains(name.as_bytes());
    let with_user = scope.shards().iter().find(has_user);
    let is_everywhere = scope.is_complete() && scope.shards().iter().all(|it| has_user(&it));

    // An earlier run may have reached only some shards, so it must be possible to repeat it.
    let may_be_repeated = match args.action {
        UserAction::Add => !is_everywhere,
        _ => scope.has_several(),
    };
    if args.action == UserAction::Remove && with_user.is_none() && !scope.is_complete() {
        return scope.change(|_| Ok(())).map(drop);
    }

    // Plan all changes first, so that a refusal leaves every shard unchanged. A shard that lacks the
    // user gets the same change as one that has it.
    let password = &mut NewPassword { args, read: None };
    let mut plans = BTreeMap::new();
    for shard in scope.shards() {
        let basis = Some(shard).filter(has_user).or(with_user).unwrap_or(shard);
        plans.insert(shard.id, plan(args, name, &basis.settings, may_be_repeated, password)?);
    }
    scope.change(|shard| settings::change(&shard.cluster, plans[&shard.id].values.clone()))?;

    let Shard { id, settings: before, .. } = &scope.shards()[0];
    let place = id.filter(|_| is_single).map_or_default(|id| format!("Shard {id}: "));
    say!("{place}{name} {}.", plans[id].outcome);
    if let Some(warning) = args.prefix.as_ref().and_then(|it| prefix_warning(it.as_bytes())) {
        complain!("store: warning: {warning}. `store user set {name} --prefix PREFIX` changes it");
    }
    if !has_acl_rules(before, name) {
        explain_effect_on_clients(before, args.action == UserAction::Remove);
    }
    Ok(())
}

/// Runs `store user list`.
fn list(args: &UserArgs, is_single: bool) -> CommandResult {
    let settings = settings::read(&args.cluster)?;
    print_users(&settings, args.json);
    if settings.joined_layout().is_some() && !is_single {
        let status = settings::fetch_status(&Cluster::find(&args.cluster)?)?;
        config::warn_of_other_shards(&status, |name| ["users", "passwords"].contains(&name));
    }
    Ok(())
}

fn has_acl_rules(settings: &ClusterSettings, name: &str) -> bool {
    settings.acl_users(settings.redis_conf()).any(|it| it.0 == name)
}

/// Plans the change to a cluster that has `settings`. If `may_be_repeated` is set, it is no error
/// that the user already has the new password.
fn plan(
    args: &UserArgs,
    name: &str,
    settings: &ClusterSettings,
    may_be_repeated: bool,
    password: &mut NewPassword<'_>,
) -> CommandResult<Plan> {
    if has_acl_rules(settings, name) {
        return plan_for_acl_user(args, name, settings, password);
    }
    // A user has one entry per password, with the old password last.
    let mut existing: Vec<_> =
        settings.users().filter(|user| user.name == name.as_bytes()).collect();

    // Plan a repeated command from the logins that the user had before its first run.
    let is_repeatable = args.action == UserAction::Add || args.keep_old && existing.len() > 1;
    if let Some(newest) = existing.first().filter(|_| may_be_repeated && is_repeatable)
        && password.is_that_of(newest)?
    {
        existing.remove(0);
    }
    let (logins, outcome) = match args.action {
        UserAction::Add if existing.is_empty() => {
            (vec![new_user(args, name, password)?], "is added".to_owned())
        }
        UserAction::Add => {
            let why =
                format!("{name} already exists: `store user passwd {name}` changes the password");
            return Err(Failure::refused(why));
        }
        _ if existing.is_empty() => {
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
        UserAction::Set => with_permissions(args, existing),
        UserAction::Passwd => with_password(args, name, existing, password)?,
        UserAction::List => unreachable!("listing the users changes nothing"),
    };

    // Store the current login, and the old one if there are two. An empty value marks the user as
    // removed.
    let mut values = logins.iter().map(ToString::to_string);
    let current = (format!("{USER}{name}"), Some(values.next().unwrap_or_default()));
    let old = values.next().map(|old| (format!("{USER}{name}{OLD_PASSWORD}"), Some(old)));
    Ok(Plan { values: [current].into_iter().chain(old).collect(), outcome })
}

/// Plans the change to a user that is defined by ACL rules. This lets the holder of the cluster key
/// undo a change that has locked out all clients.
fn plan_for_acl_user(
    args: &UserArgs,
    name: &str,
    settings: &ClusterSettings,
    password: &mut NewPassword<'_>,
) -> CommandResult<Plan> {
    let user = defined_users(settings, settings.redis_conf()).remove(name);
    // Do not override the password of a user from a file, because the override would hide all later
    // changes to that file.
    let conf = settings.redis_conf();
    let is_of_file = conf.get("aclfile").is_some() || conf.users().any(|it| it.0 == name);
    let (value, outcome) = match (args.action, user) {
        (UserAction::Remove, _) => {
            (DELETED_USER.to_owned(), "is removed, and its connections are closed")
        }
        (UserAction::Passwd, Some(mut user)) if !keeps_existing_password(args) && !is_of_file => {
            user.passwords.clear();
            user.add_password(Password::Salted(password.hash()?));
            (format!("{ACL_USER}{}", user.to_stored()), "has a new password")
        }
        _ => {
            return Err(Failure::refused(format!(
                "{name} exists, and has ACL rules: change it with ACL SETUSER, or remove it first"
            )));
        }
    };
    Ok(Plan { values: [(format!("{USER}{name}"), Some(value))].into(), outcome: outcome.into() })
}

/// Explains how a change affects clients. `before` are the settings from before the change.
fn explain_effect_on_clients(before: &ClusterSettings, is_removal: bool) {
    if !before.needs_login() && before.user_names().contains(DEFAULT_USER.as_bytes()) {
        complain!(
            "store: warning: clients can still connect as `default`, which has no \
                 password. Remove that user"
        );
    } else if !before.needs_login() {
        say!("From now on, clients must log in. `client --login FILE` reads a line name:password.");
    } else if is_removal && before.user_names().len() == 1 {
        say!(
            "No users are left, so no client can log in. `store config unset users` allows all \
             clients to connect without a login."
        );
    }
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
    password: &mut NewPassword<'_>,
) -> CommandResult<(Vec<StoredUser>, String)> {
    let drop_hint = format!("`store user passwd {name} --drop-old` removes the old one");
    if args.keep_old && logins.len() > 1 {
        return Err(Failure::refused(format!("{name} has two passwords already: {drop_hint}")));
    }
    let current = logins.swap_remove(0);
    if args.drop_old {
        return Ok((vec![current], "has only its newest password".to_owned()));
    }
    let new = StoredUser { password: password.hash()?, ..current.clone() };
    Ok(match args.keep_old {
        true => (vec![new, current], format!("has two passwords: {drop_hint}")),
        false => (vec![new], "has a new password".to_owned()),
    })
}

fn new_user(
    args: &UserArgs,
    name: &str,
    password: &mut NewPassword<'_>,
) -> CommandResult<StoredUser> {
    if name.is_empty() || name.contains(|it: char| it.is_whitespace() || it.is_control()) {
        let why = format!("no client could log in as {name:?}: choose a name without spaces");
        return Err(Failure::usage(why));
    }
    let prefix = args.prefix.clone().unwrap_or_default().into_bytes();
    let password = password.hash()?;
    Ok(StoredUser { name: name.into(), prefix, writes: !args.read_only, password })
}

/// Reads the password for `name` from the file, the terminal or standard input.
fn read_password(args: &UserArgs, name: &str) -> CommandResult<Vec<u8>> {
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
    let text = text_file::decode(&text)
        .map_err(|error| Failure::usage(format!("the password cannot be read: {error}")))?;
    let password = text.lines().next().unwrap_or_default().trim_ascii().as_bytes();
    if password.is_empty() || name.len() + password.len() >= MAX_LOGIN_BYTES {
        return Err(Failure::usage(format!(
            "the password is empty, or the name and password together exceed the \
                 {MAX_LOGIN_BYTES} bytes of a login: give another one in the first line of \
                 --password-file or of standard input"
        )));
    }
    Ok(password.to_vec())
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
