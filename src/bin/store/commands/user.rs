//! `store user`: the users of a cluster. A password is hashed here, and never leaves this process.

use std::io::{IsTerminal, Read, stdin};

use common::input::text_file;
use model::limits::MAX_LOGIN_BYTES;
use model::settings::{AUTH_FILE, ClusterSettings, PasswordHash, StoredUser, USER};
use serde_json::json;

use super::config;
use crate::options::command_line::{UserAction, UserArgs};
use crate::output::{CommandResult, Failure, say, table};

/// Runs the command.
pub(crate) fn run(args: &UserArgs) -> CommandResult {
    if args.action != UserAction::Add && (args.prefix.is_some() || args.read_only) {
        let why = "only a new user gets --prefix or --read-only: remove the user, and add it again";
        return Err(Failure::usage(why));
    }
    let settings = config::settings(&args.cluster)?;
    let name = args.name.as_deref().unwrap_or_default();
    let known = settings.users().find(|user| user.name == name.as_bytes());
    let (user, done) = match (args.action, known) {
        (UserAction::List, _) => {
            list(&settings, args.json);
            return Ok(());
        }
        (UserAction::Add, Some(_)) => {
            let why =
                format!("{name} exists already: `store user passwd {name}` changes the password");
            return Err(Failure::refused(why));
        }
        (UserAction::Add, None) => (Some(new_user(args, name)?), "is added"),
        (_, None) => {
            let why = format!("there is no user {name:?}: `store user list` shows all");
            return Err(Failure::refused(why));
        }
        (UserAction::Passwd, Some(user)) => {
            (Some(StoredUser { password: password(args, name)?, ..user }), "has a new password")
        }
        (UserAction::Remove, Some(_)) => (None, "is removed, and its connections are closed"),
    };
    let value = user.as_ref().map(ToString::to_string).unwrap_or_default();
    config::change(&args.cluster, [(format!("{USER}{name}"), Some(value))].into())?;
    say!("{name} {done}.");
    if !settings.needs_login() {
        say!("From now on, clients must log in. `client --login FILE` reads a line name:password.");
    } else if user.is_none() && settings.users().all(|user| user.name == name.as_bytes()) {
        say!("No user is left, so no client gets in. `store config unset users` lets all in.");
    }
    Ok(())
}

fn new_user(args: &UserArgs, name: &str) -> CommandResult<StoredUser> {
    if name.is_empty() || name.contains(|it: char| it.is_whitespace() || it.is_control()) {
        let why = format!("no client could log in as {name:?}: choose a name without blanks");
        return Err(Failure::usage(why));
    }
    let prefix = args.prefix.clone().unwrap_or_default().into_bytes();
    let password = password(args, name)?;
    Ok(StoredUser { name: name.into(), prefix, writes: !args.read_only, password })
}

/// Gets the password of `name` from the file, the terminal or standard input.
fn password(args: &UserArgs, name: &str) -> CommandResult<PasswordHash> {
    let text = match &args.password_file {
        Some(file) => text_file::read(file).map_err(Failure::usage_of)?,
        None if stdin().is_terminal() => {
            let typed = rpassword::prompt_password(format!("Password for {name}: "))
                .map_err(Failure::usage_of)?;
            if typed != rpassword::prompt_password("Once more: ").map_err(Failure::usage_of)? {
                return Err(Failure::usage("the two passwords differ: nothing was changed"));
            }
            typed.into_bytes()
        }
        None => {
            let mut text = Vec::new();
            stdin()
                .take(4 * MAX_LOGIN_BYTES as u64)
                .read_to_end(&mut text)
                .map_err(Failure::usage_of)?;
            text
        }
    };
    let text = text_file::decode(&text);
    let password = text.split(|byte| *byte == b'\n').next().unwrap_or_default().trim_ascii();
    if password.is_empty() || name.len() + password.len() >= MAX_LOGIN_BYTES {
        return Err(Failure::usage(format!(
            "the password is empty, or with the name longer than the {MAX_LOGIN_BYTES} bytes of a \
             login: give another one in the first line of --password-file or of standard input"
        )));
    }
    Ok(PasswordHash::new(password, &rand::random::<[u8; 16]>()))
}

fn list(settings: &ClusterSettings, json: bool) {
    let mut users: Vec<_> = settings.users().collect();
    users.sort_by(|one, other| one.name.cmp(&other.name));
    let rows = users.iter().map(|user| {
        let name = String::from_utf8_lossy(&user.name);
        let added = settings.entry(&format!("{USER}{name}"));
        let source = added.map_or_else(|| AUTH_FILE.to_owned(), |entry| entry.source.in_words());
        let rights = if user.writes { "rw" } else { "r" };
        [name.into(), String::from_utf8_lossy(&user.prefix).into(), rights.to_owned(), source]
    });
    if json {
        let each = rows.map(|[name, prefix, rights, source]| {
            json!({ "name": name, "prefix": prefix, "rights": rights, "source": source })
        });
        say!("{}", json!(each.collect::<Vec<_>>()));
    } else if settings.needs_login() {
        let plain = |text: String| text.replace(char::is_control, "?");
        let rows: Vec<_> = rows.map(|row| row.map(plain).to_vec()).collect();
        let table = table::render(&["USER", "PREFIX", "RIGHTS", "SOURCE"], &[false; 4], &rows);
        say!("{}", table.trim_end());
    } else {
        say!("The cluster has no users, and asks for no login. `store user add NAME` adds one.");
    }
}
