//! Tests edge cases of the libraries against results recorded from Valkey.

use super::{run, scripts};

const JOIN: &str = "local function join(...)
    local texts = {}
    for i = 1, select('#', ...) do texts[i] = tostring((select(i, ...))) end
    return table.concat(texts, '|')
  end";

#[test]
fn library_edge_cases_match_valkey() {
    let mut scripts = scripts();
    let lines = include_str!("edges.txt").lines().filter(|line| !line.starts_with("--"));
    for case in Vec::from_iter(lines).chunks(2) {
        let found = run(&mut scripts, &format!("{JOIN} return join({})", case[0]));
        match case[1].trim_start() {
            "error" => assert!(found.starts_with("-ERR"), "{}: {found}", case[0]),
            expected => assert_eq!(found, expected, "{}", case[0]),
        }
    }
}
