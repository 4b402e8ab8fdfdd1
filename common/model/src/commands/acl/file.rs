//! Loads users from ACL files and from the cluster settings.

use std::collections::BTreeMap;

use super::user::{Password, User};
use crate::settings::{ClusterSettings, DEFAULT_USER, RedisConf};

impl User {
    /// Parses the arguments of a `user` line and adds the user to `others`, the users already read
    /// from the same file.
    ///
    /// # Errors
    /// Fails if the line is invalid or the user is a duplicate. The message never quotes anything
    /// that could be a password.
    pub fn parse_user_line<'a>(
        mut args: impl Iterator<Item = &'a [u8]>,
        all_channels: bool,
        others: &mut BTreeMap<String, User>,
    ) -> Result<(), String> {
        let name = User::check_name(args.next().ok_or("the name of the user is missing")?)?;
        let user = User::new(all_channels).with_rules(args, all_channels);
        let user = user.map_err(|(rule, why)| match (rule.first(), why) {
            (_, None) => "Unmatched parenthesis in selector definition".to_owned(),
            (Some(b'+' | b'-'), Some(why)) => {
                format!("Error in applying operation '{}': {why}", rule.escape_ascii())
            }
            (_, Some(why)) => format!("{why}: check the rules of '{}'", name.escape_debug()),
        })?;
        match others.insert(name.to_owned(), user) {
            Some(_) => Err(format!("Duplicate user '{}' found", name.escape_debug())),
            None => Ok(()),
        }
    }
}

/// Parses an ACL file and returns its users by name.
///
/// # Errors
/// Reports the number of the first invalid line and the reason.
pub fn parse_file(text: &[u8], all_channels: bool) -> Result<BTreeMap<String, User>, String> {
    let mut users = BTreeMap::new();
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        let mut args = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        let result = match args.next() {
            None | Some([b'#', ..]) => Ok(()),
            Some(b"user") => User::parse_user_line(args, all_channels, &mut users),
            Some(_) => Err("it should start with user keyword followed by the username".to_owned()),
        };
        result.map_err(|why| format!("line {number}: {why}"))?;
    }
    Ok(users)
}

/// Returns the users defined by ACL rules on a node configured with `conf`. Users with rules that
/// this release cannot enforce are omitted.
pub fn defined_users(settings: &ClusterSettings, conf: RedisConf<'_>) -> BTreeMap<String, User> {
    let each = settings.acl_users(conf);
    each.filter_map(|(name, text)| Some((name.to_owned(), User::from_stored(text)?))).collect()
}

/// Formats `users` as lines of a [`RedisConf`], taking the host's `requirepass` into account.
pub fn format_user_lines(
    mut users: BTreeMap<String, User>,
    requirepass: Option<Password>,
) -> Vec<String> {
    users.retain(|name, user| name != DEFAULT_USER || *user != User::open());
    // Keep `requirepass` in force for a `nopass` default user. Redis would discard the password.
    if let Some((default, password)) =
        users.get_mut(DEFAULT_USER).filter(|it| it.is_nopass).zip(requirepass)
    {
        default.add_password(password);
    }
    users.iter().map(|(name, user)| format!("user {name} {}", user.to_stored())).collect()
}
