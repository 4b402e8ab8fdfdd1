//! Generates the manual's tables of Valkey and Redis commands that the store does not implement.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::descriptions::names;
use super::sides::Side;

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
