//! Extracts the example commands and their expected output from the pages of the manual.

use std::fs;
use std::path::Path;

/// A command, and the output that the page shows.
#[derive(Debug, PartialEq)]
pub struct Step {
    pub line: String,
    pub shown: String,
}

/// The blocks of code in a page: the language, and the text.
pub fn blocks(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let fenced = text.split("\n```").skip(1).step_by(2);
    fenced.map(|block| block.split_once('\n').expect("a block has a language and a text"))
}

/// The commands of a page.
pub fn steps(page: &Path) -> Vec<Step> {
    steps_in(page, &fs::read_to_string(page).unwrap())
}

/// The commands between a heading of a page and the next heading or subheading.
pub fn steps_under(page: &Path, heading: &str) -> Vec<Step> {
    let text = fs::read_to_string(page).unwrap();
    let (_, rest) = text.split_once(&format!("## {heading}\n")).expect("the page has the heading");
    steps_in(page, rest.split("\n##").next().unwrap_or(rest))
}

fn steps_in(page: &Path, text: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for (language, block) in blocks(text) {
        let is_typed = |line: &str| line.starts_with("$ ") || line.starts_with("# ");
        if language != "console" {
            let is_shell = ["sh", "bash", "shell"].contains(&language);
            let has_commands = is_shell || block.lines().any(|line| line.starts_with("$ "));
            assert!(!has_commands, "{page:?}: begin this block with ```console:\n{block}");
            continue;
        }
        assert!(is_typed(block), "{page:?}: a block begins with output:\n{block}");
        for line in block.lines() {
            match steps.last_mut() {
                _ if is_typed(line) => {
                    steps.push(Step { line: line[2..].to_owned(), shown: String::new() });
                }
                // The command goes on.
                Some(step) if step.shown.is_empty() && step.line.ends_with(['\\', '|']) => {
                    step.line += &format!("\n{line}");
                }
                Some(step) => step.shown += &format!("{line}\n"),
                None => unreachable!("a block begins with a command"),
            }
        }
    }
    steps
}
