//! Plays every Redis command through a proxy and over a direct connection: alone, pipelined, inside
//! a transaction and behind one. The proxy must either match the direct connection in its replies
//! and in the stored data, or return an error and change nothing.
//!
//! The results generate the lists in docs/reference/proxy-commands.md.

mod examples;
mod rig;

use std::collections::BTreeMap;
use std::fs;

use examples::{Comparison, Example};
pub(super) use rig::{Connect, Rig};
use rig::{Layout, Play};

const PAGE: &str = "docs/reference/proxy-commands.md";

/// Parts of the errors with which a proxy, or the ACL rules for twemproxy, refuse a command. Any
/// other error means that the example is invalid.
const REFUSALS: [&str; 9] = [
    "unknown command",
    "Fault Injected",
    "invalid request",
    "not supported",
    "unsupported",
    "wrong number of arguments for 'object'",
    "without MULTI",
    "no password is set",
    "NOPERM",
];

/// What a command does through a proxy. The order is that of the rows in the manual.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Verdict {
    Works,
    /// The command is accepted, but its reply describes the proxy or several clusters.
    Describes,
    /// The command is refused by default. Once it is allowed, it works if its keys share a tag.
    NeedsTag,
    Refused,
}

/// The verdict for each command, by its name in the table of commands.
pub(super) type Verdicts = BTreeMap<&'static str, Verdict>;

const TOGETHER: [Layout; 3] = [
    Layout { first: 0, others: 0 },
    Layout { first: 1, others: 1 },
    Layout { first: 2, others: 2 },
];
const SPREAD: Layout = Layout { first: 1, others: 2 };

/// Plays all commands through a proxy that has the shipped configuration.
pub(super) fn play_all(rig: &mut Rig<'_>) -> Verdicts {
    let mut verdicts = Verdicts::new();
    let mut failures = Vec::new();
    for example in examples::all() {
        let mut layouts = TOGETHER.to_vec();
        layouts.extend((example.keys.len() > 1).then_some(SPREAD));
        match play_outside_transactions(rig, &example, &layouts) {
            Ok(verdict) => drop(verdicts.insert(example.spec.name, verdict)),
            Err(failure) => failures.push(failure),
        }
        failures.extend(play_with_transactions(rig, &example));
    }
    assert_no_failures(&failures);
    verdicts
}

/// Plays the refused commands through a proxy that allows the commands with several keys.
pub(super) fn play_with_hash_tags(rig: &mut Rig<'_>, verdicts: &mut Verdicts) {
    let mut failures = Vec::new();
    for example in examples::all().iter().filter(|example| !example.keys.is_empty()) {
        let verdict = verdicts.get_mut(example.spec.name).unwrap();
        if *verdict != Verdict::Refused {
            continue;
        }
        match play_outside_transactions(rig, example, &TOGETHER) {
            Ok(Verdict::Refused) => continue,
            Ok(_) => *verdict = Verdict::NeedsTag,
            Err(failure) => failures.push(failure),
        }
        failures.extend(play_with_transactions(rig, example));
        if play_outside_transactions(rig, example, &[SPREAD]).is_ok() {
            failures.push(format!("`{}` is refused, but works without a tag", example.commands));
        }
    }
    assert_no_failures(&failures);
}

#[track_caller]
fn assert_no_failures(failures: &[String]) {
    assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n"));
}

/// Plays an example alone in each layout, and then in a pipeline between writes of its keys.
fn play_outside_transactions(
    rig: &mut Rig<'_>,
    example: &Example,
    layouts: &[Layout],
) -> Result<Verdict, String> {
    let requests = [example.commands.clone()];
    let alone = layouts.iter().map(|layout| (*layout, false));
    for (layout, is_between_writes) in alone.chain([(layouts[layouts.len() - 1], true)]) {
        let play = Play { is_between_writes, ..example.play(&requests, layout) };
        for reply in run(rig, &play)? {
            let is_refusal = |reply: &str| REFUSALS.iter().any(|part| reply.contains(part));
            match reply {
                Some(reply) if !reply.starts_with('-') => {}
                Some(reply) if !is_refusal(&reply) && example.comparison == Comparison::Fails => {}
                Some(reply) if !is_refusal(&reply) => {
                    return Err(format!("`{}` needs a valid example: {reply}", example.commands));
                }
                _ => return Ok(Verdict::Refused),
            }
        }
    }
    let is_unchecked = example.comparison == Comparison::Unchecked;
    Ok(if is_unchecked { Verdict::Describes } else { Verdict::Works })
}

/// Plays an example inside a transaction, and directly behind one for another cluster.
fn play_with_transactions(rig: &mut Rig<'_>, example: &Example) -> Vec<String> {
    let command = &example.commands;
    // Envoy answers a transaction without any key itself, with an empty array. The manual says so.
    let with_key = if example.spec.keys.is_empty() { "incr $n0;" } else { "" };
    let inside = [format!("multi; {with_key} {command}; exec")];
    let behind = ["multi; incr $n0; exec".to_owned(), command.clone()];
    let keys_behind = [&["n0"], &example.keys[..]].concat();
    let plays = [
        example.play(&inside, TOGETHER[1]),
        Play { keys: &keys_behind, ..example.play(&behind, SPREAD) },
    ];
    plays.iter().filter_map(|play| run(rig, play).err()).collect()
}

fn run(rig: &mut Rig<'_>, play: &Play<'_>) -> Result<Vec<Option<String>>, String> {
    let result = rig.play(play);
    let place = if play.is_between_writes { " between writes" } else { "" };
    result.map_err(|why| format!("`{}`{place}, {:?}: {why}", play.requests.join("; "), play.layout))
}

/// The rows of the manual's table for these verdicts.
pub(super) fn rows(verdicts: &Verdicts) -> Vec<(&'static str, Vec<String>)> {
    let titles = [
        (Verdict::Works, "work"),
        (Verdict::Describes, "describe the proxy or the clusters"),
        (Verdict::NeedsTag, "refused, unless you allow them"),
        (Verdict::Refused, "refused"),
    ];
    let names = |wanted: Verdict| {
        let mut names = Vec::new();
        for (name, _) in verdicts.iter().filter(|(_, verdict)| **verdict == wanted) {
            // Subcommands are listed only if their verdicts differ.
            let family = name.split('|').next().unwrap();
            let mut members =
                verdicts.iter().filter(|(it, _)| it.split('|').next() == Some(family));
            let is_uniform = members.all(|(_, verdict)| *verdict == wanted);
            names.push(if is_uniform { family } else { name }.replace('|', " ").to_uppercase());
        }
        names.dedup();
        names
    };
    titles.map(|(verdict, title)| (title, names(verdict))).into()
}

/// Checks the table under a heading of the manual's page, or writes it with `UPDATE_GOLDEN=1`.
pub(super) fn assert_listed(heading: &str, rows: &[(&str, Vec<String>)]) {
    // Several tests update the same page.
    static PAGE_LOCK: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _guard = PAGE_LOCK.lock();
    let mut table = "| result | commands |\n| --- | --- |\n".to_owned();
    for (title, names) in rows.iter().filter(|(_, names)| !names.is_empty()) {
        table += &format!("| {title} | `{}` |\n", names.join("` `"));
    }
    let written = fs::read_to_string(PAGE).unwrap();
    let section = written.find(&format!("## {heading}\n")).expect(heading);
    let start = section + written[section..].find("| result |").expect("a table");
    let end = written[start..].find("\n\n").map_or(written.len(), |length| start + length + 1);
    let page = format!("{}{table}{}", &written[..start], &written[end..]);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        return fs::write(PAGE, page).unwrap();
    }
    assert!(
        written == page,
        "{PAGE} is stale: UPDATE_GOLDEN=1 cargo test --workspace --test shipping direct_connection"
    );
}
