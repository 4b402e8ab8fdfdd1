//! Translates Redis directives into options of `store`. Where the two differ, the store never
//! allows more access than Redis would.
//!
//! The entry point is [`Directives::translate`], which runs after all other sources of options have
//! been read. The directives are a *complete configuration* if the command is `redis-server` or a
//! redis.conf was given. Redis's defaults, such as port 6379, apply only in that case.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use base::os::systemd;
use model::item::DATABASES;
use model::limits::MAX_LOGIN_BYTES;
use model::settings::directives::{self, DURABLE, Effect, Syntax};
use model::settings::{ClusterSettings, PROTECTED_BY_PASSWORD, RedisConf};
use tools::backup::redis_files::{Layout, SavePoint};

use super::bind::{self, BindAddresses};
use super::line::Line;
use super::{Directives, RedisConfig};
use crate::commands::StartCommand;
use crate::config::Config;
use crate::error::{Error, Result};
use crate::key::{Definition, Origin};
use crate::options::*;
use crate::values::{DEFAULT_DIR, has_nodes};

/// The note for a start that serves no other machine because of protected mode.
pub const PROTECTED_MODE_MESSAGE: &str = "protected mode: without a password, only this host is served. Give \
                         --requirepass, or --protected-mode no";

struct Translation<'a> {
    directives: &'a Directives,
    starter: StartCommand,
    options: &'a mut Config,
    redis: RedisConfig,
    /// Whether the directives are a complete configuration, in which case Redis's defaults apply.
    is_complete_config: bool,
    /// The directives without effect, grouped by the reason.
    ignored: BTreeMap<&'static str, BTreeSet<&'a str>>,
    notes: Vec<String>,
    /// The directives that are passed on to the nodes, one per line: see `for_nodes.rs`.
    for_nodes: String,
}

impl Directives {
    /// Adds the translated directives to `options`, which already holds the values from the flags,
    /// environment variables and TOML file of `store`. Adds a message to `notes` for each
    /// difference from Redis.
    pub(crate) fn translate(
        &self,
        starter: StartCommand,
        options: &mut Config,
        is_demo: bool,
        notes: &mut Vec<String>,
    ) -> Result<RedisConfig> {
        notes.extend_from_slice(&self.warnings);
        let mut it = Translation {
            directives: self,
            starter,
            options,
            redis: RedisConfig {
                config_file: self.config_file.clone(),
                piped: self.piped.clone(),
                ..RedisConfig::default()
            },
            is_complete_config: starter == StartCommand::RedisServer || self.has_file,
            ignored: BTreeMap::new(),
            notes: Vec::new(),
            for_nodes: self.for_nodes(notes)?.join("\n"),
        };
        it.translate_simple_directives()?;
        it.translate_files()?;
        it.translate_process(is_demo)?;
        it.translate_password()?;
        it.translate_ports()?;
        it.translate_addresses()?;
        it.translate_keyspace()?;
        for (why, names) in it.ignored {
            notes.push(format!("no effect, as {why}: {}", Vec::from_iter(names).join(", ")));
        }
        notes.extend(it.notes);
        let is_needed = it.is_complete_config
            || it.redis.is_protected
            || self.get("protected-mode").is_some_and(|it| it.location.is_none())
            || !RedisConf(&it.for_nodes).rights().is_empty();
        Ok(RedisConfig { directives: is_needed.then_some(it.for_nodes), ..it.redis })
    }
}

impl Translation<'_> {
    /// Sets an option from the directive `from`. If a flag of `store` has already set the option,
    /// the flag wins. If an environment variable or the TOML file has set it, the directive wins
    /// only if it was given on the command line.
    fn set(&mut self, from: &Line, option: &Definition, value: impl AsRef<OsStr>) -> Result {
        let value = option.parse(value.as_ref(), Origin::Redis).map_err(|why| from.error(&why))?;
        match self.options.values.get(option.name) {
            Some(own) if own.origin == Origin::CommandLine || from.location.is_some() => {
                self.notes.push(format!("--{} overrides Redis's {}", option.name, from.name));
            }
            _ => drop(self.options.values.insert(option.name, value)),
        }
        Ok(())
    }

    fn set_default(&mut self, option: &Definition, value: impl AsRef<OsStr>) -> Result {
        match self.options.values.contains_key(option.name) {
            true => Ok(()),
            false => self
                .options
                .parse(option, value, Origin::Redis)
                .map_err(|why| Error(format!("--{}: {why}", option.name))),
        }
    }

    /// Sets an option to the path given by `directive`, unless that is missing or empty.
    fn set_file(&mut self, directive: &str, option: &Definition) -> Result {
        match self.directives.get(directive).filter(|it| !it.value().is_empty()) {
            Some(line) => self.set(line, option, self.directives.path(line.value())),
            None => Ok(()),
        }
    }

    fn has_login(&self) -> bool {
        self.directives.value("requirepass").is_some()
            || self.options.get(AUTH_FILE).is_some()
            || ClusterSettings::default().needs_login_by(RedisConf(&self.for_nodes))
    }

    /// Returns whether `--ip`, `--listen` or `--join` determines the address. The nodes listen on
    /// such an address even in protected mode, and reject the clients of other machines there.
    fn has_explicit_address(&self) -> bool {
        self.options.is_set(IP) || self.options.is_set(LISTEN) || self.options.is_set(JOIN)
    }

    fn ignore(&mut self, name: &str, why: &'static str) {
        if let Some(line) = self.directives.get(name) {
            self.ignored.entry(why).or_default().insert(&line.name);
        }
    }

    /// Translates the directives that need no special handling beyond their row in the directive
    /// table.
    fn translate_simple_directives(&mut self) -> Result {
        if self.is_complete_config {
            self.options.resets.extend(ALL.iter().filter(|it| it.follows_redis).map(|it| it.name));
        }
        for row in directives::ALL {
            if let Effect::Ignored(why) = row.effect {
                row.names().for_each(|name| self.ignore(name, why));
            }
            let Some((line, option)) = self.directives.get(row.name).zip(row.option.and_then(find))
            else {
                continue;
            };
            match row.syntax {
                Syntax::Path => self.set_file(row.name, option)?,
                Syntax::Bytes => self.set(line, option, format!("{}b", line.shown))?,
                Syntax::Seconds => self.set(line, option, format!("{}s", line.shown))?,
                Syntax::List => self.set(line, option, &line.shown)?,
                // A text directive that has its default value is treated as unset.
                Syntax::Text if line.value() == row.default => {}
                _ => self.set(line, option, line.value())?,
            }
        }
        Ok(())
    }

    /// Chooses the data directory from Redis's `dir`. For a complete configuration, also records
    /// which RDB and AOF files Redis would use.
    fn translate_files(&mut self) -> Result {
        let all = self.directives;
        // Collecting the components drops a trailing `.`, which would show in messages.
        let outer = PathBuf::from_iter(all.path(".").components());
        let inner = all.path(DEFAULT_DIR);

        // The data directory is normally `inner`, a subdirectory of Redis's `dir`. However,
        // `store restore` and `store up` put the nodes directly into `dir`, which is `outer`.
        let is_outer =
            (has_nodes(&outer) || self.joins_with_key_in(&outer, &inner)) && !has_nodes(&inner);
        if self.is_complete_config && has_nodes(&outer) && !is_outer {
            let inner = inner.display();
            self.notes.push(format!(
                "warning: {inner} is served, not the store in the directory that contains it"
            ));
        }
        match all.get("dir") {
            Some(dir) => self.set(dir, &DIR, if is_outer { &outer } else { &inner })?,
            None if is_outer && self.starter == StartCommand::RedisServer => {
                self.set_default(&DIR, &outer)?;
            }
            None => {}
        }

        // RDB and AOF files are used only with a complete configuration.
        if !self.is_complete_config {
            let names =
                "aof-load-truncated appenddirname appendfilename appendonly dbfilename save";
            names.split(' ').for_each(|name| self.ignore(name, DURABLE));
            return Ok(());
        }
        let dir = std::path::absolute(&outer).unwrap_or(outer);
        dir.to_str().ok_or_else(|| Error("choose a --dir whose path is UTF-8".to_owned()))?;
        let name =
            |directive: &str, default: &str| all.value(directive).unwrap_or(default).to_owned();
        self.redis.files = Some(Layout {
            dir,
            dbfilename: name("dbfilename", "dump.rdb"),
            appendonly: all.is_yes("appendonly").unwrap_or(false),
            appenddirname: name("appenddirname", "appendonlydir"),
            appendfilename: name("appendfilename", "appendonly.aof"),
            aof_load_truncated: all.is_yes("aof-load-truncated").unwrap_or(true),
            skips_checksum: all.is_yes("rdbchecksum") == Some(false),
            skips_unsupported: self.options.get(SKIP_UNSUPPORTED),
            databases: all.value("databases").and_then(|it| it.parse().ok()).unwrap_or(16),
            save: RedisConf(&self.for_nodes).get("save").map(SavePoint::parse_list),
            rename_command: Vec::from_iter(
                RedisConf(&self.for_nodes).all("rename-command").map(str::to_owned),
            ),
        });
        Ok(())
    }

    /// Returns whether this host joins a cluster whose key was copied directly into Redis's `dir`,
    /// as happens on the other hosts after a restore. In that case `dir` itself is the data
    /// directory.
    fn joins_with_key_in(&self, dir: &Path, default_data_dir: &Path) -> bool {
        let has_key = |dir: &Path| dir.join("cluster.key").exists();
        self.options.is_set(JOIN)
            && self.directives.get("dir").is_some()
            && !self.directives.has_key_variable
            && has_key(dir)
            && !has_key(default_data_dir)
    }

    /// Translates the directives about the process itself: whether it moves into the background,
    /// its pid file and its log.
    fn translate_process(&mut self, is_demo: bool) -> Result {
        let all = self.directives;
        let detaches = all.is_yes("daemonize");
        if self.starter == StartCommand::RedisServer {
            self.set_default(&SERVERS, "1")?;
            self.redis.is_one_process = self.options.given(SERVERS) == Some(1) && !is_demo;
            let is_systemd = |it: &Line| ["systemd", "auto"].contains(&&*it.shown);
            let is_supervised =
                all.get("supervised").is_some_and(is_systemd) && systemd::is_supervised();
            // Process 1 never detaches, because a container ends with its first process.
            if !is_demo && (detaches != Some(true) || is_supervised || std::process::id() == 1) {
                self.options.set(FOREGROUND, true);
            }
            self.redis.detaches = !is_demo && !self.options.get(FOREGROUND);
        }

        // Report a `daemonize` that is not obeyed.
        match (detaches, self.options.get(FOREGROUND)) {
            (Some(true), true) => self.ignore("daemonize", "this process stays in the foreground"),
            (Some(false), false) => self.ignore("daemonize", "--foreground is not given"),
            _ => {}
        }

        // These files belong to the process that supervises the nodes, if there is one.
        let own_files = ["pidfile", "logfile"];
        if self.redis.detaches || self.options.get(FOREGROUND) {
            [self.redis.pidfile, self.redis.logfile] =
                own_files.map(|name| all.value(name).map(|it| all.path(it)));
        } else {
            own_files.iter().for_each(|name| self.ignore(name, "each node has its own process"));
        }
        Ok(())
    }

    fn translate_password(&mut self) -> Result {
        let Some(line) = self.directives.get("requirepass") else { return Ok(()) };
        let password = line.value();
        if self.options.is_set(AUTH_FILE) && !password.is_empty() {
            return Err(
                line.error("--auth-file is also given: add the user `default` to that file")
            );
        }
        if password.len() + "default".len() >= MAX_LOGIN_BYTES || password.trim_ascii() != password
        {
            return Err(line.error("choose up to 1000 bytes, without leading or trailing spaces"));
        }
        if password.contains(char::is_control) {
            return Err(line.error("it contains a line break or another control character"));
        }
        self.redis.password = (!self.options.is_set(AUTH_FILE)).then(|| password.to_owned());
        Ok(())
    }

    /// Translates `port` and the TLS directives. An empty `bind` closes TCP to clients.
    fn translate_ports(&mut self) -> Result {
        let all = self.directives;
        if let Some(bind) = all.get("bind").filter(|it| it.shown.is_empty()) {
            return self.close_tcp(bind);
        }
        if let Some(port) = all.get("tls-port").filter(|it| it.value() != "0") {
            return self.enable_tls(port).and_then(|()| self.open_plaintext_listeners());
        }

        // TLS is off. A TLS flag without any `tls-port` is an error, but a line in a file is not.
        for name in ["tls-cert-file", "tls-key-file", "tls-ca-cert-file", "tls-auth-clients"] {
            match all.get(name).filter(|it| it.location.is_none() && all.get("tls-port").is_none())
            {
                Some(typed) => return Err(typed.error("TLS also needs --tls-port")),
                None => self.ignore(name, "there is no tls-port"),
            }
        }
        // `--port 0` closes TCP only in a complete Redis configuration, or together with
        // `unixsocket`. Otherwise it is memcached's flag, and means any free port.
        let is_of_redis = self.is_complete_config || all.get("unixsocket").is_some();
        match all.get("port") {
            Some(port) if is_of_redis && port.value().parse() == Ok(0_u16) => self.close_tcp(port),
            Some(port) => self.set(port, &CPORT, port.value()),
            None if self.is_complete_config => self.set_default(&CPORT, "6379"),
            None => Ok(()),
        }
    }

    /// Closes TCP to clients. The commands of `store` still need a TCP port, so one stays open on
    /// 127.0.0.1 and accepts only the cluster key.
    fn close_tcp(&mut self, by: &Line) -> Result {
        if self.options.get(UNIX_SOCKET).is_none() {
            return Err(
                by.error("no client could connect: give a port and an address, or unixsocket")
            );
        }
        self.set_default(&UNIX_ONLY, "true")?;
        self.set_default(&CPORT, "0")
    }

    /// Opens `port` and the Unix socket without TLS. As in Redis, only `tls-port` has TLS.
    fn open_plaintext_listeners(&mut self) -> Result {
        if self.directives.value("unixsocket").is_some() {
            self.set_default(&UNIX_PLAIN, "true")?;
        }
        let given = self.directives.get("port");
        let port = given.map_or(if self.is_complete_config { "6379" } else { "0" }, Line::value);
        if port == "0" || port.parse().ok() == self.options.given(CPORT) {
            return Ok(());
        }

        // If client certificates are the only authentication, a port without TLS would bypass it.
        if self.options.get(TLS_CLIENT_CA).is_some()
            && !self.has_login()
            && (given.is_none() || self.has_explicit_address())
        {
            self.notes.push(format!(
                "port {port} is not served, because anyone could connect to it: \
                     --plain-port {port} opens it"
            ));
            return Ok(());
        }

        // The leading dash makes the default port optional: the node starts even if it is in use.
        match given {
            Some(given) => self.set(given, &PLAIN_PORT, port),
            None => self.set_default(&PLAIN_PORT, format!("-{port}")),
        }
    }

    /// Enables TLS at the port given by the `tls-port` directive. As in Redis, clients need
    /// certificates unless `tls-auth-clients` is `no` or `optional`.
    fn enable_tls(&mut self, port: &Line) -> Result {
        self.set(port, &CPORT, port.value())?;
        self.set_file("tls-cert-file", &TLS_CERT)?;
        self.set_file("tls-key-file", &TLS_KEY)?;
        if self.options.access_files().tls.is_none() {
            return Err(port.error("it needs tls-cert-file and tls-key-file"));
        }
        if let Some(clients) = self.directives.get("tls-auth-clients")
            && (clients.value().eq_ignore_ascii_case("optional") || !clients.is_yes()?)
        {
            self.ignore("tls-ca-cert-file", "clients need no certificates");
            return self.set_default(&TLS_CLIENT_CA, "");
        }
        self.set_file("tls-ca-cert-file", &TLS_CLIENT_CA)?;
        match self.options.get(TLS_CLIENT_CA) {
            Some(_) => Ok(()),
            None => Err(port.error("it needs tls-ca-cert-file, or tls-auth-clients no")),
        }
    }

    /// Translates `bind` and `protected-mode` into the addresses to listen on. In protected mode, a
    /// host that requires no login listens only on loopback, unless an option of `store` gives its
    /// address.
    fn translate_addresses(&mut self) -> Result {
        let bind = self.directives.get("bind");
        let given_mode = self.directives.is_yes("protected-mode");
        let is_protected = given_mode.unwrap_or(true);

        // Tell the nodes that protected mode is on, so that each of their ports rejects other
        // machines whenever it requires no login. The mode is on by default only where Redis's
        // defaults apply.
        self.redis.is_protected = given_mode.unwrap_or(self.is_complete_config);
        if self.redis.is_protected {
            self.for_nodes += &format!("\n{PROTECTED_BY_PASSWORD} yes");
        }
        if bind.is_none() && !self.is_complete_config {
            return Ok(());
        }
        self.options.resets.push(LISTEN.name);
        let has_explicit_address = self.has_explicit_address();
        if self.options.get(UNIX_ONLY) {
            return if has_explicit_address { Ok(()) } else { self.set_default(&IP, "127.0.0.1") };
        }
        let mut addresses = match bind {
            Some(bind) => {
                BindAddresses::parse(bind.list_elements()).map_err(|why| bind.error(&why))?
            }
            None => BindAddresses::parse(bind::DEFAULT).map_err(Error)?,
        };
        self.redis.loopback = addresses.loopback();
        // Turning protected mode off must not expose a host without a password at more addresses
        // than the one that it was given. The exception is the container image, whose hosts may be
        // known by an address that they cannot bind.
        let listens_everywhere =
            !is_protected && (self.has_login() || self.directives.has_protected_mode_variable);
        if bind.is_none() && has_explicit_address && !listens_everywhere {
            return Ok(());
        }

        // Without a login, protected mode restricts the addresses to loopback.
        if is_protected && !self.has_login() && addresses.are_reachable() {
            if let Some(bind) =
                bind.filter(|_| has_explicit_address && !addresses.primary.is_loopback())
            {
                return Err(bind.error(PROTECTED_MODE_MESSAGE));
            }
            self.notes.push(PROTECTED_MODE_MESSAGE.to_owned());
            addresses = addresses.restrict_to_loopback();
        }

        // Other hosts cannot connect to a wildcard address, so it sets `--listen` and not `--ip`.
        // The remaining addresses apply only if no other source has overridden the first.
        let key = if addresses.primary.is_unspecified() { LISTEN } else { IP };
        match bind {
            Some(bind) => self.set(bind, &key, addresses.primary.to_string())?,
            None => self.set_default(&key, addresses.primary.to_string())?,
        }
        match addresses.also_listen().filter(|_| self.options.given(key) == Some(addresses.primary))
        {
            Some(further) => self.set_default(&ALSO_LISTEN, further),
            None => Ok(()),
        }
    }

    /// Translates `maxmemory-policy`, and warns if `databases` asks for more than the store has.
    fn translate_keyspace(&mut self) -> Result {
        let exceeds = |it: &&Line| it.value().parse().is_ok_and(|it: u32| it > DATABASES.into());
        if let Some(line) = self.directives.get("databases").filter(exceeds) {
            let why = format!(
                "there are only {DATABASES}, and SELECT of any other database closes the \
                     connection"
            );
            self.notes.push(format!("warning: {}", line.error(&why)));
        }
        match self.directives.get("maxmemory-policy") {
            Some(policy) => self.set(policy, &EVICT, policy.value().to_ascii_lowercase()),
            None => Ok(()),
        }
    }
}
