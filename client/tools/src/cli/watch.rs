//! The `client watch` command, which prints the changes under a prefix or runs a command for each
//! change.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind, Seek, Write};
use std::os::unix::ffi::OsStrExt;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use client_core::api::transaction::{Content, Found};
use client_core::api::watch::{Event, EventId, EventKind, Update, WatchError, WatchOptions};
use nix::sys::memfd::{MFdFlags, memfd_create};
use serde::Serialize;
use tokio::process::Command;

use super::console::Console;
use super::database::Database;
use super::exit::{CANNOT_EXECUTE, COMMAND_NOT_FOUND, REFUSED, SUCCESS, Stop, child_exit_code};
use super::text::{ItemLine, content_text, display_bytes};

/// The reason why the watch ends.
enum End {
    Watch(WatchError),
    Output(io::Error),
    /// The command failed while handling the described event.
    Command(CommandFailure, String),
}

pub(super) async fn run(
    args: &WatchArgs,
    database: &Database,
    json: bool,
    console: &mut Console<'_>,
) -> Result<u8, Stop> {
    let mut watcher = Watcher { args, json, console, printed: None, handled: None };
    let Err(end) = watcher.follow(database).await else { return Ok(SUCCESS) };
    let (code, text) = match end {
        End::Output(error) => return Err(error.into()),
        End::Watch(WatchError::Store(error)) => return Err(error.into()),
        End::Watch(WatchError::TooOld { oldest, .. }) => (
            REFUSED,
            format!(
                "the watch is too old: the history has only the events after {oldest}. \
                     Start again with --list; the setting history-size controls how much \
                     history is kept"
            ),
        ),
        End::Watch(error) => (REFUSED, error.to_string()),
        End::Command(CommandFailure { code, why }, event) => {
            let option = watcher.handled.map_or("--list".to_owned(), |id| format!("--from {id}"));
            (code, format!("{why}, at {event}. To resume from that event, use {option}"))
        }
    };
    writeln!(console.stderr, "Error: {text}")?;
    Ok(code)
}

struct Watcher<'a, 'c> {
    args: &'a WatchArgs,
    json: bool,
    console: &'a mut Console<'c>,
    /// The latest id that the user has been given.
    printed: Option<EventId>,
    /// The position up to which all events have been handled. With `--list`, this is `None` until
    /// all listed items have been handled.
    handled: Option<EventId>,
}

impl Watcher<'_, '_> {
    async fn follow(&mut self, database: &Database) -> Result<(), End> {
        let WatchArgs { prefix, from, list, .. } = self.args;
        let prefix = prefix.as_encoded_bytes();
        let options = match from {
            Some(id) => WatchOptions::after(*id),
            None if *list => WatchOptions::list(),
            None => WatchOptions::now(),
        };
        let options = options.in_database(database.number());
        let mut watch = database.cluster.watch(prefix, options).await.map_err(End::Watch)?;

        // Report the starting position if the user did not choose it or if it is in the future.
        let now = watch.began_at();
        match from {
            Some(id) if *id > now => self.inform(&format!(
                "Warning: {id} is in the future, and nothing is shown until then: the \
                     newest revision is {now}. If the cluster was restored, start again with \
                     --list"
            )),
            None if !*list => self.inform(&format!("watching the changes after revision {now}")),
            _ => {}
        }
        self.handled = (!*list).then_some(from.unwrap_or(now));
        self.printed = self.handled;
        let mut was_stalled = false;
        while let Some(update) = watch.next().await {
            let update = update.map_err(End::Watch)?;

            // Report only the beginning and the end of an outage.
            let is_stalled = matches!(update, Update::Stalled(_));
            match &update {
                Update::Stalled(why) if !was_stalled => {
                    self.inform(&format!("Warning: the watch is stalled, and keeps trying: {why}"));
                }
                _ if was_stalled && !is_stalled => self.inform("the watch has resumed"),
                _ => {}
            }
            was_stalled = is_stalled;
            self.handle_update(&update, prefix).await?;
        }
        Ok(())
    }

    /// Handles each item, event or bookmark in an update.
    async fn handle_update(&mut self, update: &Update, prefix: &[u8]) -> Result<(), End> {
        match update {
            Update::Items(snapshot) => {
                for (key, item) in snapshot.items() {
                    self.handle(Record::from_item(key, item)).await?;
                }
                self.handle(Record::bookmark(EventId::end_of(snapshot.revision()), prefix)).await?;
            }
            Update::Events(events) => {
                for event in events {
                    self.handle(Record::from_event(event)).await?;
                }
            }
            // Print a bookmark so that the last id in the output never becomes too old to resume
            // from, however quiet the prefix is.
            Update::Bookmark(bookmark)
                if bookmark.current_at.is_some()
                    && self.printed < Some(bookmark.at_risk_before) =>
            {
                self.handle(Record::bookmark(bookmark.id, prefix)).await?;
            }
            Update::Bookmark(bookmark) => self.handled = Some(bookmark.id),
            // After `Stalled`, the watch retries by itself.
            _ => {}
        }
        Ok(())
    }

    /// Prints the record or runs the command for it.
    async fn handle(&mut self, record: Record<'_>) -> Result<(), End> {
        if self.args.command.is_empty() {
            self.print(&record).map_err(End::Output)?;
        } else if record.kind.is_some() {
            run_command(&self.args.command, &record, self.json).await.map_err(|failed| {
                End::Command(failed, format!("`{} {}`", record.name(), escape_key(record.key)))
            })?;
        }
        (self.printed, self.handled) = (record.id, record.id);
        Ok(())
    }

    fn print(&mut self, record: &Record<'_>) -> io::Result<()> {
        let line = if self.json { record.json()? } else { record.text() };
        self.console.stdout.write_all(&line)?;
        self.console.stdout.flush()
    }

    fn inform(&mut self, text: &str) {
        // A message that cannot be written is dropped.
        let _ = writeln!(self.console.stderr, "{text}");
    }
}

// The arguments of `client watch`.

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  client watch config/                    prints the changes from now on
  client watch config/ --list --json      first the items, then all changes after them
  client watch config/ --from 41-0        resumes after the last id that it has printed
  client watch config/nginx -- sh -c 'cat > nginx.conf && nginx -s reload'

Each line has an id, an event and a key, such as `41-0 set config/color blue`. The events are set,
deadline, delete, expire, evict, flush and delete-prefix. Listed items have no id. A bookmark is not
an event, but an id to resume after. The watch survives server failures without missing or repeating
events.

COMMAND runs once for each event, one at a time, and nothing else is printed. Its standard
input is the value; for a collection, or with --json, the event as JSON. It gets these variables:
  STORE_WATCH_EVENT   STORE_WATCH_ID     STORE_WATCH_KEY     STORE_WATCH_KEY_BASE64
  STORE_WATCH_TYPE    STORE_WATCH_FLAGS  STORE_WATCH_EXPIRES_MS

Exit codes: 1 if the watch is too old or refused; 3 if the store is not reached at the start; that
of COMMAND if it fails.")]
pub(crate) struct WatchArgs {
    /// Watch the keys that begin with this text, or all keys if it is ''
    pub(crate) prefix: OsString,
    /// Start after this revision, or after the event with this id [default: now]
    #[arg(long, value_name = "REVISION")]
    pub(crate) from: Option<EventId>,
    /// Start by reporting each existing key as a `set` event
    #[arg(long, conflicts_with = "from")]
    pub(crate) list: bool,
    /// A command to run for each event, with its arguments
    #[arg(last = true)]
    pub(crate) command: Vec<OsString>,
}

/// The failure of the command that was run for an event.
#[derive(Debug)]
struct CommandFailure {
    code: u8,
    why: String,
}

/// Runs the command for one record and waits for it to exit.
async fn run_command(
    words: &[OsString],
    record: &Record<'_>,
    json: bool,
) -> Result<(), CommandFailure> {
    let name = words[0].display();
    let status = async {
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).stdin(input(record, json)?);
        for (name, value) in variables(record) {
            match value {
                Some(value) => command.env(name, value),
                // Remove any inherited value, because this process may itself be run by another
                // watch.
                None => command.env_remove(name),
            };
        }
        command.status().await
    };
    match status.await {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(CommandFailure {
            code: child_exit_code(status),
            why: format!("{name} has failed ({status})"),
        }),
        Err(error) => {
            let code = if error.kind() == ErrorKind::NotFound {
                COMMAND_NOT_FOUND
            } else {
                CANNOT_EXECUTE
            };
            Err(CommandFailure { code, why: format!("cannot run {name}: {error}") })
        }
    }
}

/// Returns the command's standard input as an in-memory file. With a pipe, the command would
/// receive a truncated value if this process were killed while writing it.
fn input(record: &Record<'_>, json: bool) -> io::Result<File> {
    let mut file = File::from(memfd_create("event", MFdFlags::MFD_CLOEXEC)?);
    match record.item.map(|item| &item.content) {
        Some(Content::String(value)) if !json => file.write_all(value)?,
        None if !json => {}
        _ => file.write_all(&record.json()?)?,
    }
    file.rewind()?;
    Ok(file)
}

fn variables(record: &Record<'_>) -> [(&'static str, Option<OsString>); 7] {
    let item_type = record.item.map(|item| item.content.type_name());
    // An environment variable cannot contain a zero byte.
    let key = Some(record.key).filter(|key| !key.contains(&0));
    [
        ("STORE_WATCH_EVENT", Some(record.name().into())),
        ("STORE_WATCH_ID", record.id.map(|id| id.to_string().into())),
        ("STORE_WATCH_KEY", key.map(|key| OsStr::from_bytes(key).into())),
        ("STORE_WATCH_KEY_BASE64", Some(STANDARD.encode(record.key).into())),
        ("STORE_WATCH_TYPE", item_type.map(OsString::from)),
        ("STORE_WATCH_FLAGS", record.item.map(|item| item.flags.to_string().into())),
        ("STORE_WATCH_EXPIRES_MS", record.expires_ms().map(|ms| ms.to_string().into())),
    ]
}

/// The contents of one output line.
#[derive(Clone, Copy, Debug)]
struct Record<'a> {
    /// The position to resume after. A listed item has none, because a watch that resumed there
    /// would miss the remaining items.
    id: Option<EventId>,
    /// The kind of event, or `None` for a bookmark.
    kind: Option<EventKind>,
    key: &'a [u8],
    item: Option<&'a Found>,
    expires: Option<SystemTime>,
}

#[derive(Serialize)]
struct JsonRecord<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    event: String,
    #[serde(flatten)]
    line: ItemLine<'a>,
}

impl<'a> Record<'a> {
    fn from_event(event: &'a Event) -> Self {
        let Event { id, kind, key, item, expires, .. } = event;
        Record { id: Some(*id), kind: Some(*kind), key, item: item.as_ref(), expires: *expires }
    }

    fn from_item(key: &'a [u8], item: &'a Found) -> Self {
        Record {
            id: None,
            kind: Some(EventKind::Set),
            key,
            item: Some(item),
            expires: item.expires,
        }
    }

    fn bookmark(id: EventId, prefix: &'a [u8]) -> Self {
        Record { id: Some(id), kind: None, key: prefix, item: None, expires: None }
    }

    fn name(&self) -> String {
        self.kind.map_or_else(|| "bookmark".to_owned(), |kind| kind.to_string())
    }

    /// Returns the expiry time in milliseconds since the Unix epoch.
    fn expires_ms(&self) -> Option<u64> {
        let since = self.expires?.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        since.as_millis().try_into().ok()
    }

    /// Formats the record as a human-readable line, including the newline. The key is escaped to
    /// form a single word.
    fn text(&self) -> Vec<u8> {
        let id = self.id.map_or_else(|| "-".to_owned(), |id| id.to_string());
        let mut words = vec![id, self.name(), escape_key(self.key)];
        match self.item.map(|item| &item.content) {
            Some(content) => words.push(content_text(content)),
            None if self.kind == Some(EventKind::Deadline) => {
                words.push(self.expires_ms().map_or_else(|| "never".into(), |ms| ms.to_string()));
            }
            None => {}
        }
        (words.join(" ") + "\n").into_bytes()
    }

    /// Formats the record as a JSON line, including the newline. The item is in the dump format.
    fn json(&self) -> io::Result<Vec<u8>> {
        let line = match self.item {
            Some(item) => ItemLine::from_item(self.key, item, Some(item.token)),
            None => ItemLine::from_key(self.key),
        };
        let id = self.id.map(|id| id.to_string());
        let line = line.expiring(self.expires_ms());
        let mut json = serde_json::to_vec(&JsonRecord { id, event: self.name(), line })?;
        json.push(b'\n');
        Ok(json)
    }
}

/// Escapes a key so that it forms a single word.
fn escape_key(key: &[u8]) -> String {
    if key.is_empty() { "\"\"".to_owned() } else { display_bytes(key).replace(' ', "\\x20") }
}
