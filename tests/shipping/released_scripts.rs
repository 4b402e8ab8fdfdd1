//! Tests that the command lines of the last release still work, and print the output that scripts
//! rely on.
//!
//! The scripts in `tests/released/scripts` passed with that release. They change only to use a new
//! release's additions, or to apply an upgrade step of the changelog.
//!
//! | line | meaning |
//! | --- | --- |
//! | `$ command` | `sh` runs it once; `$IP` is the test's own address. `\` continues the line |
//! | `@ command` | the same, again and again until all is as expected: for states that take a moment |
//! | `? 3` | its exit code, if that is not 0 |
//! | `> text` | a line of its output. `*` is any text, `%` a number, `{a,b}` one line for each |
//! | `> .a.b = 1` | the same for a value in its JSON |
//!
//! To check new scripts against their release, set `STORE_RELEASED` to a directory that contains
//! its programs.

use std::path::Path;

use serde_json::Value;
use support::background::Background;
use support::cluster::PATIENCE;
use support::eventually;
use support::process::{command, finish};

#[derive(Default)]
struct Step {
    command: String,
    is_repeated: bool,
    code: i32,
    lines: Vec<String>,
}

fn steps(script: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for line in script.replace("\\\n", "").lines() {
        match (line.split_once(' ').unwrap_or((line, "")), steps.last_mut()) {
            (("" | "#", _), _) => {}
            ((sign @ ("$" | "@"), command), _) => {
                let command = command.to_owned();
                let is_repeated = sign == "@";
                steps.push(Step { command, is_repeated, ..Step::default() });
            }
            (("?", code), Some(step)) => step.code = code.parse().unwrap(),
            ((">", text), Some(step)) => step.lines.extend(expanded(text)),
            _ => panic!("not a line of a script: {line}"),
        }
    }
    steps
}

/// `a{1,2}` is `a1` and `a2`.
fn expanded(text: &str) -> Vec<String> {
    let parts = text.split_once('{').and_then(|(head, rest)| Some((head, rest.split_once('}')?)));
    let Some((head, (each, tail))) = parts else { return vec![text.to_owned()] };
    each.split(',').map(|one| format!("{head}{}{tail}", one.trim())).collect()
}

fn fits(pattern: &[u8], text: &[u8]) -> bool {
    let number = text.iter().take_while(|byte| byte.is_ascii_digit() || **byte == b'.').count();
    match pattern {
        [] => text.is_empty(),
        [b'*', rest @ ..] => (0..=text.len()).any(|skipped| fits(rest, &text[skipped..])),
        [b'%', rest @ ..] => number > 0 && fits(rest, &text[number..]),
        [byte, rest @ ..] => text.first() == Some(byte) && fits(rest, &text[1..]),
    }
}

/// Adds a line `.a.b = 1` for each value.
fn flatten(path: &str, value: &Value, lines: &mut Vec<String>) {
    let mut inner = |name: &str, value| flatten(&format!("{path}.{name}"), value, lines);
    match value {
        Value::Object(all) if !all.is_empty() => all.iter().for_each(|(name, it)| inner(name, it)),
        Value::Array(all) if !all.is_empty() => {
            all.iter().enumerate().for_each(|(number, it)| inner(&number.to_string(), it));
        }
        _ => lines.push(format!("{path} = {value}")),
    }
}

fn run(step: &Step, home: &Background) -> Result<(), String> {
    let ip = home.lb.ip().to_string();
    let script = format!("PATH=${{STORE_RELEASED:+$STORE_RELEASED:}}$PATH; {}", step.command);
    let finished = finish(command("sh", home.cwd(), &["-c", &script]).env("IP", &ip));
    let mut lines: Vec<_> = finished.out.lines().map(str::to_owned).collect();
    for value in serde_json::Deserializer::from_str(&finished.out).into_iter().flatten() {
        flatten("", &value, &mut lines);
    }
    let is_there = |wanted: &&String| {
        let wanted = wanted.replace("$IP", &ip);
        lines.iter().any(|line| fits(wanted.as_bytes(), line.as_bytes()))
    };
    let missing: Vec<_> = step.lines.iter().filter(|wanted| !is_there(wanted)).collect();
    match finished.code == step.code && missing.is_empty() {
        true => Ok(()),
        false => Err(format!("wanted: code {}, {missing:#?}\ngot: {finished:#?}", step.code)),
    }
}

fn play(script: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/scripts").join(script);
    let steps = steps(&std::fs::read_to_string(path).unwrap());
    assert!(!steps.is_empty());
    let home = Background::new();
    for step in &steps {
        if step.is_repeated {
            eventually(&step.command, PATIENCE, || run(step, &home));
        } else if let Err(why) = run(step, &home) {
            panic!("{script}: {}\n{why}", step.command);
        }
    }
}

#[test]
fn script_for_options_passes() {
    play("options.txt");
}

#[test]
fn script_for_nodes_passes() {
    play("nodes.txt");
}

#[test]
fn script_for_items_passes() {
    play("items.txt");
}

#[test]
fn script_for_transactions_passes() {
    play("transactions.txt");
}

#[test]
fn script_for_types_passes() {
    play("types.txt");
}

#[test]
fn script_for_redis_passes() {
    play("redis.txt");
}

#[test]
fn script_for_standbys_passes() {
    play("standbys.txt");
}

#[test]
fn script_for_restores_passes() {
    play("restores.txt");
}

#[test]
fn script_for_shards_passes() {
    play("shards.txt");
}

#[test]
fn step_fails_on_a_wrong_exit_code_or_missing_line() {
    let home = Background::new();
    let passes = |script: &str| run(&steps(script)[0], &home).is_ok();
    assert!(passes("$ echo '{\"a\":[1,\"x\"],\"b\":[2]}'; exit 3\n? 3\n> .{a,b}.0 = %\n> *\"x\"*"));
    for script in
        ["$ false", "$ echo a\n> a?", "$ echo ab\n> a", "$ echo x\n> %", "$ echo a\n> {a,b}"]
    {
        assert!(!passes(script), "{script}");
    }
}
