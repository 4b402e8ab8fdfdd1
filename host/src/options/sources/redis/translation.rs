//! Turns Redis's directives into our options. Where the two differ, the store is never more open than
//! Redis would be.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;

use base::os::systemd;
use model::limits::MAX_LOGIN_BYTES;
use model::settings::directives::catalog::{self, Handling};
use model::settings::directives::syntax::nearest_policy;
use model::settings::{ClusterSettings, PROTECTED_BY_PASSWORD, RedisConf};
use tools::backup::redis_files::{Layout, SavePoint};

use super::super::line::Line;
use super::super::{ADDRESSES, value};
use super::bind::{self, BindAddresses};
use super::{Directive, Directives};
use crate::options::command_line::{DEFAULT_DIR, has_nodes};
use crate::options::{Origin, RawOptions};
use crate::output::{CommandResult, Failure};

/// As in Redis, these end when their directive is gone. A password and TLS do not.
const RESET: [&str; 12] = [
    "also_listen",
    "evict",
    "idle_timeout",
    "max_connections",
    "memory_limit",
    "notify_keyspace_events",
    "plain_port",
    "unix_group",
    "unix_mask",
    "unix_only",
    "unix_plain",
    "unix_socket",
];

const PROTECTED: &str = "protected mode: without a password, only this host is served. Give \
    --requirepass, or --protected-mode no";

struct Translation<'a, 'b> {
    directives: &'a Directives,
    line: &'a mut Line<'b>,
    origins: &'a mut RawOptions,
    /// Whether the directives are a whole configuration, so that Redis's defaults count.
    is_whole: bool,
    resets: Vec<&'static str>,
    /// The directives without effect, by the reason.
    needless: BTreeMap<&'static str, BTreeSet<&'a str>>,
    notes: Vec<String>,
    /// See `for_nodes.rs`.
    for_nodes: String,
}

impl Directives {
    /// Adds the options to a `line` that has those of our own sources, with their `origins`. Returns
    /// notes about what works otherwise than in Redis.
    pub(in crate::options::sources) fn translate(
        &self,
        line: &mut Line<'_>,
        origins: &mut RawOptions,
    ) -> CommandResult<Vec<String>> {
        let is_whole = self.is_server || self.has_file;
        let resets = if is_whole { RESET.to_vec() } else { Vec::new() };
        let (needless, notes) = Default::default();
        let for_nodes = self.for_nodes(!line.has("join"))?.join("\n");
        let mut it = Translation {
            directives: self,
            line,
            origins,
            is_whole,
            resets,
            needless,
            notes,
            for_nodes,
        };
        it.sort_out()?;
        it.files()?;
        it.process()?;
        it.password()?;
        it.ports()?;
        it.addresses()?;
        it.memory()?;
        it.clients()?;
        if is_whole || !RedisConf(&it.for_nodes).rights().is_empty() {
            it.line.add("redis_directives", it.for_nodes.as_ref());
        }
        *it.origins = it.origins.clone().with_resets(&it.resets);
        let needless = it.needless.into_iter().map(|(why, names)| {
            format!("no effect, as {why}: {}", Vec::from_iter(names).join(", "))
        });
        Ok(needless.chain(it.notes).collect())
    }
}

impl Translation<'_, '_> {
    /// Sets an option. Our own sources win, except that a typed directive overrides what is not typed.
    fn set(&mut self, from: &Directive, name: &str, value: impl AsRef<OsStr>) -> CommandResult {
        let option = self.line.option(name).expect("only `up` has directives");
        let value = value::check(option, value.as_ref()).map_err(|why| from.error(&why))?;
        if from.place.is_none() && self.origins.origin(name) != Origin::Default {
            self.line.remove(name);
            for name in ADDRESSES.into_iter().filter(|_| name == "ip").chain([name]) {
                *self.origins = self.origins.clone().with_origin(name, Origin::Typed);
            }
        }
        if self.line.has(name) {
            let long = option.get_long().unwrap_or_default();
            self.notes.push(format!("--{long} overrides Redis's {}", from.name));
        }
        self.set_default(name, value);
        Ok(())
    }

    fn set_default(&mut self, name: &str, value: impl AsRef<OsStr>) {
        if self.line.is_open(name) {
            self.line.add(name, value.as_ref());
        }
    }

    /// Sets an option to the file of a directive, if that names one.
    fn set_file(&mut self, directive: &str, name: &str) -> CommandResult {
        let all = self.directives;
        match all.get(directive) {
            Some(it) if !it.value()?.is_empty() => self.set(it, name, all.path(it.value()?)?),
            _ => Ok(()),
        }
    }

    fn has_value(&self, name: &str) -> bool {
        self.line.values(name).any(|value| !value.is_empty())
    }

    fn has_login(&self) -> bool {
        self.has_value("requirepass")
            || self.has_value("auth_file")
            || ClusterSettings::default().needs_login_by(RedisConf(&self.for_nodes))
    }

    /// Whether our own options choose the address. Protected mode does not limit that.
    fn is_placed(&self) -> bool {
        ["ip", "listen", "join"].iter().any(|name| self.line.has(name))
    }

    fn skip(&mut self, name: &str, why: &'static str) {
        if let Some(directive) = self.directives.get(name) {
            self.needless.entry(why).or_default().insert(&directive.name);
        }
    }

    fn sort_out(&mut self) -> CommandResult {
        for directive in &self.directives.all {
            match catalog::find(&directive.name) {
                Some(Handling::Needless(why)) => self.skip(&directive.name, why),
                Some(Handling::Only(harmless, advice))
                    if !harmless.contains(&&*directive.values.join(" ").to_ascii_lowercase()) =>
                {
                    let why = format!("it does not work here, so remove it. Instead, {advice}");
                    return Err(directive.error(&why));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn files(&mut self) -> CommandResult {
        let all = self.directives;
        let outer = all.path(".")?;
        let inner = all.path(DEFAULT_DIR)?;
        // `store restore` and `store up` put the nodes into the folder itself.
        let is_outer = has_nodes(&outer) && !has_nodes(&inner);
        if self.is_whole && has_nodes(&outer) && !is_outer {
            let inner = inner.display();
            self.notes.push(format!(
                "warning: {inner} is served, and not the store in the folder around it"
            ));
        }
        match all.get("dir") {
            Some(dir) => self.set(dir, "dir", if is_outer { &outer } else { &inner })?,
            None if is_outer && all.is_server => self.set_default("dir", &outer),
            None => {}
        }
        if !self.is_whole {
            catalog::OF_FILES.split(' ').for_each(|name| self.skip(name, catalog::DURABLE));
            return Ok(());
        }
        let name = |directive: &str, default: &str| -> CommandResult<String> {
            Ok(all.value(directive)?.filter(|name| !name.is_empty()).unwrap_or(default).to_owned())
        };
        let layout = Layout {
            dir: std::path::absolute(&outer).unwrap_or(outer),
            dbfilename: name("dbfilename", "dump.rdb")?,
            appendonly: all.get("appendonly").map_or(Ok(false), Directive::is_yes)?,
            appenddirname: name("appenddirname", "appendonlydir")?,
            appendfilename: name("appendfilename", "appendonly.aof")?,
            aof_load_truncated: all
                .get("aof-load-truncated")
                .map_or(Ok(true), Directive::is_yes)?,
            save: self.save_points(),
        };
        let json = serde_json::to_string(&layout);
        self.set_default(
            "redis_files",
            json.map_err(|_| Failure::usage("choose a --dir whose path is UTF-8"))?,
        );
        Ok(())
    }

    /// Each `save` adds its points, and one without any removes those before it.
    fn save_points(&self) -> Option<Vec<SavePoint>> {
        let mut points = None;
        for save in self.directives.all.iter().filter(|it| it.name == "save") {
            let numbers: Vec<u64> = save.words().flat_map(str::parse).collect();
            let points: &mut Vec<SavePoint> = points.get_or_insert_default();
            if numbers.is_empty() {
                points.clear();
            }
            points.extend(
                numbers
                    .as_chunks()
                    .0
                    .iter()
                    .map(|&[seconds, writes]| SavePoint { seconds, writes }),
            );
        }
        points
    }

    fn process(&mut self) -> CommandResult {
        let all = self.directives;
        let detaches = all.get("daemonize").map(Directive::is_yes).transpose()?;
        if all.is_server {
            self.set_default("servers", "1");
            let is_systemd = |it: &str| ["systemd", "auto"].contains(&&*it.to_ascii_lowercase());
            let is_supervised =
                all.value("supervised")?.is_some_and(is_systemd) && systemd::listens();
            // A container ends with its first process.
            if detaches != Some(true) || is_supervised || std::process::id() == 1 {
                self.set_default("foreground", "true");
            }
        }
        match (detaches, self.line.has("foreground")) {
            (Some(true), true) => self.skip("daemonize", "this process stays in the foreground"),
            (Some(false), false) => self.skip("daemonize", "--foreground is not given"),
            _ => {}
        }
        let is_one_process = all.is_server && self.line.values("servers").all(|it| it == "1");
        for (directive, option) in [("pidfile", "redis_pidfile"), ("logfile", "redis_logfile")] {
            match is_one_process || self.line.has("foreground") {
                true => self.set_file(directive, option)?,
                false => self.skip(directive, "each node has its own process"),
            }
        }
        Ok(())
    }

    fn password(&mut self) -> CommandResult {
        let Some(directive) = self.directives.get("requirepass") else { return Ok(()) };
        let password = directive.value()?;
        if self.line.has("auth_file") && !password.is_empty() {
            return Err(directive.error("there is --auth-file: add the user `default` to that"));
        }
        if password.len() + "default".len() >= MAX_LOGIN_BYTES || password.trim_ascii() != password
        {
            return Err(directive.error("choose up to 1000 bytes, without blanks at their ends"));
        }
        self.set(directive, "requirepass", password)
    }

    fn ports(&mut self) -> CommandResult {
        let all = self.directives;
        self.set_file("unixsocket", "unix_socket")?;
        if let Some(mode) = all.get("unixsocketperm").filter(|it| it.values != ["0"]) {
            self.set(mode, "unix_mask", mode.value()?)?;
        }
        if let Some(group) = all.get("unixsocketgroup").filter(|it| it.values != [""]) {
            self.set(group, "unix_group", group.value()?)?;
        }
        if let Some(bind) = all.get("bind").filter(|it| it.words().next().is_none()) {
            return self.close_tcp(bind);
        }
        if let Some(port) = all.get("tls-port").filter(|it| it.values != ["0"]) {
            return self.tls(port).and_then(|()| self.plain());
        }
        for name in ["tls-cert-file", "tls-key-file", "tls-ca-cert-file", "tls-auth-clients"] {
            match all.get(name).filter(|it| it.place.is_none() && all.get("tls-port").is_none()) {
                Some(typed) => return Err(typed.error("TLS also needs --tls-port")),
                None => self.skip(name, "there is no tls-port"),
            }
        }
        // On its own, `--port 0` is memcached's flag, and means any port.
        let is_of_redis = self.is_whole || all.get("unixsocket").is_some();
        match all.get("port") {
            Some(port) if is_of_redis && port.value()?.parse() == Ok(0_u16) => {
                self.close_tcp(port)?;
            }
            Some(port) => self.set(port, "cport", port.value()?)?,
            None if self.is_whole => self.set_default("cport", "6379"),
            None => {}
        }
        Ok(())
    }

    /// Commands of `store` still need a TCP port. It is at 127.0.0.1, and takes only the cluster key.
    fn close_tcp(&mut self, by: &Directive) -> CommandResult {
        if !self.has_value("unix_socket") {
            return Err(
                by.error("no client could connect: give a port and an address, or unixsocket")
            );
        }
        self.set_default("unix_only", "true");
        self.set_default("cport", "0");
        Ok(())
    }

    /// As in Redis, only `tls-port` has TLS.
    fn plain(&mut self) -> CommandResult {
        if self.directives.value("unixsocket")?.is_some_and(|path| !path.is_empty()) {
            self.set_default("unix_plain", "true");
        }
        let given = self.directives.get("port");
        let port = given.map_or(Ok(if self.is_whole { "6379" } else { "0" }), Directive::value)?;
        if port == "0" || self.line.values("cport").any(|with_tls| with_tls == port) {
            return Ok(());
        }
        if self.has_value("tls_client_ca")
            && !self.has_login()
            && (given.is_none() || self.is_placed())
        {
            self.notes.push(format!("port {port} is not served, as anybody would get in there: --plain-port {port} opens it"));
            return Ok(());
        }
        self.notes
            .push(format!("port {port} is served without TLS, as by Redis: port 0 closes it"));
        match given {
            Some(given) => self.set(given, "plain_port", port)?,
            None => self.set_default("plain_port", format!("-{port}")),
        }
        Ok(())
    }

    fn tls(&mut self, port: &Directive) -> CommandResult {
        let all = self.directives;
        self.set(port, "cport", port.value()?)?;
        self.set_file("tls-cert-file", "tls_cert")?;
        self.set_file("tls-key-file", "tls_key")?;
        if !self.has_value("tls_cert") || !self.has_value("tls_key") {
            return Err(port.error("it needs tls-cert-file and tls-key-file"));
        }
        if let Some(clients) = all.get("tls-auth-clients")
            && (clients.value()?.eq_ignore_ascii_case("optional") || !clients.is_yes()?)
        {
            self.skip("tls-ca-cert-file", "clients need no certificates");
            self.set_default("tls_client_ca", "");
            return Ok(());
        }
        self.set_file("tls-ca-cert-file", "tls_client_ca")?;
        match self.has_value("tls_client_ca") {
            true => Ok(()),
            false => Err(port.error("it needs tls-ca-cert-file, or tls-auth-clients no")),
        }
    }

    fn addresses(&mut self) -> CommandResult {
        let all = self.directives;
        let bind = all.get("bind");
        let mode = all.get("protected-mode");
        let is_protected = mode.map_or(Ok(true), Directive::is_yes)?;
        if bind.is_none() && !self.is_whole {
            if is_protected {
                self.skip("protected-mode", "--ip and --listen choose who is served");
            }
            return Ok(());
        }
        if is_protected && self.has_login() {
            self.for_nodes += &format!("\n{PROTECTED_BY_PASSWORD} yes");
        }
        self.resets.push("listen");
        let is_placed = self.is_placed();
        if self.line.values("unix_only").any(|it| it == "true") {
            if !is_placed {
                self.set_default("ip", "127.0.0.1");
            }
            return Ok(());
        }
        let mut addresses = match bind {
            Some(bind) => BindAddresses::parse(bind.words()).map_err(|why| bind.error(&why))?,
            None if is_placed && is_protected => return Ok(()),
            None => BindAddresses::parse(bind::DEFAULT).map_err(Failure::usage)?,
        };
        if is_protected && !self.has_login() && addresses.are_reachable() {
            if let Some(bind) = bind.filter(|_| is_placed && !addresses.first.is_loopback()) {
                return Err(bind.error(PROTECTED));
            }
            self.notes.push(PROTECTED.to_owned());
            addresses = addresses.local();
        }
        let name = if addresses.first.is_unspecified() { "listen" } else { "ip" };
        let first = addresses.first.to_string();
        match bind {
            Some(bind) => self.set(bind, name, &first)?,
            None => self.set_default(name, &first),
        }
        let is_overridden = self.line.values(name).any(|given| *given != *first);
        if let Some(further) = addresses.also_listen().filter(|_| !is_overridden) {
            self.set_default("also_listen", further);
        }
        Ok(())
    }

    fn memory(&mut self) -> CommandResult {
        let all = self.directives;
        if let Some(limit) = all.get("maxmemory") {
            // For Redis, a number counts bytes, and only `kb`, `mb` and `gb` are powers of 1024.
            let text = limit.value()?.to_ascii_lowercase();
            let (digits, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
            let unit = match unit {
                _ if digits.is_empty() => None,
                "" => Some("b"),
                "k" => Some("000b"),
                "m" => Some("000000b"),
                "g" => Some("000000000b"),
                "b" | "kb" | "mb" | "gb" => Some(unit),
                _ => None,
            };
            let unit = unit.ok_or_else(|| limit.error("write it like 256mb or 2gb"))?;
            self.set(limit, "memory_limit", format!("{digits}{unit}"))?;
        }
        let Some(policy) = all.get("maxmemory-policy") else { return Ok(()) };
        let asked = policy.value()?.to_ascii_lowercase();
        let nearest = nearest_policy(&asked);
        let is_limit = |it: &OsStr| base::input::memory_limit(&it.to_string_lossy()) != Ok(0);
        if nearest.ends_with("-lru") && !self.line.values("memory_limit").any(is_limit) {
            self.skip("maxmemory-policy", "there is no maxmemory");
            return Ok(());
        }
        if nearest != asked {
            self.notes.push(format!("maxmemory-policy {asked} works as {nearest}"));
        }
        self.set(policy, "evict", nearest)
    }

    fn clients(&mut self) -> CommandResult {
        let all = self.directives;
        // As an option, the empty value would undo a client's CONFIG SET.
        if let Some(events) = all.get("notify-keyspace-events").filter(|it| it.values != [""]) {
            self.set(events, "notify_keyspace_events", events.value()?)?;
        }
        if let Some(most) = all.get("maxclients") {
            self.set(most, "max_connections", most.value()?)?;
        }
        if let Some(seconds) = all.get("timeout") {
            self.set(seconds, "idle_timeout", format!("{}s", seconds.value()?))?;
        }
        match all.get("hide-user-data-from-log") {
            Some(hides) if hides.is_yes()? => self.set(hides, "log_slow", "0"),
            _ => Ok(()),
        }
    }
}
