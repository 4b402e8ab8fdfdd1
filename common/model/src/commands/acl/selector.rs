//! ACL selectors. A selector permits a set of commands on a set of keys and channels.

use crate::commands::category;
use crate::commands::glob;
use crate::limits::MAX_PATTERN_BYTES;

pub(super) const SYNTAX: &str = "Syntax error";

const AFTER_ALL_KEYS: &str = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not \
    valid and does not have any effect. Try 'resetkeys' to start with an empty list of patterns";

const AFTER_ALL_CHANNELS: &str = "Adding a pattern after the * pattern (or the 'allchannels' flag) \
    is not valid and does not have any effect. Try 'resetchannels' to start with an empty list of \
    channels";

/// How a command accesses a key. If neither flag is set, the command only queries the key's type,
/// size or existence.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct KeyUse {
    /// Whether the command returns the key's value.
    pub reads: bool,
    /// Whether the command modifies the key.
    pub writes: bool,
}

impl KeyUse {
    const BOTH: KeyUse = KeyUse { reads: true, writes: true };

    fn includes(self, other: KeyUse) -> bool {
        (self.reads || !other.reads) && (self.writes || !other.writes)
    }
}

/// A rule of the form `+name` or `-name`.
#[derive(Clone, PartialEq, Eq, Debug)]
struct CommandRule {
    allows: bool,
    /// The name without its sign, such as `get`, `client|id`, `select|0` or `@read`.
    name: String,
    category: u32,
}

/// A set of permitted commands, keys and channels. The default selector permits nothing.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Selector {
    /// Whether commands that match no rule are permitted.
    all_commands: bool,
    /// The last rule that matches a command takes precedence.
    commands: Vec<CommandRule>,
    all_keys: bool,
    keys: Vec<(KeyUse, String)>,
    all_channels: bool,
    channels: Vec<String>,
}

impl Selector {
    pub(super) const EVERYTHING: Selector = Selector {
        all_commands: true,
        commands: Vec::new(),
        all_keys: true,
        keys: Vec::new(),
        all_channels: true,
        channels: Vec::new(),
    };

    /// Creates a selector that permits no commands and no keys.
    pub(super) fn new(all_channels: bool) -> Selector {
        Selector { all_channels, ..Selector::default() }
    }

    /// Applies a single rule, without validating command names.
    pub(super) fn apply(&mut self, rule: &str) -> Result<(), &'static str> {
        if rule.contains(is_separator) {
            return Err(SYNTAX);
        }
        if rule.len() > MAX_PATTERN_BYTES {
            return Err("A rule has at most 1024 bytes in this store");
        }
        let lower = rule.to_ascii_lowercase();
        match (&*lower, rule.bytes().next()) {
            ("allkeys" | "~*" | "resetkeys", _) => {
                self.all_keys = lower != "resetkeys";
                self.keys.clear();
            }
            ("allchannels" | "&*" | "resetchannels", _) => {
                self.all_channels = lower != "resetchannels";
                self.channels.clear();
            }
            ("allcommands" | "+@all" | "nocommands" | "-@all", _) => {
                self.all_commands = lower.starts_with(['a', '+']);
                self.commands.clear();
            }
            // Accepted because Valkey 9.1 writes this rule to its ACL files.
            ("alldbs", _) => {}
            _ if lower == "resetdbs" || lower.starts_with("db=") => {
                return Err("This store does not support permissions for individual databases");
            }
            (_, Some(b'~' | b'%')) => self.add_keys(rule)?,
            (_, Some(b'&')) if self.all_channels => return Err(AFTER_ALL_CHANNELS),
            (_, Some(b'&')) if self.channels.iter().any(|it| *it == rule[1..]) => {}
            (_, Some(b'&')) => self.channels.push(rule[1..].to_owned()),
            (_, Some(sign @ (b'+' | b'-'))) => {
                let name = lower[1..].to_owned();
                self.commands.retain(|old| !is_within(&old.name, &name));
                let category = category::named(&name);
                self.commands.push(CommandRule { allows: sign == b'+', name, category });
            }
            _ => return Err(SYNTAX),
        }
        Ok(())
    }

    /// Applies a rule produced by [`Selector::rules`]. Those rules contain no duplicate patterns,
    /// so this skips the search for duplicates.
    pub(super) fn restore(&mut self, rule: &str) -> Result<(), &'static str> {
        let mut keys = std::mem::take(&mut self.keys);
        let mut channels = std::mem::take(&mut self.channels);
        let result = self.apply(rule);
        keys.append(&mut self.keys);
        channels.append(&mut self.channels);
        (self.keys, self.channels) = (keys, channels);
        result
    }

    fn add_keys(&mut self, rule: &str) -> Result<(), &'static str> {
        if self.all_keys {
            return Err(AFTER_ALL_KEYS);
        }
        let (letters, pattern) = rule.split_once('~').unwrap_or((rule, ""));
        let allowed = match &*letters.to_ascii_uppercase() {
            "" | "%RW" | "%WR" => KeyUse::BOTH,
            "%R" => KeyUse { reads: true, writes: false },
            "%W" => KeyUse { reads: false, writes: true },
            _ => return Err(SYNTAX),
        };
        match self.keys.iter_mut().find(|(_, old)| old == pattern) {
            Some((old, _)) if *old != allowed => *old = KeyUse::BOTH,
            Some(_) => {}
            None => self.keys.push((allowed, pattern.to_owned())),
        }
        Ok(())
    }

    /// Returns whether the selector permits a command, given its name, categories and first
    /// argument.
    pub(super) fn permits_command(
        &self,
        name: &str,
        categories: u32,
        argument: Option<&[u8]>,
    ) -> bool {
        let is_named = |rule: &&CommandRule| {
            let wanted = rule.name.strip_prefix(name).and_then(|rest| rest.strip_prefix('|'));
            rule.category & categories != 0
                || is_within(name, &rule.name)
                || wanted
                    .zip(argument)
                    .is_some_and(|(it, word)| word.eq_ignore_ascii_case(it.as_bytes()))
        };
        self.commands.iter().rfind(is_named).map_or(self.all_commands, |rule| rule.allows)
    }

    pub(super) fn permits_key(&self, key: &[u8], wanted: KeyUse) -> bool {
        self.all_keys || self.patterns_for(wanted).any(|it| glob::matches(it, key))
    }

    /// Returns whether a single pattern permits every key that starts with `prefix`.
    pub(super) fn permits_prefix(&self, prefix: &[u8], wanted: KeyUse) -> bool {
        self.all_keys
            || self.patterns_for(wanted).any(|it| glob::matches_all_with_prefix(it, prefix))
    }

    fn patterns_for(&self, wanted: KeyUse) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().filter(move |it| it.0.includes(wanted)).map(|it| it.1.as_bytes())
    }

    /// Returns whether the selector permits a channel. A subscription pattern is permitted only if
    /// it is identical to one of the selector's patterns.
    pub(super) fn permits_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let is_match = |own: &[u8]| if is_pattern { own == name } else { glob::matches(own, name) };
        self.all_channels || self.channels.iter().map(String::as_bytes).any(is_match)
    }

    /// Returns the rules for keys, channels and commands, in that order.
    ///
    /// Redis displays `%RW~*` as `~*`, which parses as a different rule. If `round_trips` is set,
    /// the rule is kept as `%RW~*` so that it round-trips.
    pub(super) fn parts(&self, round_trips: bool) -> [Vec<String>; 3] {
        let keys =
            self.keys.iter().map(|(allowed, pattern)| match (allowed.reads, allowed.writes) {
                (true, true) if round_trips && pattern == "*" => "%RW~*".to_owned(),
                (true, true) => format!("~{pattern}"),
                (true, false) => format!("%R~{pattern}"),
                (false, _) => format!("%W~{pattern}"),
            });
        let channels = self.channels.iter().map(|pattern| format!("&{pattern}"));
        let signed = |allows: bool, name: &str| format!("{}{name}", if allows { '+' } else { '-' });
        let commands = self.commands.iter().map(|rule| signed(rule.allows, &rule.name));
        [
            keys.chain(self.all_keys.then(|| "~*".to_owned())).collect(),
            channels.chain(self.all_channels.then(|| "&*".to_owned())).collect(),
            [signed(self.all_commands, "@all")].into_iter().chain(commands).collect(),
        ]
    }

    /// Returns the rules that reproduce this selector when applied to any new selector.
    pub(super) fn rules(&self) -> Vec<String> {
        let [mut all, channels, commands] = self.parts(true);
        all.extend((!self.all_channels).then(|| "resetchannels".to_owned()));
        all.extend(channels.into_iter().chain(commands));
        all
    }
}

/// Returns whether `letter` is a separator, which names and patterns may not contain.
pub(super) fn is_separator(letter: char) -> bool {
    letter.is_ascii_whitespace() || ['\0', '\x0b'].contains(&letter)
}

/// Returns whether `name` is the command `outer` or one of its subcommands.
fn is_within(name: &str, outer: &str) -> bool {
    name.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
}
