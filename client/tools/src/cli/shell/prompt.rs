//! The interactive prompt of `client shell`. It supports line editing, a history in
//! `~/.store_history`, and tab completion of commands and options. Lines that begin with a space
//! are not added to the history.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

use clap::CommandFactory;
use rustyline::completion::Completer;
use rustyline::config::Config;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::Validator;
use rustyline::{Context, Editor, Helper};

use super::line::Line;
use super::redis;

const HISTORY: &str = ".store_history";

pub(super) struct Prompt {
    editor: Editor<Completions, FileHistory>,
    history: Option<PathBuf>,
    /// Lines from a multi-line paste that have not run yet.
    pasted: VecDeque<String>,
}

impl Prompt {
    pub(super) fn new() -> io::Result<Self> {
        let config = Config::builder().history_ignore_space(true).build();
        let mut editor = Editor::with_config(config).map_err(to_io_error)?;
        editor.set_helper(Some(Completions::new()));
        let history = std::env::home_dir().map(|home| home.join(HISTORY));
        if let Some(path) = &history {
            // The file may not exist yet.
            let _ = editor.load_history(path);
        }
        Ok(Prompt { editor, history, pasted: VecDeque::new() })
    }

    /// Reads the next line, or returns `None` after Ctrl-D.
    pub(super) fn line(&mut self, prompt: &str) -> io::Result<Option<Vec<u8>>> {
        if self.pasted.is_empty() {
            match self.editor.readline(prompt) {
                Ok(text) => self.pasted.extend(text.split(['\r', '\n']).map(str::to_owned)),
                // Ctrl-C discards the line.
                Err(ReadlineError::Interrupted) => {}
                Err(ReadlineError::Eof) => return Ok(None),
                Err(error) => return Err(to_io_error(error)),
            }
        }
        let line = self.pasted.pop_front().unwrap_or_default();
        // Ignore errors, because an unwritable file only loses the history.
        let _ = self.editor.add_history_entry(&line);
        if let Some(path) = &self.history {
            let _ = self.editor.append_history(path);
        }
        Ok(Some(line.into_bytes()))
    }
}

fn to_io_error(error: ReadlineError) -> io::Error {
    match error {
        ReadlineError::Io(error) => error,
        error => io::Error::other(error),
    }
}

/// The command names to complete, each with its options.
struct Completions(Vec<(String, Vec<String>)>);

impl Completions {
    fn new() -> Self {
        let mut line = Line::command();
        line.build();
        let commands = line.get_subcommands().map(|command| {
            let options = command.get_arguments().filter_map(|option| option.get_long());
            (command.get_name().to_owned(), options.map(|name| format!("--{name}")).collect())
        });
        Completions(commands.chain([("quit".to_owned(), Vec::new())]).collect())
    }

    /// Returns the offset of the last word in `typed` and the possible completions of that word.
    fn find(&self, typed: &str) -> (usize, Vec<String>) {
        let begin = typed.rfind(' ').map_or(0, |blank| blank + 1);
        let (before, word) = typed.split_at(begin);
        let command = before.split_whitespace().next().map(str::to_ascii_lowercase);
        let command = command.as_deref();
        let names: Vec<&String> = match self.0.iter().find(|(name, _)| Some(&**name) == command) {
            None if command.is_none() => self.0.iter().map(|(name, _)| name).collect(),
            None => Vec::new(),
            Some((_, options)) => options.iter().filter(|_| word.starts_with('-')).collect(),
        };
        let candidates = names.into_iter().filter(|name| name.starts_with(word));
        let mut candidates: Vec<_> = candidates.map(|name| format!("{name} ")).collect();
        // Offer Redis commands only as a fallback. There are so many that they would make prefixes
        // of the shell's own commands ambiguous.
        if candidates.is_empty() && matches!(before.trim(), "" | "redis") {
            let is_upper = word.starts_with(char::is_uppercase);
            let names = redis::names().filter(|name| name.starts_with(&word.to_ascii_lowercase()));
            let names = names.map(|name| format!("{name} "));
            candidates.extend(names.map(|name| if is_upper { name.to_uppercase() } else { name }));
        }
        (begin, candidates)
    }
}

impl Completer for Completions {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(self.find(&line[..position]))
    }
}

impl Hinter for Completions {
    type Hint = String;
}

impl Highlighter for Completions {}

impl Validator for Completions {}

impl Helper for Completions {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_and_their_options_are_completed() {
        let names = Completions::new();
        assert_eq!(names.find("inc"), (0, vec!["incr ".to_owned()]));
        assert_eq!(names.find("get"), (0, vec!["get ".to_owned(), "gets ".to_owned()]));
        assert_eq!(names.find("set --ex"), (4, vec!["--exptime ".to_owned()]));
        assert_eq!(names.find("zrevrank"), (0, vec!["zrevrank ".to_owned()]));
        assert_eq!(names.find("redis HGETA"), (6, vec!["HGETALL ".to_owned()]));
        for nothing in ["set gr", "huh --", "nothing", "get größe --x"] {
            assert_eq!(names.find(nothing).1, [""; 0], "{nothing}");
        }
    }
}
