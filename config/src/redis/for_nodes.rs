//! Converts the directives of a redis.conf to the lines that nodes read. These lines are validated,
//! include the users from the ACL file, and have hashes instead of passwords.
//! See [`RedisConf`](model::settings::RedisConf).

use std::collections::BTreeMap;

use base::input::text_file;
use model::commands::acl::{
    Password, Renames, User, format_user_lines, is_command, is_implemented, parse_file,
};
use model::settings::{CONFIG_FILE, DEFAULT_USER};

use super::Directives;
use crate::error::Result;

/// The default user that `CONFIG REWRITE` writes in Redis before 6.2 if no users are configured.
/// Those versions had no channel rules.
const LEGACY_DEFAULT_USER: &str = "default on nopass ~* +@all";

/// Commands that cannot be renamed. Renames are stored as part of a user's permissions, so they
/// apply only after a login. Clients need these commands in order to log in.
const LOGIN_COMMANDS: [&str; 2] = ["auth", "hello"];

impl Directives {
    /// Returns the directive lines to pass to the nodes. Adds a warning to `notes` if `requirepass`
    /// has no effect.
    pub(super) fn for_nodes(&self, notes: &mut Vec<String>) -> Result<Vec<String>> {
        let mut values = BTreeMap::new();
        values.extend(self.config_file.as_ref().map(|it| (CONFIG_FILE, it.display().to_string())));

        // The last line for a directive wins, except for two whose lines accumulate. Users and
        // renames are handled below.
        for (name, value) in
            self.lines.iter().filter_map(|it| Some((it.row?.name, it.shown.clone())))
        {
            match (name, values.get_mut(name)) {
                ("user" | "rename-command" | "aclfile" | "requirepass", _) => {}
                ("save" | "client-output-buffer-limit", Some(old))
                    if !old.is_empty() && !value.is_empty() =>
                {
                    *old = format!("{old} {value}");
                }
                _ => drop(values.insert(name, value)),
            }
        }

        // The users come from either `user` lines or the ACL file, but not from both.
        let all_channels = values.get("acl-pubsub-default").is_some_and(|it| it == "allchannels");
        let mut users = self.declared_users(all_channels)?;
        if let Some(file) = self.get("aclfile").filter(|it| it.values != [""]) {
            if !users.is_empty() {
                return Err(file.error("there are also `user` lines: move them into that file"));
            }
            let path = std::path::absolute(self.path(file.value()))
                .map_err(|it| file.error(&it.to_string()))?;
            let text = text_file::read_decoded(&path).map_err(|it| file.error(&it.to_string()))?;
            users = parse_file(text.as_bytes(), all_channels)
                .map_err(|why| file.error(&format!("{}, {why}", path.display())))?;
            values.insert("aclfile", path.display().to_string());
        }
        let password = self.value("requirepass").map(|it| Password::of(it.as_bytes()));
        if let Some((password, default)) = password.as_ref().zip(users.get(DEFAULT_USER))
            && !default.is_nopass
            && !default.passwords.contains(password)
        {
            let why =
                "the line `user default` overrides it, as in Redis: change the password there";
            notes.push(format!("warning: requirepass has no effect, because {why}"));
        }
        let users = format_user_lines(users, password);
        let renames = self.renames()?.into_iter().map(|it| format!("rename-command {it}"));
        Ok(values
            .iter()
            .map(|(name, value)| format!("{name} {value}"))
            .chain(users)
            .chain(renames)
            .collect())
    }

    /// Parses the `user` lines. `all_channels` says whether users may use all channels by default.
    fn declared_users(&self, all_channels: bool) -> Result<BTreeMap<String, User>> {
        let mut users = BTreeMap::new();
        for line in self
            .lines_named("user")
            .filter(|it| !it.values.join(" ").eq_ignore_ascii_case(LEGACY_DEFAULT_USER))
        {
            let words: Vec<&str> = match &line.values[..] {
                [_] => line.list_elements().collect(),
                values => values.iter().map(String::as_str).collect(),
            };
            User::parse_user_line(words.into_iter().map(str::as_bytes), all_channels, &mut users)
                .map_err(|why| line.error(&why))?;
        }
        Ok(users)
    }

    /// Validates the `rename-command` lines in order, and returns each as `OLD NEW`.
    fn renames(&self) -> Result<Vec<String>> {
        let mut all: Vec<String> = Vec::new();
        for line in self.lines_named("rename-command").filter(|it| it.values != [""]) {
            let [old, new] =
                &Vec::from_iter(line.values.iter().map(|it| it.to_ascii_lowercase()))[..]
            else {
                return Err(line.error("give a command and its new name, or \"\" to disable it"));
            };
            let so_far = Renames::parse(all.iter().map(String::as_str));
            let exists = |name: &str, is_known: fn(&str) -> bool| {
                let original =
                    so_far.resolve(name.as_bytes()).and_then(|it| str::from_utf8(it).ok());
                original.is_some_and(|it| is_known(it) && !it.contains('|'))
            };
            if !exists(old, is_command) {
                return Err(line.error("there is no such command, or it has already been renamed"));
            } else if LOGIN_COMMANDS.contains(&&**old) {
                return Err(line.error("AUTH and HELLO cannot be renamed: remove the line"));
            } else if (exists(new, is_implemented) && new != old) || new.contains(char::is_control)
            {
                return Err(
                    line.error("choose a name that no command has, without control characters")
                );
            }
            all.push(format!("{old} {new}"));
        }
        Ok(all)
    }
}
