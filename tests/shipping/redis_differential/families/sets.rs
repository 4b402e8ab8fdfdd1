//! Command templates for sets. The order of a small set is compared only for the key `growing`,
//! because in Redis the order also depends on removed members.

use std::collections::BTreeSet;

use crate::redis_differential::family::{Compared, Family};
use crate::redis_differential::reply::Reply;
use crate::redis_differential::sides::Sides;
use crate::redis_differential::template::Vocabulary;

pub(crate) const FAMILY: Family = Family {
    name: "sets",
    vocabulary: Vocabulary {
        keys: &["set", "set2", "numbers"],
        choices: &[
            ("KEYS", &["1 KEY", "2 KEY KEY", "3 KEY KEY KEY", "0 KEY", "2 KEY", "x KEY"]),
            ("MEMBER", &["ELEMENT", "ELEMENT", "INDEX"]),
            ("COUNT", &["0", "1", "2", "5", "100", "-1", "-7", "x", "-9223372036854775808"]),
        ],
        ..Vocabulary::EMPTY
    },
    filling: &["sadd set b a *500 ELEMENT", "sadd set2 *50 MEMBER", "sadd numbers *250 INDEX"],
    commands: &[
        "sadd KEY MEMBER |MEMBER |MEMBER",
        "sadd KEY *200 MEMBER",
        "srem KEY MEMBER |MEMBER |MEMBER",
        "srem KEY *300 MEMBER",
        "smove KEY KEY MEMBER",
        "spop KEY |INDEX",
        "srandmember KEY |COUNT",
        "sismember KEY MEMBER",
        "smismember KEY MEMBER |MEMBER |MEMBER",
        "scard KEY",
        "smembers KEY",
        "sadd growing INDEX |INDEX |MEMBER",
        "smembers growing",
        "sscan KEY CURSOR |match PATTERN |count INTEGER |type set",
        "sinter KEY |KEY |KEY",
        "sunion KEY |KEY |KEY",
        "sdiff KEY |KEY |KEY",
        "sintercard KEYS |limit INDEX |limit INTEGER",
        "sinterstore KEY KEY |KEY |KEY",
        "sunionstore KEY KEY |KEY |KEY",
        "sdiffstore KEY KEY |KEY |KEY",
    ],
    contents: &["smembers KEY"],
    compared: &[
        ("smembers growing", Compared::UnorderedIfLarge(1)),
        ("smembers", Compared::Unordered(1)),
        ("sinter", Compared::Unordered(1)),
        ("sunion", Compared::Unordered(1)),
        ("sdiff", Compared::Unordered(1)),
        ("sscan", Compared::Scanned(1)),
        ("spop", Compared::Asking(have_popped)),
        ("srandmember", Compared::Asking(are_members)),
    ],
    ..Family::EMPTY
};

fn members(reply: &Reply) -> Vec<&str> {
    let is_one = reply.line.starts_with('$') && reply.line != "$-1";
    let parts = if is_one { std::slice::from_ref(reply) } else { &reply.parts };
    parts.iter().map(|part| &*part.content).collect()
}

/// Lets Redis put back what it has popped, and remove what we have.
fn have_popped(words: &[String], [ours, redis]: [&Reply; 2], sides: &mut Sides) -> bool {
    let [our_members, its_members] = [ours, redis].map(members);
    if our_members.is_empty() || !ours.has_shape_of(redis) {
        return ours == redis;
    }
    // This includes the case in which the set is gone, with its expiry.
    if BTreeSet::from_iter(&our_members) == BTreeSet::from_iter(&its_members) {
        return true;
    }
    sides[1].ask(&[vec!["sadd", &words[1]], its_members].concat());
    let removed = sides[1].ask(&[&["srem", &words[1]], &our_members[..]].concat());
    removed.integer() == our_members.len().try_into().ok()
}

fn are_members(words: &[String], [ours, redis]: [&Reply; 2], sides: &mut Sides) -> bool {
    let chosen = members(ours);
    let may_repeat = words.get(2).is_some_and(|count| count.starts_with('-'));
    let is_member = |it: &&str| sides[1].ask(&["sismember", &words[1], it]).integer() == Some(1);
    ours.has_shape_of(redis)
        && (may_repeat || BTreeSet::from_iter(&chosen).len() == chosen.len())
        && chosen.iter().all(is_member)
}
