//! The command table, and lookup of commands by name.
//!
//! Each command is described by a [`Spec`]. The files in `families` define the specs, and this file
//! collects them into a hash table that is built at compile time.

use super::arguments::is_keyword;
use super::families;
use super::spec::{CommandFn, DENY_OOM, Spec};
use crate::limits::SizeLimits;

/// All command groups, each with the title of its row in the manual's table. The most frequent
/// commands come first so that they get the hash slots that are probed first.
static FAMILIES: &[(&str, &[Spec])] = &[
    ("strings", families::strings::COMMANDS),
    ("numbers", families::counters::COMMANDS),
    ("keys", families::keys::COMMANDS),
    ("expiry", families::expiry::COMMANDS),
    ("hashes", families::hashes::COMMANDS),
    ("lists", families::lists::COMMANDS),
    ("sets", families::sets::COMMANDS),
    ("sorted sets", families::sorted_sets::COMMANDS),
    ("geo", families::geo::COMMANDS),
    ("streams", families::streams::COMMANDS),
    ("keys", families::sort::COMMANDS),
    ("keys", families::scan::COMMANDS),
    ("hashes", families::field_expiry::COMMANDS),
    ("hashes", families::field_access::COMMANDS),
    ("bits", families::bits::COMMANDS),
    ("HyperLogLog", families::hyperloglog::COMMANDS),
    ("strings", families::subsequence::COMMANDS),
    ("keys", families::databases::COMMANDS),
    ("keys", families::objects::COMMANDS),
    ("keys", families::memory::COMMANDS),
    ("keys", families::slot_keys::COMMANDS),
    ("channels", families::channels::COMMANDS),
    ("transactions", families::connection::TRANSACTIONS),
    ("scripts", families::scripts::COMMANDS),
    ("scripts", families::functions::COMMANDS),
    ("the connection", families::connection::COMMANDS),
    ("the server", families::server::COMMANDS),
    ("the server", families::replicas::COMMANDS),
    ("the server", families::info::COMMANDS),
    ("the server", families::config::COMMANDS),
    ("the server", families::users::COMMANDS),
    ("the server", families::tools::COMMANDS),
    ("streams", families::changes::COMMANDS),
    ("lists", families::blocking::COMMANDS),
    ("keys", families::items::COMMANDS),
    ("keys", families::pages::COMMANDS),
    ("keys", families::payloads::COMMANDS),
    ("expiry", families::held_expiry::COMMANDS),
    ("expiry", families::migration::COMMANDS),
    ("the server", families::shards::COMMANDS),
    ("pops in doubt", families::unacked::COMMANDS),
];

/// Returns the maximum length of an argument that the command `name` can store or publish, or
/// `None` if the command does not store its arguments verbatim.
pub fn max_argument_bytes(name: &[u8], sizes: SizeLimits) -> Option<usize> {
    let spec = Spec::named(name).filter(|spec| spec.has_flag(DENY_OOM) || spec.publishes())?;
    match FAMILIES.iter().find(|(_, specs)| specs.iter().any(|it| it.name == spec.name))?.0 {
        "strings" => Some(sizes.string),
        "hashes" | "lists" | "sets" | "sorted sets" | "geo" | "streams" | "channels" => {
            Some(sizes.element)
        }
        _ => None,
    }
}

/// The maximum length of a name that fits in a `u128` together with its length.
const SHORT_NAME_BYTES: usize = size_of::<u128>() - 1;

/// An upper bound on the length of a command name.
const MAX_NAME_BYTES: usize = 64;

const SLOT_BITS: u32 = 10;

/// A hash table with linear probing that maps each [packed name](pack_name) to its command.
static SLOTS: [Option<(u128, &Spec)>; 1 << SLOT_BITS] = {
    let mut slots = [None; 1 << SLOT_BITS];
    let mut families = FAMILIES;
    let mut count = 0;
    while let [(_, family), later @ ..] = families {
        let mut specs = *family;
        while let [spec, rest @ ..] = specs {
            count += 1;
            assert!(count < slots.len() / 2 && spec.name.len() <= MAX_NAME_BYTES);
            let code = pack_name(spec.name.as_bytes());
            let mut slot = first_slot(code);
            while slots[slot].is_some() {
                slot = (slot + 1) % slots.len();
            }
            slots[slot] = Some((code, spec));
            specs = rest;
        }
        families = later;
    }
    slots
};

/// Packs a name's length and its lowercase bytes into one number. For a long name, only the last
/// bytes are retained.
#[inline]
const fn pack_name(mut name: &[u8]) -> u128 {
    let mut code = name.len() as u128;
    while let [first, rest @ ..] = name {
        (code, name) = (code << 8 | first.to_ascii_lowercase() as u128, rest);
    }
    code
}

/// Returns the first slot to probe, using Fibonacci hashing of the last eight bytes.
#[inline]
const fn first_slot(code: u128) -> usize {
    ((code as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOT_BITS)) as usize
}

impl Spec {
    /// Returns the commands available to Redis clients, excluding subcommands.
    pub fn all() -> impl Iterator<Item = &'static Spec> {
        Spec::with_internal().filter(|spec| !spec.is_internal())
    }

    /// Returns all commands, including internal ones but excluding subcommands.
    pub(crate) fn with_internal() -> impl Iterator<Item = &'static Spec> {
        FAMILIES.iter().flat_map(|(_, family)| *family)
    }

    /// Returns the command's name without the subcommand.
    pub fn base_name(&self) -> &'static str {
        self.name.split_once('|').map_or(self.name, |(first, _)| first)
    }

    /// Looks up a command by name, ignoring case. This is a hot path: every `GET` and `SET` calls
    /// it several times.
    #[inline]
    pub fn named(name: &[u8]) -> Option<&'static Spec> {
        if name.len() > MAX_NAME_BYTES {
            return None;
        }
        let wanted = pack_name(name);
        let mut slot = first_slot(wanted);
        loop {
            let (code, spec) = SLOTS[slot]?;
            if code == wanted && (name.len() <= SHORT_NAME_BYTES || is_keyword(name, spec.name)) {
                return Some(spec);
            }
            slot = (slot + 1) % SLOTS.len();
        }
    }

    /// Looks up the command that `args` invoke, or its subcommand if they name one.
    #[inline]
    pub fn of<'a>(mut args: impl Iterator<Item = &'a [u8]>) -> Option<&'static Spec> {
        let spec = Spec::named(args.next()?)?;
        let CommandFn::Family(members) = spec.rule else { return Some(spec) };
        let second = args.next().unwrap_or_default();

        // A subcommand is named `command|subcommand`, so compare only the part after the bar.
        let member =
            members.iter().find(|member| is_keyword(second, &member.name[spec.name.len() + 1..]));
        Some(member.unwrap_or(spec))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::commands::spec::{CommandFn, FAST, since};

    const HEAD: &str = "| for | commands |\n| --- | --- |\n";

    /// Substitutions that add links and notes to the generated table in the manual.
    const NOTES: &[(&str, &str)] = &[
        ("| transactions |", "| [transactions](#transactions) |"),
        ("| channels |", "| [channels](channels.md) |"),
        ("| pops in doubt |", "| [pops in doubt](queues.md#jobs-in-doubt) |"),
        ("| scripts |", "| [scripts](#scripts) |"),
        ("| streams |", "| streams, also those of [watches](watches.md) |"),
        ("`SET`", "`SET` (also with `IFEQ`, `IFNE`, `IFDEQ`, `IFDNE`)"),
    ];

    /// Formats a command for the manual, such as "`GET`", "`CONFIG GET`" or "`SCRIPT` (`LOAD`,
    /// `FLUSH`)".
    fn entry(spec: &Spec) -> String {
        let code = |name: &str| format!("`{}`", name.replace('|', " ").to_uppercase());
        match &Vec::from_iter(spec.subcommands())[..] {
            [] => code(spec.name),
            [only] => code(only.name),
            members => {
                let names = members.iter().map(|member| code(&member.name[spec.name.len() + 1..]));
                format!("{} ({})", code(spec.name), Vec::from_iter(names).join(", "))
            }
        }
    }

    fn rows() -> String {
        let mut rows = String::new();
        for (place, (title, _)) in FAMILIES.iter().enumerate() {
            if FAMILIES[..place].iter().all(|(earlier, _)| earlier != title) {
                let specs = FAMILIES.iter().filter(|(it, _)| it == title).flat_map(|(_, it)| *it);
                let entries: Vec<_> = specs.filter(|spec| !spec.is_internal()).map(entry).collect();
                rows += &format!("| {title} | {} |\n", entries.join(" "));
            }
        }
        NOTES.iter().fold(rows, |rows, (plain, noted)| rows.replacen(plain, noted, 1))
    }

    #[test]
    fn the_manual_lists_all_commands() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/redis.md");
        let written = std::fs::read_to_string(&path).unwrap();
        let (before, table) = written.split_once(HEAD).expect("the head of the table");
        let (_, after) = table.split_once("\n\n").expect("an empty line after the table");
        let page = format!("{before}{HEAD}{}\n{after}", rows());
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            return std::fs::write(&path, page).unwrap();
        }
        assert!(
            written == page,
            "the table of commands in docs/reference/redis.md is stale: UPDATE_GOLDEN=1 cargo test -p \
             store-model the_manual"
        );
    }

    #[test]
    fn since_flag_holds_any_format_version() {
        for version in [9, 10, 255] {
            let spec = Spec::family("new", &[]).with(FAST | since(version));
            assert_eq!(spec.with(FAST).since(), version);
        }
    }

    #[test]
    fn released_formats_gain_no_commands() {
        let all = || Spec::with_internal().flat_map(|spec| spec.subcommands().chain([spec]));
        let of_servers = || all().filter(|spec| !matches!(spec.rule, CommandFn::Connection));
        let count = of_servers().filter(|it| it.since() == 0).count();
        assert_eq!(count, 317, "a new command needs the flag `since(version)`");
        assert!(all().all(|spec| spec.since() <= crate::version::NEWEST));
    }
}
