//! `client watch`: prints the changes of a prefix, or runs a command for each.

mod args;
mod command;
mod record;

use std::io;

use super::console::Console;
use super::database::Database;
use super::exit::{DONE, SAID_NO, Stop};
use crate::api::watch::{EventId, Update, WatchError, WatchOptions};
use command::Failed;
use record::{Record, word};

pub(super) use args::WatchArgs;

/// The reason why the watch ends.
enum End {
    Watch(WatchError),
    Output(io::Error),
    /// With the description of the event.
    Command(Failed, String),
}

pub(super) async fn run(
    args: &WatchArgs,
    database: &Database,
    json: bool,
    console: &mut Console<'_>,
) -> Result<u8, Stop> {
    let mut watcher = Watcher { args, json, console, printed: None, handled: None };
    let Err(end) = watcher.follow(database).await else { return Ok(DONE) };
    let (code, text) = match end {
        End::Output(error) => return Err(error.into()),
        End::Watch(WatchError::Store(error)) => return Err(error.into()),
        End::Watch(WatchError::TooOld { oldest }) => (
            SAID_NO,
            format!(
                "the watch is too old: the history has only the events after {oldest}. Begin again \
                 with --list; the setting history-size says how much is kept"
            ),
        ),
        End::Watch(error) => (SAID_NO, error.to_string()),
        End::Command(Failed { code, why }, event) => {
            let option = watcher.handled.map_or("--list".to_owned(), |id| format!("--from {id}"));
            (code, format!("{why}, at {event}. To go on with that event, use {option}"))
        }
    };
    writeln!(console.stderr, "Error: {text}")?;
    Ok(code)
}

struct Watcher<'a, 'c> {
    args: &'a WatchArgs,
    json: bool,
    console: &'a mut Console<'c>,
    /// The newest id that the user knows.
    printed: Option<EventId>,
    /// All events up to this place are handled. `None` until the listed items are.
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
        let now = watch.began_at();
        match from {
            Some(id) if *id > now => self.say(&format!(
                "Warning: {id} is in the future, and nothing is shown until then: the newest \
                 revision is {now}. If the cluster was restored, begin again with --list"
            )),
            None if !*list => self.say(&format!("watching the changes after revision {now}")),
            _ => {}
        }
        self.handled = (!*list).then_some(from.unwrap_or(now));
        self.printed = self.handled;
        let mut was_stalled = false;
        while let Some(update) = watch.next().await {
            let update = update.map_err(End::Watch)?;
            let is_stalled = matches!(update, Update::Stalled(_));
            match &update {
                Update::Stalled(why) if !was_stalled => {
                    self.say(&format!("Warning: the watch waits, and keeps trying: {why}"));
                }
                _ if was_stalled && !is_stalled => self.say("the watch goes on"),
                _ => {}
            }
            was_stalled = is_stalled;
            self.take(&update, prefix).await?;
        }
        Ok(())
    }

    async fn take(&mut self, update: &Update, prefix: &[u8]) -> Result<(), End> {
        match update {
            Update::Items(snapshot) => {
                for (key, item) in snapshot.items() {
                    self.handle(Record::of_item(key, item)).await?;
                }
                self.handle(Record::bookmark(EventId::end_of(snapshot.revision()), prefix)).await?;
            }
            Update::Events(events) => {
                for event in events {
                    self.handle(Record::of_event(event)).await?;
                }
            }
            // So the last id in the output is not too old, however quiet the prefix is.
            Update::Bookmark(bookmark)
                if bookmark.current_at.is_some()
                    && self.printed < Some(bookmark.at_risk_before) =>
            {
                self.handle(Record::bookmark(bookmark.id, prefix)).await?;
            }
            Update::Bookmark(bookmark) => self.handled = Some(bookmark.id),
            Update::Stalled(_) => {}
        }
        Ok(())
    }

    /// Prints a line, or runs the command.
    async fn handle(&mut self, record: Record<'_>) -> Result<(), End> {
        if self.args.command.is_empty() {
            self.print(&record).map_err(End::Output)?;
        } else if record.kind.is_some() {
            command::run(&self.args.command, &record, self.json).await.map_err(|failed| {
                End::Command(failed, format!("`{} {}`", record.name(), word(record.key)))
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

    fn say(&mut self, text: &str) {
        // A message that cannot be written is dropped.
        let _ = writeln!(self.console.stderr, "{text}");
    }
}
