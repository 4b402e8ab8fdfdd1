//! Generates the manual's tables of Valkey and Redis commands that the store does not implement,
//! and checks the errors for the missing options and subcommands.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::descriptions::names;
use super::reply::Reply;
use super::sides::{Side, words};

const PAGE: &str = "docs/reference/missing-commands.md";
const FIRST_HEADING: &str = "## Commands of Valkey 9.1\n";

/// The addresses are ours, Valkey's and Redis's.
pub(super) fn assert_listed(addresses: [SocketAddr; 3]) {
    let mut sides = addresses.map(|address| Side::open(address, "2"));
    let [ours, valkey, redis] = sides.each_mut().map(names);
    let of_valkey = table(&mut sides[1], &(&valkey - &ours));
    let of_redis = table(&mut sides[2], &(&(&redis - &valkey) - &ours));
    let written = std::fs::read_to_string(PAGE).unwrap();
    let (before, _) = written.split_once(FIRST_HEADING).expect("the first heading");
    let page = format!(
        "{before}{FIRST_HEADING}\n{of_valkey}\n## Further commands of Redis 8.8\n\n{of_redis}"
    );
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        return std::fs::write(PAGE, page).unwrap();
    }
    assert!(
        written == page,
        "{PAGE} is stale: UPDATE_GOLDEN=1 cargo test --workspace --test shipping missing_commands"
    );
}

/// A row for each of the server's groups, and for each command that lacks only some subcommands.
fn table(side: &mut Side, missing: &BTreeSet<String>) -> String {
    let code = |name: &str| format!("`{}`", name.to_uppercase());
    let mut rows = BTreeMap::<_, Vec<_>>::new();
    for name in missing {
        let (row, name) = match name.split_once('|') {
            Some((command, _)) if missing.contains(command) => continue,
            Some((command, member)) => (format!("subcommands of {}", code(command)), member),
            None => (group(side, name), &name[..]),
        };
        rows.entry(row).or_default().push(code(name));
    }
    let rows = rows.iter().map(|(row, names)| format!("| {row} | {} |\n", names.join(" ")));
    format!("| group | missing |\n| --- | --- |\n{}", String::from_iter(rows))
}

fn group(side: &mut Side, name: &str) -> String {
    let docs = side.ask(&["command", "docs", name]);
    let pair = docs.parts[1].parts.chunks(2).find(|pair| pair[0].content == "group");
    pair.expect("each command has a group")[1].content.clone()
}

/// The options that the store lacks, each as a command that uses it as its last word.
const MISSING_OPTIONS: [&str; 3] = ["bgsave CANCEL", "shutdown FAILOVER", "shutdown SAFE"];

/// Checks that the store either documents each option and subcommand of the other servers, or says
/// that it lacks it. The addresses are ours, Valkey's and Redis's.
pub(super) fn assert_options_are_known(addresses: [SocketAddr; 3]) {
    let mut sides = addresses.map(|address| Side::open(address, "2"));
    let [ours, valkey, redis] = sides.each_mut().map(names);
    let mut refused = BTreeSet::new();
    for name in &ours {
        let [own, of_valkey, of_redis] = sides.each_mut().map(|side| {
            let mut found = BTreeSet::new();
            collect_tokens(&side.ask(&["command", "docs", name]), &mut found);
            found
        });
        let missing = &(&of_valkey | &of_redis) - &own;
        refused.extend(missing.iter().map(|token| format!("{} {token}", name.replace('|', " "))));
    }
    assert_eq!(Vec::from_iter(&refused), MISSING_OPTIONS);

    let is_subcommand = |name: &&String| name.split_once('|').is_some_and(|it| ours.contains(it.0));
    let missing = &(&valkey | &redis) - &ours;
    refused.extend(missing.iter().filter(is_subcommand).map(|name| name.replace('|', " ")));
    refused.insert("acl setuser ada db=1".to_owned());
    for line in refused {
        let error = sides[0].ask(&words(&line)).line;
        assert!(
            error.contains("store does not support") || error.contains("store lacks"),
            "{line}: {error}"
        );
    }
}

/// Collects the keywords in a reply to `COMMAND DOCS`, except for those of subcommands.
fn collect_tokens(docs: &Reply, found: &mut BTreeSet<String>) {
    for (at, part) in docs.parts.iter().enumerate() {
        match at.checked_sub(1).filter(|it| it % 2 == 0).map(|it| &*docs.parts[it].content) {
            Some("token") => _ = found.insert(part.content.to_uppercase()),
            Some("subcommands") => {}
            _ => collect_tokens(part, found),
        }
    }
}
