//! Reads the options of one start. A flag wins over an environment variable, and a variable over a
//! configuration file. Between two flags or two files, the store's own wins over Redis's.

mod line;
mod memcached_flags;
mod variables;

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::sync::Arc;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use line::Line;
pub use variables::Variables;

use crate::commands::StartCommand;
use crate::config::Config;
use crate::config_file::ConfigFile;
use crate::error::{Error, Result};
use crate::key::{Definition, NodeKind, Origin, Value};
use crate::options::*;
use crate::record::Record;
use crate::redis::{self, Directives, RedisConfig};
use crate::values::{self, LB_SERVER_PORT};

/// The configuration for the nodes that a command starts.
#[derive(Clone, Default, Debug)]
pub struct HostConfig {
    /// The options of `store`, including those translated from Redis directives.
    pub options: Config,
    /// The Redis directives that have no equivalent option.
    pub redis: RedisConfig,
}

/// A parsed command line of `store`.
#[derive(Debug)]
pub struct Parsed {
    /// The command, if it starts nodes. Only this field tells `redis-server` from `up`, because
    /// `matches` names the subcommand `up` for both.
    pub starter: Option<StartCommand>,
    /// The parsed command and its arguments. The error either reports an invalid flag or holds the
    /// help text.
    pub matches: std::result::Result<ArgMatches, clap::Error>,
    /// The configuration for the nodes. Empty unless the command starts nodes.
    pub host: HostConfig,
    /// Warnings, and notes on behaviour that differs from Redis or memcached.
    pub notes: Vec<String>,
}

/// Returns the arguments after `redis-server`, or `None` if this is not a `redis-server` command
/// line.
pub fn redis_server_args(words: &[OsString]) -> Option<&[OsString]> {
    redis::arguments(words)
}

/// Returns whether the command line runs `store up` or `store redis-server`.
pub fn starts_host(words: &[OsString]) -> bool {
    find_starter(words).is_some_and(|(starter, _)| starter.starts_host())
}

/// Returns the command and the arguments after its name, or `None` if the command line does not
/// start nodes.
fn find_starter(words: &[OsString]) -> Option<(StartCommand, &[OsString])> {
    match redis::arguments(words) {
        Some(arguments) => Some((StartCommand::RedisServer, arguments)),
        None => Some((StartCommand::named(words.get(1)?.to_str()?)?, &words[2..])),
    }
}

/// Parses a command line against the program's `definition`. `redis-server` takes the options of
/// `up`, so its arguments are parsed against the definition of that subcommand.
///
/// # Errors
/// An environment variable, a file, or a memcached or Redis flag is invalid.
pub fn parse(definition: Command, words: Vec<OsString>, variables: &Variables) -> Result<Parsed> {
    let found = find_starter(&words);
    let starter = found.map(|(starter, _)| starter);
    let (mut words, directives) = match found {
        Some((starter, arguments)) if starter.starts_host() => {
            let (left, directives) = Directives::extract_from_args(starter, arguments)?;
            ([vec!["store".into(), "up".into()], left].concat(), directives)
        }
        _ => (words, Directives::default()),
    };

    // Replace memcached's flags, which clap would reject.
    let name = words.get(1).and_then(|word| word.to_str()).unwrap_or_default();
    let mut notes = Vec::new();
    match definition.find_subcommand(name) {
        None => memcached_flags::refuse_without_command(&words)?,
        Some(command) if starter.is_some() => {
            let mut line = Line::read(command, words);
            notes = memcached_flags::translate(&mut line)?;
            words = line.into_args();
        }
        Some(_) => {}
    }
    let matches = definition.try_get_matches_from(words);
    let host = match starter.zip(matches.as_ref().ok().and_then(ArgMatches::subcommand)) {
        Some((starter, (_, flags))) => {
            Sources { starter, flags, variables }.read(directives, &mut notes)?
        }
        None => HostConfig::default(),
    };
    Ok(Parsed { starter, matches, host, notes })
}

/// The flags and environment variables of a command that starts nodes. They may name files that
/// supply more options.
struct Sources<'a> {
    starter: StartCommand,
    flags: &'a ArgMatches,
    variables: &'a Variables,
}

impl Sources<'_> {
    fn read(&self, mut directives: Directives, notes: &mut Vec<String>) -> Result<HostConfig> {
        let mut options = self.options_from_flags()?;
        if options.get(ANNOUNCE) {
            // The command that started this process has already read the variables and files.
            Record::of_notes(self.flags.get_many("note").unwrap_or_default())
                .annotate(&mut options);
            return Ok(HostConfig { options, ..HostConfig::default() });
        }
        notes.extend(self.variables.typo_warnings());

        // Fill in missing options from the environment, then from the TOML file. `--config` may
        // name a redis.conf instead, which is read in the next step.
        let mut named = self.options_file();
        let redis_conf = named.take_if(|it| self.starter.starts_host() && redis::is_redis_conf(it));
        self.fill_missing(&mut options, |option| self.variables.value(option))?;
        if let Some(path) = named.or(self.variables.find("config").map(|(_, it)| Path::new(it))) {
            self.fill_missing_from_file(&mut options, path)?;
        }

        // Only `up` and `redis-server` accept Redis directives.
        let mut redis = RedisConfig::default();
        if self.starter.starts_host() {
            let files = redis_conf.into_iter().chain(self.flag_value("redis_conf").map(Path::new));
            directives.read(files, |name| self.variables.find(name))?;
            let is_demo = self.flag_value("demo").is_some();
            redis = directives.translate(self.starter, &mut options, is_demo, notes)?;
        } else if self.starter != StartCommand::Start
            && self.variables.find("requirepass").is_some()
        {
            let why = "only the up command accepts it: use --auth-file instead";
            return Err(Error(format!("STORE_REQUIREPASS: requirepass: {why}")));
        }
        options.has_complete_environment = options.get(FOREGROUND);
        self.check(&mut options, &redis)?;
        Ok(HostConfig { options, redis })
    }

    /// Returns the raw value of a flag or operand, but only if it was given on the command line.
    fn flag_value(&self, id: &str) -> Option<&OsStr> {
        let raw = self.flags.try_get_raw(id).ok()??.next_back();
        raw.filter(|_| self.flags.value_source(id) == Some(ValueSource::CommandLine))
    }

    fn options_from_flags(&self) -> Result<Config> {
        let mut options = Config::default();
        for option in self.starter.options().filter(|it| self.flag_value(it.name).is_some()) {
            match &Vec::from_iter(self.flags.get_many::<Value>(option.name).unwrap_or_default())[..]
            {
                &[value] => drop(options.values.insert(option.name, value.clone())),
                // A list option was given several times: parse the concatenated lists.
                lists => {
                    let whole = Vec::from_iter(lists.iter().map(|it| &*it.text)).join(",");
                    options.parse(option, whole, Origin::CommandLine)?;
                }
            }
        }
        if self.flag_value("lbip").or(self.flag_value("lbport")).is_some() {
            let host = self.flags.get_one("lbip").map_or("127.0.0.1", String::as_str);
            let port = self.flags.get_one("lbport").copied().unwrap_or(LB_SERVER_PORT);
            options.set_list(JOIN, vec![values::load_balancer(host, port).map_err(Error)?]);
        }
        Ok(options)
    }

    /// Returns the file of options that `--config` names, if any. `store run` also accepts that
    /// flag for the cluster's config.json, in which case this returns `None`.
    fn options_file(&self) -> Option<&Path> {
        let path = Path::new(self.flag_value("config")?);
        let follows_all_paths = || {
            path.extension().is_some_and(|it| it == "toml")
                && self.flags.get_raw("paths").is_some_and(|it| it.len() == 3)
        };
        (self.starter != StartCommand::Run || follows_all_paths()).then_some(path)
    }

    /// Fills in the options that have no value yet from `source`.
    fn fill_missing(
        &self,
        options: &mut Config,
        source: impl Fn(&Definition) -> Result<Option<Value>>,
    ) -> Result {
        for option in self.starter.options().filter(|it| !self.needs_flag(it)) {
            if !options.values.contains_key(option.name) {
                options.values.extend(source(option)?.map(|value| (option.name, value)));
            }
        }
        // A command ignores options that it does not take, except `memory-only`: ignoring it could
        // write secrets to disk.
        if !self.starter.accepts(&MEMORY_ONLY)
            && source(&MEMORY_ONLY)?.is_some_and(|it| it.downcast_ref() == Some(&true))
        {
            let why = "a variable or the file sets memory-only, but the nodes of this command need a disk: \
                       unset it, or use the command redis-server";
            return Err(Error(why.to_owned()));
        }
        Ok(())
    }

    /// Returns whether this command takes the option only as a flag, and not from an environment
    /// variable or a file.
    fn needs_flag(&self, option: &Definition) -> bool {
        option.is_hidden
            || match self.starter {
                // `store start` starts several nodes, and each needs its own ports.
                StartCommand::Start => option.is_exclusive,
                StartCommand::Run => option.name == DEAD_AFTER.name,
                StartCommand::RedisServer | StartCommand::Up | StartCommand::Add(_) => {
                    option.name == FOREGROUND.name
                        && self.flag_value("json").or(self.flag_value("demo")).is_some()
                }
            }
    }

    fn fill_missing_from_file(&self, options: &mut Config, path: &Path) -> Result {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let text = path
            .to_str()
            .ok_or_else(|| Error(format!("{}: choose a path that is UTF-8", path.display())))?;
        options.file_path = Some(text.to_owned());
        if text.is_empty() {
            return Ok(());
        }
        let file = Arc::clone(options.file.insert(Arc::new(ConfigFile::read(&path)?)));
        self.fill_missing(options, |option| {
            let kind = match self.starter {
                StartCommand::Add(kind) => kind,
                StartCommand::RedisServer | StartCommand::Up if option.is_exclusive => {
                    NodeKind::LoadBalancer
                }
                StartCommand::RedisServer
                | StartCommand::Up
                | StartCommand::Run
                | StartCommand::Start => NodeKind::Server,
            };
            file.value(option, Some(kind), true)
        })
    }

    /// Checks the options that require other options, whichever source set them.
    fn check(&self, options: &mut Config, redis: &RedisConfig) -> Result {
        let needs = |one: &str, other: &str| Err(Error(format!("--{one} needs --{other}")));
        if self.starter.starts_host() && !options.get(FOREGROUND) {
            if options.origin(JOIN) != Some(Origin::CommandLine) {
                // A `join` from the file or the environment is meant for `addsrv` and `addlb`.
                options.unset(JOIN);
            } else if !redis.detaches {
                return needs(JOIN.name, FOREGROUND.name);
            }
        }
        if options.get(IDLE_WHEN_REMOVED) && !options.get(FOREGROUND) {
            return needs(IDLE_WHEN_REMOVED.name, FOREGROUND.name);
        }
        if self.flag_value("existing").is_some() && !options.is_set(NAME) {
            return needs("existing", NAME.name);
        }
        options.check_tls()
    }
}
