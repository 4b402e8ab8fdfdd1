//! `ACL`. The leader runs the subcommands that modify users, as changes to the cluster settings.
//! The client's node answers the other subcommands.

use bytes::Bytes;

use crate::commands::acl::{Password, User, parse_file};
use crate::commands::draft::{CommandResult, Draft, Reply};
use crate::commands::errors::{SYNTAX_ERROR, error_quoting};
use crate::commands::spec::{
    ADMIN, CommandFn, FULL_PERMISSIONS, INTERNAL, NO_KEY, NO_SCRIPT, Spec, Verb, WRAPS,
};
use crate::settings::{ACL_USER, DEFAULT_USER, DELETED_USER, USER};
use crate::version::ALL_ACL_NAMES;

/// The internal command `settings.change COMMAND...`, which runs a command that may change the
/// settings. On success, the reply consists of a settings version followed by the inner command's
/// reply. A node's settings reach that version only once the change has been applied, so the node
/// can wait for it.
pub const CHANGE_SETTINGS: &str = "settings.change";

/// The internal command `acl.load TEXT`, which replaces the users with those of an ACL file.
pub const LOAD_USERS: &str = "acl.load";

const CHANGE_FLAGS: u64 = NO_SCRIPT | FULL_PERMISSIONS;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::family("acl", ACL),
    Spec::write(CHANGE_SETTINGS, -2, NO_KEY, change_settings).with(CHANGE_FLAGS | INTERNAL | WRAPS),
    Spec::write(LOAD_USERS, 2, NO_KEY, load)
        .with(CHANGE_FLAGS | INTERNAL)
        .handled_by(Verb::Configure),
];

const ACL: &[Spec] = &[
    Spec::connection("acl|cat", -2, NO_KEY, Verb::Node),
    Spec::write("acl|deluser", -3, NO_KEY, deluser)
        .with(CHANGE_FLAGS | ADMIN)
        .handled_by(Verb::Configure),
    Spec::connection("acl|dryrun", -4, NO_KEY, Verb::Node).with(ADMIN),
    Spec::connection("acl|genpass", -2, NO_KEY, Verb::Node),
    Spec::connection("acl|getuser", 3, NO_KEY, Verb::Node).with(ADMIN),
    Spec::connection("acl|help", 2, NO_KEY, Verb::Node),
    Spec::connection("acl|list", 2, NO_KEY, Verb::Node).with(ADMIN),
    Spec::connection("acl|load", 2, NO_KEY, Verb::Configure).with(ADMIN),
    Spec::connection("acl|log", -2, NO_KEY, Verb::Node).with(ADMIN),
    Spec::connection("acl|save", 2, NO_KEY, Verb::Node).with(ADMIN),
    Spec::write("acl|setuser", -3, NO_KEY, setuser)
        .with(CHANGE_FLAGS | ADMIN)
        .handled_by(Verb::Configure),
    Spec::connection("acl|users", 2, NO_KEY, Verb::Node).with(ADMIN),
    Spec::connection("acl|whoami", 2, NO_KEY, Verb::Node),
];

/// The maximum total size of all users, which is bounded because all settings are sent in one
/// frame.
const MAX_USERS_BYTES: usize = 4 << 20;

/// The overhead of one entry in the settings frame, excluding its name and value.
const ENTRY_BYTES: usize = 80;

/// The cost of checking a salted hash, as the number of bytes that could be copied in the same
/// time.
const HASH_BYTES: usize = 400 << 20;

/// The cost of parsing one byte of a rule, as the number of bytes that could be copied in the same
/// time.
const RULE_BYTES: usize = 256;

/// Implements [`CHANGE_SETTINGS`].
fn change_settings(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let args = &args[1..];
    let spec = Spec::of(args.iter().map(|arg| &arg[..]));
    let spec =
        spec.filter(|it| it.verb == Some(Verb::Configure) && it.accepts_arg_count(args.len()));
    let Some(spec @ Spec { rule: CommandFn::Plain(rule), .. }) = spec else {
        return Err(SYNTAX_ERROR);
    };
    let reply = spec.run(*rule, draft, args)?;
    Ok(Reply::Array(vec![Reply::count(draft.settings().version()), reply]))
}

/// Looks up a user by name, regardless of where it is defined.
pub(super) fn find_user(draft: &Draft<'_>, name: &str) -> Option<User> {
    let settings = draft.settings();
    if let Some((_, text)) = settings.acl_users(settings.redis_conf()).find(|it| it.0 == name) {
        let mut user = User::from_stored(text)?;
        user.is_nopass &= !(name == DEFAULT_USER && user.is_enabled && settings.needs_login());
        return Some(user);
    }

    // The user has no ACL rules, so derive equivalent ones from its prefix and write permission.
    let lines = settings.users().filter(|it| it.name == name.as_bytes());
    let user = lines.map(|it| User::from(&it)).reduce(User::merged);
    user.or_else(|| (name == DEFAULT_USER && !settings.needs_login()).then(User::open))
}

/// Stores the given users, and deletes those that are `None`.
pub(super) fn store_users(
    draft: &mut Draft<'_>,
    users: Vec<(String, Option<User>)>,
) -> CommandResult {
    // A node of an earlier release would drop a user whose rules have a name that it does not know.
    if draft.version() < ALL_ACL_NAMES
        && let Some(rule) =
            users.iter().find_map(|it| it.1.as_ref()?.rule_unknown_in(draft.version()))
    {
        let advice = "' needs a newer release on all nodes: finish the upgrade first";
        return Err(error_quoting("ERR the ACL rule '", rule.as_bytes(), advice));
    }
    let settings = draft.settings();
    let in_files = settings.names_in_files();
    let keeps_login = settings.needs_login() && users.iter().all(|it| it.0 != DEFAULT_USER);
    let size = |name: &str, value: &str| name.len() + value.len() + ENTRY_BYTES;
    let old_bytes: usize = settings.user_entries().map(|(name, it)| size(name, &it.value)).sum();
    let mut new_bytes = old_bytes;

    // Build the settings entries. Deleting a user who is defined in a file needs a tombstone that
    // overrides the file.
    let mut entries = Vec::new();
    for (name, user) in users {
        let value = match user {
            Some(user) => format!("{ACL_USER}{}", user.to_stored()),
            None if in_files.contains(&name) => DELETED_USER.to_owned(),
            None => String::new(),
        };
        let key = format!("{USER}{name}");
        new_bytes += size(&name, &value);
        new_bytes -= settings.entry(&key).map_or(0, |old| size(&name, &old.value));
        entries.push((key, value));
    }

    // Deletions, and changes that do not increase the size, are allowed even above the limit.
    if new_bytes > MAX_USERS_BYTES.max(old_bytes)
        && entries.iter().any(|it| it.1.starts_with(ACL_USER))
    {
        return Err(Reply::static_error(
            "STORELIMIT the users would take more than 4 MiB, not executed: delete some",
        ));
    }
    draft.spend(8 * new_bytes)?;
    entries.iter().for_each(|(key, value)| draft.configure(key, value));
    // The last user created by `store user` was deleted or converted to ACL rules. That must not
    // disable authentication.
    if keeps_login && !draft.settings().needs_login() {
        draft.configure(&format!("{USER}{DEFAULT_USER}"), DELETED_USER);
    }
    Ok(Reply::OK)
}

fn setuser(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let name =
        User::check_name(&args[2]).map_err(|reason| Reply::error(format!("ERR {reason}")))?;
    let rules = || args[3..].iter().map(|arg| &arg[..]);
    let all_channels = draft.settings().gives_all_channels();
    let user = find_user(draft, name).unwrap_or_else(|| {
        let mut new = User::new(all_channels);
        new.created = draft.revision();
        new
    });

    // Removing a password with `<` may check it against every salted hash, which is slow, so charge
    // for that in advance.
    let salted = user.passwords.iter().filter(|it| matches!(it, Password::Salted(_))).count()
        + rules().filter(|it| it.starts_with(b"#p")).count();
    let hashes = (salted * rules().filter(|it| it.starts_with(b"<")).count()).min(1 << 20);
    draft.spend(hashes * HASH_BYTES + RULE_BYTES * rules().map(<[u8]>::len).sum::<usize>())?;
    let user = user.with_rules(rules(), all_channels).map_err(|(rule, reason)| match reason {
        Some(reason) => {
            error_quoting("ERR Error in ACL SETUSER modifier '", &rule, &format!("': {reason}"))
        }
        None => {
            error_quoting("ERR Unmatched parenthesis in acl selector starting at '", &rule, "'.")
        }
    })?;
    store_users(draft, vec![(name.to_owned(), Some(user))])
}

fn deluser(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    if args[2..].iter().any(|name| name == DEFAULT_USER) {
        return Err(Reply::static_error("ERR The 'default' user cannot be removed"));
    }
    let mut known = draft.settings().user_names();
    let names = args[2..].iter().filter(|name| known.remove(&name[..]));
    let users =
        Vec::from_iter(names.flat_map(|it| str::from_utf8(it)).map(|it| (it.to_owned(), None)));
    let count = Reply::count(users.len());
    store_users(draft, users).map(|_| count)
}

/// Implements `acl.load`. Users created by `store user` are kept. If the file omits `default`, that
/// user is kept too, whereas Redis would open it to everyone.
fn load(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    draft.spend(RULE_BYTES * args[1].len())?;
    let settings = draft.settings();
    let mut new = parse_file(&args[1], settings.gives_all_channels()).map_err(|reason| {
        Reply::error(format!("ERR the ACL file, {reason}. No user was changed"))
    })?;
    // As at startup, `nopass` does not disable authentication that is required by users defined
    // elsewhere.
    let has_other_logins = settings.has_file_of_users() || settings.added_users().next().is_some();
    if let Some(default) = new
        .get_mut(DEFAULT_USER)
        .filter(|it| it.is_nopass && has_other_logins && settings.needs_login())
    {
        default.is_nopass = false;
        default.passwords = find_user(draft, DEFAULT_USER).map_or_default(|it| it.passwords);
    }

    // Users who remain keep their creation revision. Those missing from the file are deleted,
    // except for `default`.
    let mut users = Vec::new();
    for (name, old) in settings.acl_users(settings.redis_conf()) {
        match new.get_mut(name) {
            Some(user) => user.created = User::from_stored(old).map_or(0, |old| old.created),
            None if name == DEFAULT_USER => {}
            None => users.push((name.to_owned(), None)),
        }
    }
    users.extend(new.into_iter().map(|(name, user)| (name, Some(user))));
    store_users(draft, users)
}
