//! Executes the single-request commands and prints their results.
//!
//! These are the commands in [`Request`], such as `get`, `set` and `stats`. Both the command line
//! and `client shell` run them through an [`Executor`].

use std::ffi::OsString;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use base::input::expiry::Expiry;
use client_core::api::cluster::Outcome;
use client_core::connection::protocol::check_key;
use client_core::error::Error;
use model::limits::DEFAULT_MAX_VALUE_BYTES;
use model::operation::{Delta, StoreVerb};
use serde_json::{Map, Value as Json};
use tokio::time::sleep;

use super::collection::Printer;
use super::console::Console;
use super::database::{Database, Hit, missing_keys, not_a_string_error};
use super::exit::{REFUSED, SUCCESS, Stop, refusal};
use super::request::{Request, StatsArgs, StoreArgs, Style, ValueArgs, bytes};
use super::text::{ItemLine, display_bytes, is_plain_text};
use crate::transfer::lines;

/// Runs requests and prints their results.
pub(super) struct Executor<'a, 'b> {
    pub(super) database: Database,
    pub(super) console: &'a mut Console<'b>,
    /// Whether to print results as JSON objects, one per line.
    pub(super) json: bool,
    /// Whether standard input carries commands, in which case `-` is an ordinary value.
    pub(super) is_shell: bool,
}

impl Executor<'_, '_> {
    /// Runs a request, prints its result and returns the exit code.
    pub(super) async fn run(&mut self, request: &Request) -> Result<u8, Stop> {
        match self.execute(request).await {
            Err(Stop::Store(Error::TooLarge { bytes, .. })) => {
                // An appended value may be too large only in combination with the existing value,
                // so name the limit only if the value alone exceeds it.
                let limit = self.value_limit().await.filter(|limit| bytes > *limit);
                Err(Error::TooLarge { bytes, limit }.into())
            }
            result => result,
        }
    }

    /// Returns the store's value size limit, if the store reports it. The client's own limit is
    /// only an upper bound.
    async fn value_limit(&self) -> Option<usize> {
        let settings = self.database.cluster.stats("settings").await.ok()?;
        settings.iter().find(|(name, _)| name == "item_size_max")?.1.parse().ok()
    }

    /// Checks the store by reading a key, and returns the server that replied and the round-trip
    /// time. A user restricted to a prefix may not read the default key, so this falls back to
    /// `DBSIZE`, which such a user may run. That command also checks the shard that `--shard` names.
    async fn ping(&self, key: Option<&OsString>) -> Result<(SocketAddr, Duration), Stop> {
        let cluster = &self.database.cluster;
        if !cluster.is_pinned() {
            match cluster.ping(key.map_or_else(|| b"ping".to_vec(), bytes)).await {
                Err(Error::ClientError(_)) if key.is_none() => {}
                answer => return Ok(answer?),
            }
        }
        // The first request may have to connect, so measure the second one.
        cluster.command(["DBSIZE"]).await?;
        let began = Instant::now();
        cluster.command(["DBSIZE"]).await?;
        let server = cluster.connected_to().ok_or_else(|| refusal("the connection was closed"))?;
        Ok((server, began.elapsed()))
    }

    async fn execute(&mut self, request: &Request) -> Result<u8, Stop> {
        let cluster = self.database.cluster.clone();
        match request {
            Request::Get(args) | Request::Gets(args) => {
                let keys = args.keys();
                let with_tokens = matches!(request, Request::Gets(_));
                self.check_style(&keys, args.style)?;
                let hits = self.database.get(&keys, with_tokens).await?;
                self.print_hits(&keys, &hits, args.style, with_tokens).await
            }
            Request::Gat(args) => {
                let keys: Vec<_> = args.keys.iter().map(bytes).collect();
                self.check_style(&keys, args.style)?;
                let exptime = self.exptime(args.exptime)?;
                let hits = self.database.gat(&keys, exptime).await?;
                self.print_hits(&keys, &hits, args.style, false).await
            }
            Request::Set(args) => self.store(StoreVerb::Set, args).await,
            Request::Add(args) => self.store(StoreVerb::Add, args).await,
            Request::Replace(args) => self.store(StoreVerb::Replace, args).await,
            Request::Append(args) => self.store(StoreVerb::APPEND, args).await,
            Request::Prepend(args) => self.store(StoreVerb::PREPEND, args).await,
            Request::Cas(args) => {
                let key = bytes(&args.key);
                let verb = StoreVerb::Cas(args.token);
                self.store_value(verb, &key, args.value.as_ref(), &args.with).await
            }
            Request::Delete(args) if args.prefix().is_some() => {
                self.delete_prefix(&args.prefix().unwrap_or_default()).await
            }
            Request::List(args) => self.list(args).await,
            Request::Flush(args) => self.flush(args).await,
            Request::Delete(args) => {
                let key = args.key();
                let existed = self.database.delete(&key).await?;
                self.print_found(&key, existed, "deleted", "Deleted")
            }
            Request::Touch(args) => {
                let key = bytes(&args.key);
                let exptime = self.exptime(args.exptime)?;
                let existed = self.database.touch(&key, exptime).await?;
                self.print_found(&key, existed, "touched", "Touched")
            }
            Request::Ttl { key } => self.ttl(&bytes(key)).await,
            Request::Incr(args) => {
                let key = bytes(&args.key);
                let number = self.database.incr_or_decr(&key, Delta::Incr(args.delta)).await?;
                self.print_number(&key, number)
            }
            Request::Decr(args) => {
                let key = bytes(&args.key);
                let number = self.database.incr_or_decr(&key, Delta::Decr(args.delta)).await?;
                self.print_number(&key, number)
            }
            Request::Stats(args) => self.stats(args).await,
            Request::Version => {
                let version = cluster.version().await?;
                self.print(&version, || [("version", version.as_str().into())])
            }
            Request::Ping { key } => {
                let (server, took) = self.ping(key.as_ref()).await?;
                let server = client_core::connection::unix_socket::shown(server);
                let text = format!("{server} answers in {:.2} ms", took.as_secs_f64() * 1000.0);
                let took_us = took.as_micros() as u64;
                self.print(text, || [("server", server.into()), ("us", took_us.into())])
            }
        }
    }

    /// Returns the expiry time in protocol form, printing a warning if its meaning may surprise the
    /// user.
    pub(super) fn exptime(&mut self, expiry: Expiry) -> io::Result<i64> {
        self.console.warn(expiry.warning)?;
        Ok(expiry.exptime)
    }

    async fn ttl(&mut self, key: &[u8]) -> Result<u8, Stop> {
        let Some(ttl) = self.database.ttl(key).await? else {
            return self.print_found(key, false, "", "");
        };
        // Print at least 1, because 0 would mean "never" if it were reused as an expiry time.
        let seconds = ttl.map(|ttl| ttl.as_secs().max(1));
        let text = seconds.map_or_else(|| "never".to_owned(), |seconds| seconds.to_string());
        self.print(text, || [lines::key_member(key), ("ttl", seconds.into())])
    }

    async fn store(&mut self, verb: StoreVerb, args: &StoreArgs) -> Result<u8, Stop> {
        self.store_value(verb, &args.key(), args.value(), &args.with).await
    }

    /// Runs a storage command and prints its outcome. `value_arg` is the value as given on the
    /// command line, if any.
    async fn store_value(
        &mut self,
        verb: StoreVerb,
        key: &[u8],
        value_arg: Option<&OsString>,
        options: &ValueArgs,
    ) -> Result<u8, Stop> {
        let Some(value) = self.read_value(value_arg, options)? else {
            let limit = self.value_limit().await;
            let limit = limit.unwrap_or(self.database.cluster.options().max_value_bytes);
            let why = format!("it has more than {limit} bytes; store it in parts");
            writeln!(self.console.stderr, "Error: the value is too large: {why}")?;
            return Ok(REFUSED);
        };
        // Outside database 0, values are stored with transactions, which allow larger values.
        // Enforce the item size limit here, so that all databases behave alike.
        if self.database.selected.is_some_and(|db| db != 0)
            && value.len() > DEFAULT_MAX_VALUE_BYTES
            && let Some(limit) = self.value_limit().await.filter(|limit| value.len() > *limit)
        {
            return Err(Error::TooLarge { bytes: value.len(), limit: Some(limit) }.into());
        }
        let exptime = self.exptime(options.exptime)?;
        let outcome = match self.database.store(verb, key, options.flags, exptime, &value).await {
            // Outside database 0, an oversized value shows up as a rejected transaction.
            Err(Stop::Store(Error::ClientError(why))) => {
                return Err(Stop::Store(match self.value_limit().await {
                    Some(limit) if value.len() > limit => {
                        Error::TooLarge { bytes: value.len(), limit: Some(limit) }
                    }
                    _ => Error::ClientError(why),
                }));
            }
            outcome => outcome?,
        };
        let name = key.escape_ascii();
        match (outcome, verb) {
            (Outcome::Stored, _) => self.print_outcome(key, "stored", SUCCESS, "Success"),
            (Outcome::NotStored, StoreVerb::Add) => {
                let text = format!("not stored: `{name}` exists already");
                self.print_outcome(key, "not_stored", REFUSED, text)
            }
            (Outcome::NotStored, _) => {
                let text = format!("not stored: there is no `{name}`");
                self.print_outcome(key, "not_stored", REFUSED, text)
            }
            (Outcome::Exists, _) => {
                let why = "was changed since that token; `gets` prints the new one";
                self.print_outcome(key, "exists", REFUSED, format!("not stored: `{name}` {why}"))
            }
            (Outcome::NotFound, _) => self.print_found(key, false, "", ""),
        }
    }

    /// Reads the value from the command line, a file or standard input. Returns `None` if a stream
    /// exceeds the limit; its size is then unknown, because it may never end.
    pub(super) fn read_value(
        &mut self,
        value_arg: Option<&OsString>,
        options: &ValueArgs,
    ) -> Result<Option<Vec<u8>>, Stop> {
        let limit = self.database.cluster.options().max_value_bytes;
        let mut value = Vec::new();
        let mut read = |input: &mut dyn Read| input.take(limit as u64 + 1).read_to_end(&mut value);
        match (&options.file, value_arg) {
            (Some(path), _) => {
                let file_error = |error| Stop::Usage(format!("{}: {error}", path.display()));
                let mut file = File::open(path).map_err(file_error)?;
                let bytes =
                    file.metadata().map_err(file_error)?.len().try_into().unwrap_or(usize::MAX);
                if bytes > limit {
                    return Err(Error::TooLarge { bytes, limit: None }.into());
                }
                read(&mut file).map_err(file_error)?
            }
            (None, Some(dash)) if dash == "-" && !self.is_shell => read(&mut self.console.stdin)?,
            (None, value_arg) => return Ok(Some(value_arg.map_or_default(bytes))),
        };
        Ok((value.len() <= limit).then_some(value))
    }

    /// Prints one result as `text`, or with `--json` as an object with these members.
    pub(super) fn print<const N: usize>(
        &mut self,
        text: impl Display,
        members: impl FnOnce() -> [(&'static str, Json); N],
    ) -> Result<u8, Stop> {
        let out = &mut self.console.stdout;
        match self.json {
            false => writeln!(out, "{text}")?,
            true => {
                let members = members().into_iter().map(|(name, value)| (name.to_owned(), value));
                writeln!(out, "{}", Json::Object(members.collect()))?;
            }
        }
        Ok(SUCCESS)
    }

    /// Prints the outcome for `key`. Without `--json`, negative outcomes go to standard error.
    fn print_outcome(
        &mut self,
        key: &[u8],
        outcome: &'static str,
        code: u8,
        text: impl Display,
    ) -> Result<u8, Stop> {
        if code == SUCCESS || self.json {
            self.print(text, || [lines::key_member(key), ("outcome", outcome.into())])?;
        } else {
            writeln!(self.console.stderr, "{text}")?;
        }
        Ok(code)
    }

    /// Prints `outcome` or `text` if the key existed, and "not found" otherwise.
    fn print_found(
        &mut self,
        key: &[u8],
        existed: bool,
        outcome: &'static str,
        text: &str,
    ) -> Result<u8, Stop> {
        match existed {
            true => self.print_outcome(key, outcome, SUCCESS, text),
            false => {
                let text = format!("not found: {}", key.escape_ascii());
                self.print_outcome(key, "not_found", REFUSED, text)
            }
        }
    }

    fn print_number(&mut self, key: &[u8], number: Option<u64>) -> Result<u8, Stop> {
        match number {
            Some(number) => {
                self.print(number, || [lines::key_member(key), ("number", number.into())])
            }
            None => {
                let text = "not found: set the key to a number first, or use Redis's INCR and \
                         DECR, which start from 0";
                self.print_outcome(key, "not_found", REFUSED, text)
            }
        }
    }

    fn check_style(&self, keys: &[Vec<u8>], style: Style) -> Result<(), Stop> {
        if style.value_only && (keys.len() != 1 || self.json) {
            let why = "--value-only takes exactly one key, and no --json";
            return Err(Stop::Usage(why.into()));
        }
        Ok(())
    }

    async fn print_hits(
        &mut self,
        keys: &[Vec<u8>],
        hits: &[Hit],
        style: Style,
        with_tokens: bool,
    ) -> Result<u8, Stop> {
        for (key, found) in hits {
            let out = &mut *self.console.stdout;
            let token = with_tokens.then_some(found.token);
            match found.value() {
                Some(_) if self.json => ItemLine::from_item(key, found, token).write(out)?,
                Some(value) => print_string(key, token, value, style, out)?,
                None if style.value_only => return Err(not_a_string_error(key, &found.content)),
                None => {
                    let printer = Printer { json: self.json, with_tokens, console: self.console };
                    printer.print_collection(&self.database, key, found).await?;
                }
            }
        }
        let missing = missing_keys(keys, hits);
        for key in &missing {
            writeln!(self.console.stderr, "not found: {}", key.escape_ascii())?;
        }
        Ok(if missing.is_empty() { SUCCESS } else { REFUSED })
    }

    async fn stats(&mut self, args: &StatsArgs) -> Result<u8, Stop> {
        let what = args.what.join(" ");
        let mut previous = self.database.cluster.stats(&what).await?;
        self.print_stats(&previous)?;
        while let Some(every) = args.watch {
            self.console.stdout.flush()?;
            sleep(every).await;
            let current = self.database.cluster.stats(&what).await?;
            let changed: Vec<_> =
                current.iter().filter(|stat| !previous.contains(stat)).cloned().collect();
            if !self.json {
                writeln!(self.console.stdout)?;
            }
            self.print_stats(&changed)?;
            previous = current;
        }
        Ok(SUCCESS)
    }

    fn print_stats(&mut self, stats: &[(String, String)]) -> io::Result<()> {
        let out = &mut self.console.stdout;
        if self.json {
            let number = |text: &str| text.parse::<u64>().map_or_else(|_| text.into(), Json::from);
            let members = stats.iter().map(|(name, value)| (name.clone(), number(value)));
            return writeln!(out, "{}", Json::Object(members.collect::<Map<_, _>>()));
        }
        stats.iter().try_for_each(|(name, value)| writeln!(out, "{name} {value}"))
    }
}

fn print_string(
    key: &[u8],
    token: Option<u64>,
    value: &[u8],
    style: Style,
    out: &mut dyn Write,
) -> io::Result<()> {
    if style.value_only {
        return out.write_all(value);
    }
    match check_key(key).is_ok() || style.raw {
        true => out.write_all(key)?,
        false => out.write_all(display_bytes(key).as_bytes())?,
    }
    out.write_all(b" ")?;
    if let Some(token) = token {
        write!(out, "{token} ")?;
    }
    match is_plain_text(value) || style.raw {
        true => out.write_all(value)?,
        false => write!(out, "{}", value.escape_ascii())?,
    }
    out.write_all(b"\n")
}
