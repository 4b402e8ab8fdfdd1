//! redis-server's flags and its `redis.conf`, for `store up`.
//!
//! As in Redis, `--maxmemory 1gb` and the line `maxmemory 1gb` are the same *directive*, and the last
//! one of a name counts. This file collects them. The [`catalog`] says which are refused or have no
//! effect, and `syntax` checks their values. `translation` turns them into our options, and `for_nodes`
//! into the users and the parameters of nodes.
//!
//! `store redis-server` is `store up --foreground --servers 1` with Redis's defaults, in one process.

mod bind;
mod for_nodes;
mod syntax;
#[cfg(test)]
mod tests;
mod translation;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use base::input::text_file;
use clap::Command;
use glob::{MatchOptions, Pattern};
use model::settings::directives::catalog;
use protocol::resp::split_words;

use super::Variables;
use super::line::{Kind, Line};
use crate::output::{CommandResult, Failure};

/// How deep files may include each other.
const MAX_DEPTH: usize = 8;

/// A flag, a variable, or a line of a file.
#[derive(Debug)]
struct Directive {
    /// In lower case.
    name: String,
    values: Vec<String>,
    /// Its line or its variable. `None`: it was typed.
    place: Option<String>,
}

impl Directive {
    fn error(&self, why: &str) -> Failure {
        Failure::usage(match &self.place {
            Some(place) => format!("{place}: {}: {why}", self.name),
            None => format!("--{}: {why}", self.name),
        })
    }

    fn value(&self) -> CommandResult<&str> {
        match &self.values[..] {
            [value] => Ok(value),
            _ => Err(self.error("it takes one value: put a value with blanks in quotes")),
        }
    }

    /// The words of a directive that takes a list, which may be one value.
    fn words(&self) -> impl Iterator<Item = &str> {
        self.values.iter().flat_map(|value| value.split_whitespace())
    }

    fn is_yes(&self) -> CommandResult<bool> {
        base::input::boolean(self.value()?).map_err(|_| self.error("write yes or no"))
    }
}

/// The directives of one command, in the order of their precedence.
#[derive(Default, Debug)]
pub(super) struct Directives {
    all: Vec<Directive>,
    /// Whether the command was called as `redis-server`.
    pub(super) is_server: bool,
    has_file: bool,
}

/// The arguments, if this is a command line of `redis-server`. That may be the name of the program or
/// of its command. As with Redis's image, it may be left out before a flag or a file.
pub(super) fn arguments(words: &[OsString]) -> Option<&[OsString]> {
    let is_server = |word: &OsString| {
        ["redis-server", "valkey-server"].iter().any(|name| Path::new(word).ends_with(name))
    };
    if let Some(place) = words.iter().take(2).position(is_server) {
        return Some(&words[place + 1..]);
    }
    let first = words.get(1)?.to_str()?;
    // These two are more likely ours, and typed before their command by mistake.
    let is_flag = flag(first).is_some_and(|it| !["dir", "log-format"].contains(&&*it.name));
    (first.ends_with(".conf") || is_flag).then(|| &words[1..])
}

/// The directive that a word begins: `--port`, `--port=1`, or `--port 1` as one word.
fn flag(word: &str) -> Option<Directive> {
    let word = word.strip_prefix("--")?;
    let (name, rest) = word.split_at(word.find(['=', ' ']).unwrap_or(word.len()));
    let name = Some(name.to_ascii_lowercase()).filter(|name| catalog::find(name).is_some())?;
    let values = match rest.strip_prefix('=') {
        Some(value) => vec![value.to_owned()],
        None => words_of(rest.as_bytes()).ok()?,
    };
    Some(Directive { name, values, place: None })
}

fn words_of(line: &[u8]) -> Result<Vec<String>, &'static str> {
    let mut line = line.to_vec();
    let mut places = Vec::new();
    split_words(&mut line, &mut places).ok_or("its quotes are unbalanced")?;
    let words = places.into_iter().map(|place| String::from_utf8(line[place].to_vec()));
    words.collect::<Result<_, _>>().map_err(|_| "it is not UTF-8: save the file as UTF-8")
}

impl Directives {
    /// Takes Redis's flags out of a command line. What is left of `redis-server` is one of `store up`.
    pub(super) fn take(
        words: Vec<OsString>,
        definition: &Command,
    ) -> CommandResult<(Vec<OsString>, Directives)> {
        let mut taken = Directives { is_server: arguments(&words).is_some(), ..Self::default() };
        let rest = match arguments(&words) {
            Some([only]) if only == "-v" || only == "--version" => {
                return Ok((vec!["store".into(), "--version".into()], Self::default()));
            }
            Some(rest) => rest,
            None if words.get(1).is_some_and(|word| word == "up") => &words[2..],
            None => return Ok((words, taken)),
        };
        let options =
            || definition.find_subcommand("up").into_iter().flat_map(Command::get_arguments);
        let is_ours = |name: &str| match name {
            "requirepass" => false,
            "dir" => !taken.is_server,
            name => options().any(|option| option.get_long() == Some(name)),
        };
        let mut left = vec!["store".into(), "up".into()];
        let mut rest = rest.iter().peekable();
        while let Some(word) = rest.next() {
            let Some(mut directive) = word.to_str().and_then(flag).filter(|it| !is_ours(&it.name))
            else {
                left.push(word.clone());
                continue;
            };
            while let Some(value) = rest.next_if(|next| match next.as_encoded_bytes() {
                [b'-', b'-', ..] => false,
                _ if directive.name == "user" => true,
                [b'-', letter, ..] if letter.is_ascii_alphabetic() => directive.values.is_empty(),
                // Otherwise a flag without effect could hide the file, and the password in it.
                word => directive.values.is_empty() || !word.ends_with(b".conf"),
            }) {
                let value = value.to_str().ok_or_else(|| directive.error("it is not UTF-8"))?;
                directive.values.push(value.to_owned());
            }
            taken.all.push(directive);
        }
        Ok((left, taken))
    }

    /// Adds the directives of the file and of variables.
    pub(super) fn read_sources(
        &mut self,
        line: &mut Line<'_>,
        variables: &Variables,
    ) -> CommandResult {
        let variable = |name: &str| {
            variables.find(&name.replace('-', "_")).map(|(variable, value)| Directive {
                name: name.to_owned(),
                values: vec![value.to_string_lossy().into_owned()],
                place: Some(variable.to_owned()),
            })
        };
        match (line.command().get_name(), variable("requirepass")) {
            ("up", _) => {}
            ("addlb" | "addsrv" | "run", Some(password)) => {
                return Err(password.error("only the command up takes it: use --auth-file instead"));
            }
            _ => return Ok(()),
        }
        let typed = std::mem::take(&mut self.all);
        // This one is the image's default, so a file overrides it.
        self.all.extend(variable("protected-mode"));
        let config = line.values("config").last().map(PathBuf::from).filter(|it| is_of_redis(it));
        if config.is_some() {
            line.remove("config");
        }
        // The value of a misspelt flag is no file. The parser will refuse that flag.
        let is_sound = !line.parts.iter().any(|part| matches!(part.kind, Kind::Unknown(_)));
        let operand = line.first_operand().filter(|_| is_sound).map(PathBuf::from);
        for file in config.into_iter().chain(operand) {
            self.read_file(&file, 0)?;
            frontend::set_config_file(&file);
        }
        self.all.extend(variable("requirepass"));
        typed.into_iter().try_for_each(|directive| self.add(directive, 0))
    }

    fn read_file(&mut self, path: &Path, depth: usize) -> CommandResult {
        self.has_file = true;
        let bytes = text_file::read(path)
            .map_err(|error| Failure::usage(format!("{error}; a redis.conf is expected there")))?;
        for (number, line) in (1..).zip(text_file::decode(&bytes).split(|byte| *byte == b'\n')) {
            if line.trim_ascii().starts_with(b"#") {
                continue;
            }
            let place = format!("{}, line {number}", path.display());
            let fail = |why: &str| Failure::usage(format!("{place}: {why}"));
            let mut words = words_of(line).map_err(fail)?.into_iter();
            let Some(name) = words.next().map(|name| name.to_ascii_lowercase()) else { continue };
            if catalog::find(&name).is_none() {
                return Err(fail(&unknown(&name)));
            }
            self.add(Directive { name, values: words.collect(), place: Some(place) }, depth)?;
        }
        Ok(())
    }

    fn add(&mut self, directive: Directive, depth: usize) -> CommandResult {
        match &*directive.name {
            "include" if depth == MAX_DEPTH => Err(directive.error("the files include each other")),
            "include" => {
                self.has_file = true;
                self.included(&directive)?.iter().try_for_each(|it| self.read_file(it, depth + 1))
            }
            _ => {
                self.all.push(directive);
                Ok(())
            }
        }
    }

    /// The files of an `include`, in the order of their names. Wildcards may match none.
    fn included(&self, include: &Directive) -> CommandResult<Vec<PathBuf>> {
        let named = include.value()?;
        if !named.contains(['*', '?', '[']) || self.path(named)?.exists() {
            return Ok(vec![self.path(named)?]);
        }
        let dir = Pattern::escape(self.value("dir")?.unwrap_or_default());
        let pattern = Path::new(&dir).join(named);
        // Editors leave hidden copies.
        let options = MatchOptions { require_literal_leading_dot: true, ..MatchOptions::new() };
        let found = glob::glob_with(&pattern.to_string_lossy(), options)
            .map_err(|it| include.error(it.msg))?;
        // A folder that cannot be read may have the password.
        let paths: Vec<PathBuf> =
            found.collect::<Result<_, _>>().map_err(|it| include.error(&it.to_string()))?;
        Ok(paths.into_iter().filter(|path| !path.is_dir()).collect())
    }

    fn get(&self, name: &str) -> Option<&Directive> {
        self.all.iter().rfind(|directive| directive.name == name)
    }

    fn value(&self, name: &str) -> CommandResult<Option<&str>> {
        self.get(name).map(Directive::value).transpose()
    }

    /// A path as Redis reads it, which changes into `dir`.
    fn path(&self, path: &str) -> CommandResult<PathBuf> {
        Ok(Path::new(self.value("dir")?.unwrap_or_default()).join(path))
    }
}

/// Whether the file of `--config` is Redis's. Ours may have any name.
fn is_of_redis(path: &Path) -> bool {
    let is_toml = |bytes: &[u8]| toml::de::DeTable::parse(&String::from_utf8_lossy(bytes)).is_ok();
    path.extension().is_some_and(|extension| extension == "conf")
        && text_file::read_decoded(path).is_ok_and(|bytes| !is_toml(&bytes))
}

/// Why a line with this first word is refused. The word is not repeated, as it may be a password.
fn unknown(name: &str) -> String {
    match super::value::meant(name, catalog::effective()) {
        Some(meant) => format!("this directive is not known: did you mean `{meant}`?"),
        None => {
            "this directive is not known: remove the line. A TOML file needs --config".to_owned()
        }
    }
}
