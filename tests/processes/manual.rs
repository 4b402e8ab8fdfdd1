//! Tests shell completion of commands and options, and checks that each command has a manual page.

use std::fs;
use std::process::Command;

use support::process::{finish, run, store_program};
use tempfile::{NamedTempFile, TempDir};

/// Asks bash what it would offer for a command line.
fn offered(script: &str, function: &str, line: &str) -> Vec<String> {
    let words: Vec<_> = line.split(' ').collect();
    let typed = words.iter().map(|word| format!("'{word}'")).collect::<Vec<_>>().join(" ");
    let ask = format!(
        "{script}\nCOMP_WORDS=({typed}); COMP_CWORD={}\n{function} {} '{}' '{}'\n\
         printf '%s\\n' \"${{COMPREPLY[@]}}\"",
        words.len() - 1,
        words[0],
        words[words.len() - 1],
        words[words.len() - 2],
    );

    // The script is too long to be an argument.
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, ask).unwrap();
    let answer = finish(Command::new("bash").arg("--norc").arg(file.path())).expect(0);
    answer.out.lines().map(str::to_owned).collect()
}

#[test]
fn shells_complete_commands_and_options() {
    let temp = TempDir::new().unwrap();
    let script = |line: &str| {
        run(store_program(), temp.path(), &line.split(' ').collect::<Vec<_>>()).expect(0).out
    };
    let store = script("completions bash");
    assert_eq!(offered(&store, "_store", "store trans"), ["transfer"]);
    let options = offered(&store, "_store", "store addsrv --jo");
    assert_eq!(options, ["--join"]);
    let client = script("completions bash client");
    assert_eq!(offered(&client, "_client", "client inc"), ["incr"]);
    assert!(script("completions zsh").starts_with("#compdef store"));
    assert!(script("completions fish").contains("complete -c store"));
}

#[test]
fn there_is_a_manual_page_for_each_command() {
    let temp = TempDir::new().unwrap();
    let dir = temp.path().join("new/man1");
    run(store_program(), temp.path(), &["man", dir.to_str().unwrap()]).expect(0).says("store.1");
    let page = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
    assert!(page("store.1").contains("store\\-transfer(1)"));
    assert!(page("store-addsrv.1").contains("\\-\\-join"));
    assert!(page("client-get.1").starts_with(".ie"), "{}", page("client-get.1"));
    let in_a_file = temp.path().join("file");
    fs::write(&in_a_file, "").unwrap();
    let refused = run(store_program(), temp.path(), &["man", in_a_file.to_str().unwrap()]);
    refused.expect(2).complains("cannot write manual pages to");
}

#[test]
fn redis_server_has_its_own_help() {
    let help = |words: &[&str]| run(store_program(), "/".as_ref(), words).expect(0);
    help(&["--help"]).says("Start and stop:\n  redis-server ");
    for words in [["redis-server", "--help"], ["redis-server", "-h"], ["help", "redis-server"]] {
        assert!(
            !help(&words)
                .says("Usage: store redis-server")
                .says("[default: 6379]")
                .out
                .contains("5002")
        );
    }
}
