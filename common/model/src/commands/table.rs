//! The table of commands, and the lookup of a name in it.

use super::arguments::is;
use super::families;
use super::spec::{Rule, Spec};

/// The most frequent commands come first: they get the slots that are tried first.
static FAMILIES: &[&[Spec]] = &[
    families::strings::COMMANDS,
    families::counters::COMMANDS,
    families::keys::COMMANDS,
    families::expiry::COMMANDS,
    families::hashes::COMMANDS,
    families::lists::COMMANDS,
    families::sets::COMMANDS,
    families::sorted_sets::COMMANDS,
    families::geo::COMMANDS,
    families::streams::COMMANDS,
    families::sort::COMMANDS,
    families::scan::COMMANDS,
    families::scripts::COMMANDS,
    families::field_expiry::COMMANDS,
    families::bits::COMMANDS,
    families::hyperloglog::COMMANDS,
    families::subsequence::COMMANDS,
    families::databases::COMMANDS,
    families::objects::COMMANDS,
    families::server::COMMANDS,
    families::info::COMMANDS,
    families::changes::COMMANDS,
    families::items::COMMANDS,
    families::pages::COMMANDS,
];

/// A name of up to this length fits into one number, together with its length.
const SHORT_NAME_BYTES: usize = size_of::<u128>() - 1;

/// No command has a longer name.
const MAX_NAME_BYTES: usize = 64;

const SLOT_BITS: u32 = 10;

/// A hash table with linear probing: the [`code`] of each name with its command.
static SLOTS: [Option<(u128, &Spec)>; 1 << SLOT_BITS] = {
    let mut slots = [None; 1 << SLOT_BITS];
    let (mut families, mut count) = (FAMILIES, 0);
    while let [family, later @ ..] = families {
        let mut specs = *family;
        while let [spec, rest @ ..] = specs {
            count += 1;
            assert!(count < slots.len() / 2 && spec.name.len() <= MAX_NAME_BYTES);
            let code = code(spec.name.as_bytes());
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

/// The length of a name, then its bytes in lower case. Of a long name, only the end is left.
#[inline]
const fn code(mut name: &[u8]) -> u128 {
    let mut code = name.len() as u128;
    while let [first, rest @ ..] = name {
        (code, name) = (code << 8 | first.to_ascii_lowercase() as u128, rest);
    }
    code
}

/// Fibonacci hashing of the last eight bytes.
#[inline]
const fn first_slot(code: u128) -> usize {
    ((code as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOT_BITS)) as usize
}

impl Spec {
    /// The commands that Redis clients can name, without subcommands.
    pub fn all() -> impl Iterator<Item = &'static Spec> {
        Spec::with_internal().filter(|spec| !spec.is_internal())
    }

    /// The same, with the internal ones.
    pub(crate) fn with_internal() -> impl Iterator<Item = &'static Spec> {
        FAMILIES.iter().copied().flatten()
    }

    /// The command with this name, in any case. Each `GET` and `SET` comes here several times.
    #[inline]
    pub fn named(name: &[u8]) -> Option<&'static Spec> {
        if name.len() > MAX_NAME_BYTES {
            return None;
        }
        let wanted = code(name);
        let mut slot = first_slot(wanted);
        loop {
            let (code, spec) = SLOTS[slot]?;
            if code == wanted && (name.len() <= SHORT_NAME_BYTES || is(name, spec.name)) {
                return Some(spec);
            }
            slot = (slot + 1) % SLOTS.len();
        }
    }

    /// The command of these words, or its subcommand if they name one.
    #[inline]
    pub fn of<'a>(mut words: impl Iterator<Item = &'a [u8]>) -> Option<&'static Spec> {
        let spec = Spec::named(words.next()?)?;
        let Rule::Family(members) = spec.rule else { return Some(spec) };
        let second = words.next().unwrap_or_default();
        let member = members.iter().find(|member| is(second, &member.name[spec.name.len() + 1..]));
        Some(member.unwrap_or(spec))
    }
}
