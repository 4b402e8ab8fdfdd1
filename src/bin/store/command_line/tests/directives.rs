//! Generates `docs/reference/directives.md` from the table of directives.

use std::collections::BTreeMap;

use model::settings::directives::{ALL, Effect};

const USED: &str = "\
<!-- Generated from the table of directives: UPDATE_GOLDEN=1 cargo test --bin store reference -->

# Redis's directives

What each line of a [redis.conf](configuration.md#in-place-of-redis-server) does here.

## With an effect

| directive | [`CONFIG SET`](settings.md#config-set) | here |
| --- | --- | --- |
";

const REFUSED: &str = "
## Not supported

Ignoring these in silence would let more clients in, or change results. A value that asks for nothing is accepted.

| directive | a start | instead |
| --- | --- | --- |
";

const IGNORED: &str = "
## Without an effect

A start lists these once, and warns of a wrong value. `CONFIG SET` checks and keeps their values.

| because | directives |
| --- | --- |
";

#[test]
fn directives_reference_is_up_to_date() {
    let [mut used, mut refused, mut ignored] = [USED, REFUSED, IGNORED].map(str::to_owned);
    let mut by_reason = BTreeMap::<_, Vec<_>>::new();
    for row in ALL {
        let names = Vec::from_iter(row.names().map(|it| format!("`{it}`"))).join(" ");
        let is_mutable = if row.is_mutable() { "yes" } else { "no" };
        let start = if row.is_lenient { "warns" } else { "fails" };
        match row.effect {
            Effect::Used(text) => used += &format!("| {names} | {is_mutable} | {text} |\n"),
            Effect::Refused { instead, .. } => {
                refused += &format!("| {names} | {start} | {instead} |\n");
            }
            Effect::Ignored(why) => by_reason.entry(why).or_default().push(names),
        }
    }
    ignored
        .extend(by_reason.iter().map(|(why, names)| format!("| {why} | {} |\n", names.join(" "))));
    super::reference::assert_written("directives.md", &[used, refused, ignored].concat());
}

#[test]
fn directive_table_names_only_existing_options() {
    for name in ALL.iter().filter_map(|row| row.option) {
        assert!(config::options::find(name).is_some(), "{name}");
    }
}
