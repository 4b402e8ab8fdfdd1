//! Generates `docs/reference/directives.md` from the table of directives.

use std::collections::BTreeMap;

use model::settings::directives::{ALL, Effect};

const USED: &str = "\
<!-- Generated from the table of directives: UPDATE_GOLDEN=1 cargo test --bin store reference -->

# Redis's directives

This page describes how the store handles each directive of a
[redis.conf](configuration.md#in-place-of-redis-server) file.

## With an effect

| directive | [`CONFIG SET`](settings.md#config-set) can change it | behavior in this store |
| --- | --- | --- |
";

const REFUSED: &str = "
## Not supported

Silently ignoring these directives would weaken access control or change results, so the store fails to start or prints
a warning. It accepts a value that leaves the feature turned off.

| directive | result at startup | alternative, or the store's behavior |
| --- | --- | --- |
";

const IGNORED: &str = "
## Without an effect

The store accepts these directives but ignores them. At startup, it lists the ignored directives once, and warns about
invalid values. `CONFIG SET` validates and stores their values.

| why they are ignored | directives |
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
