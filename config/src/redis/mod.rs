//! Support for redis-server's flags and `redis.conf`.
//!
//! As in Redis, the flag `--maxmemory 1gb` and the line `maxmemory 1gb` are the same *directive*,
//! and the last occurrence wins. This module collects the directives, and `line` validates each
//! against its row in [`model::settings::directives`]. `translation` converts them to options of
//! `store`, and `for_nodes` to the users and parameters that nodes read.

mod bind;
mod for_nodes;
mod line;
mod translation;

use std::ffi::{OsStr, OsString};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use base::input::text_file;
use glob::{MatchOptions, Pattern};
use line::Line;
use tools::backup::redis_files::Layout;
pub use translation::PROTECTED_MODE_MESSAGE;

use crate::commands::StartCommand;
use crate::error::{Error, Result};
use crate::values::BindTarget;
use crate::{options, piped};

/// The maximum nesting depth of `include` directives.
const MAX_INCLUDE_DEPTH: usize = 8;

/// The settings from Redis directives that have no equivalent among the options of `store`.
#[derive(Clone, Default, Debug)]
pub struct RedisConfig {
    /// Whether the load balancer and the server share a process. With several servers, each node
    /// has its own process so that it can fail independently.
    pub is_one_process: bool,
    /// Whether `daemonize yes` moves the host's process into the background, where it keeps
    /// supervising the nodes as it would in the foreground.
    pub detaches: bool,
    /// Whether protected mode is on, in which case other machines are served only if they have to
    /// authenticate.
    pub is_protected: bool,
    /// The absolute path of the redis.conf.
    pub config_file: Option<PathBuf>,
    /// The text of a redis.conf that came from a pipe, for [`PIPED_CONFIG`](crate::PIPED_CONFIG).
    pub piped: Option<OsString>,
    /// The value of `requirepass`. An empty value removes the previous password.
    pub password: Option<String>,
    /// The RDB and AOF files that Redis would use. This is `None` unless the directives form a
    /// complete Redis configuration, which they do if the command is `redis-server` or a redis.conf
    /// was given.
    pub files: Option<Layout>,
    /// The directives for the nodes, as a [`RedisConf`](model::settings::RedisConf).
    pub directives: Option<String>,
    /// The loopback addresses at which Redis would serve.
    pub loopback: Vec<BindTarget<IpAddr>>,
    /// The path given by the `pidfile` directive.
    pub pidfile: Option<PathBuf>,
    /// The path given by the `logfile` directive.
    pub logfile: Option<PathBuf>,
}

/// The directives collected from one command's flags, files and environment.
#[derive(Default, Debug)]
pub(crate) struct Directives {
    /// The directives from flags, until [`Directives::read`] has appended them to `lines`.
    flag_lines: Vec<Line>,
    /// The checked lines, from the lowest precedence to the highest.
    lines: Vec<Line>,
    config_file: Option<PathBuf>,
    piped: Option<OsString>,
    /// Whether a redis.conf was given, either directly or through `include`.
    has_file: bool,
    /// Whether `STORE_KEY_FILE` names the cluster key.
    has_key_variable: bool,
    /// Whether `STORE_PROTECTED_MODE` is set, as it is in the container image.
    has_protected_mode_variable: bool,
    warnings: Vec<String>,
}

/// Returns the arguments after `redis-server`, or `None` if this is not a `redis-server` command
/// line. `redis-server` may be the name of the program or of its subcommand. As with Redis's
/// container image, the name may be omitted before a flag or a file.
pub(crate) fn arguments(words: &[OsString]) -> Option<&[OsString]> {
    let is_program = |word: &OsString| {
        ["redis-server", "valkey-server"].iter().any(|name| Path::new(word).ends_with(name))
    };
    if let Some(place) = words.iter().take(2).position(is_program) {
        return Some(&words[place + 1..]);
    }
    let first = words.get(1)?.to_str()?;
    // `--dir` and `--log-format` are more likely options of `store` that were typed before the
    // subcommand by mistake.
    let is_flag =
        Line::of_flag(first).is_some_and(|it| !["dir", "log-format"].contains(&&*it.name));
    (first.ends_with(".conf") || is_flag).then(|| &words[1..])
}

impl Directives {
    /// Extracts Redis's flags from the `arguments` that follow the name of the command `starter`.
    /// Returns the remaining arguments and the directives.
    pub(crate) fn extract_from_args(
        starter: StartCommand,
        arguments: &[OsString],
    ) -> Result<(Vec<OsString>, Directives)> {
        let mut taken = Directives::default();
        let is_ours = |name: &str| {
            options::find(name).is_some()
                && !(name == "dir" && starter == StartCommand::RedisServer)
        };
        let mut left = Vec::new();
        let mut rest = arguments.iter().peekable();
        while let Some(word) = rest.next() {
            let Some(mut line) =
                word.to_str().and_then(Line::of_flag).filter(|it| !is_ours(&it.name))
            else {
                left.push(word.clone());
                continue;
            };

            // A directive may have several values, so take arguments up to the next flag.
            while let Some(value) = rest.next_if(|next| match next.as_encoded_bytes() {
                [b'-', b'-', ..] => false,
                // ACL rules such as `-flushall` begin with a dash.
                _ if line.name == "user" => true,
                // This looks like a short flag, so take it only if a value is still missing.
                [b'-', letter, ..] if letter.is_ascii_alphabetic() => line.values.is_empty(),
                // Never take `-` or `*.conf` as an additional value. Otherwise an ignored flag
                // could swallow the configuration file, and with it the password.
                word => line.values.is_empty() || word != b"-" && !word.ends_with(b".conf"),
            }) {
                let value = value.to_str().ok_or_else(|| line.error("it is not UTF-8"))?;
                line.values.push(value.to_owned());
            }
            taken.flag_lines.push(line);
        }
        Ok((left, taken))
    }

    /// Reads the directives from `files` and the environment, then appends those from flags.
    /// `find_variable` returns the name and value of the environment variable for a directive.
    pub(crate) fn read<'a>(
        &mut self,
        files: impl Iterator<Item = &'a Path>,
        find_variable: impl Fn(&str) -> Option<(&'a str, &'a OsStr)>,
    ) -> Result {
        let variable = |name: &str| {
            let (variable, value) = find_variable(name)?;
            Line::new(name, vec![value.to_string_lossy().into_owned()], Some(variable.to_owned()))
        };
        self.has_key_variable = find_variable("key-file").is_some();
        self.has_protected_mode_variable = find_variable("protected-mode").is_some();
        // This variable holds the container image's default, so it comes first and a file overrides
        // it.
        variable("protected-mode").into_iter().try_for_each(|line| self.add(line, 0))?;
        for file in files {
            if piped::is_piped(file) {
                let inherited = find_variable(piped::OPTION).map(|(_, text)| text);
                let text =
                    piped::read(file, inherited).map_err(|it| unreadable_file_error(file, &it))?;
                self.add_text(file, text.as_encoded_bytes(), 0)?;
                self.piped = Some(text);
            } else {
                self.read_file(file, 0)?;
                self.config_file = std::path::absolute(file).ok();
            }
        }
        let typed = std::mem::take(&mut self.flag_lines);
        variable("requirepass").into_iter().chain(typed).try_for_each(|line| self.add(line, 0))
    }

    fn read_file(&mut self, path: &Path, depth: usize) -> Result {
        let text = text_file::read_decoded(path).map_err(|it| unreadable_file_error(path, &it))?;
        self.add_text(path, text.as_bytes(), depth)
    }

    fn add_text(&mut self, path: &Path, text: &[u8], depth: usize) -> Result {
        self.has_file = true;
        for (number, text) in (1..).zip(text.split(|byte| *byte == b'\n')) {
            if let Some(line) =
                Line::parse_file_line(text, &format!("{}, line {number}", path.display()))?
            {
                self.add(line, depth)?;
            }
        }
        Ok(())
    }

    /// Validates and records a directive, or reads the files that it names if it is an `include`.
    /// `depth` is the number of `include` directives that led to this line.
    fn add(&mut self, mut line: Line, depth: usize) -> Result {
        if !line.check(&mut self.warnings)? {
            return Ok(());
        }
        if line.name != "include" {
            self.lines.push(line);
            return Ok(());
        }
        if depth == MAX_INCLUDE_DEPTH {
            return Err(line.error("the files include each other"));
        }
        self.has_file = true;
        self.expand_include(&line)?.iter().try_for_each(|it| self.read_file(it, depth + 1))
    }

    /// Returns the files that an `include` directive names, sorted by name. A wildcard may match no
    /// files.
    fn expand_include(&self, include: &Line) -> Result<Vec<PathBuf>> {
        let named = include.value();
        if !named.contains(['*', '?', '[']) || self.path(named).exists() {
            return Ok(vec![self.path(named)]);
        }
        let pattern =
            Path::new(&Pattern::escape(self.value("dir").unwrap_or_default())).join(named);
        // Wildcards skip hidden files, because editors leave hidden copies.
        let options = MatchOptions { require_literal_leading_dot: true, ..MatchOptions::new() };
        let found = glob::glob_with(&pattern.to_string_lossy(), options)
            .map_err(|it| include.error(it.msg))?;
        // An unreadable directory is an error: a file in it may set the password.
        let paths = found.map(|path| path.map_err(|it| include.error(&it.to_string())));
        paths.filter(|path| !path.as_ref().is_ok_and(|it| it.is_dir())).collect()
    }

    fn lines_named(&self, name: &str) -> impl Iterator<Item = &Line> {
        self.lines.iter().filter(move |it| it.name == name)
    }

    /// Returns the last line with this directive, which overrides earlier ones.
    fn get(&self, name: &str) -> Option<&Line> {
        self.lines_named(name).last()
    }

    /// Returns a directive's value, or `None` if it is missing or empty.
    fn value(&self, name: &str) -> Option<&str> {
        self.get(name).map(Line::value).filter(|it| !it.is_empty())
    }

    fn is_yes(&self, name: &str) -> Option<bool> {
        self.get(name).map(|it| it.shown == "yes")
    }

    /// Resolves a path against `dir`, because Redis makes that its working directory.
    fn path(&self, path: &str) -> PathBuf {
        Path::new(self.value("dir").unwrap_or_default()).join(path)
    }
}

fn unreadable_file_error(path: &Path, error: &std::io::Error) -> Error {
    Error(format!("{}: {error}; specify the path of a readable redis.conf", path.display()))
}

/// Returns whether the file given by `--config` is a redis.conf. The extension is not enough,
/// because the TOML file may also be named `*.conf`.
pub(crate) fn is_redis_conf(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "conf")
        && text_file::read_decoded(path).is_ok_and(|text| toml::de::DeTable::parse(&text).is_err())
}
