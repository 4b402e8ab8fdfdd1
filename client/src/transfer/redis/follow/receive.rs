//! The replica that the Redis sees. It fills the backlog, and never waits for the cluster.
//!
//! Its offset moves only at the end of a unit. So after a broken link, it asks for a `MULTI` from its
//! beginning, and gets no command twice.

use std::convert::Infallible;
use std::time::Duration;

use base::os::time::unix_ms;
use model::commands::replication::{Translator, may_be_expiry};
use model::limits::MAX_TRANSACTION_BYTES;
use tokio::io::{AsyncBufRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::time::{Instant, sleep};

use super::backlog::Unit;
use super::shared::{Event, Shared};
use super::wire::{Wire, garbage};
use crate::connection::protocol::put_redis_command;
use crate::transfer::redis::link::SourceError;
use crate::transfer::redis::report::CopyError;

/// After a diskless snapshot, the Redis waits for an acknowledgement before it sends commands.
const ACKNOWLEDGE_EVERY: Duration = Duration::from_millis(100);

/// The Redis keeps only a mebibyte of missed writes by default, so it is asked again soon.
const RECONNECT_AFTER: Duration = Duration::from_millis(100);

const GIVE_UP_AFTER: Duration = Duration::from_secs(5 * 60);

/// Each snapshot costs the Redis a fork.
const MAX_SNAPSHOTS: u32 = 4;

const BUFFER_BYTES: usize = 256 * 1024;

pub(super) const NEEDED_RIGHTS: &str = "to be followed, it must allow the user +psync +replconf \
    +info +@read +@connection ~*. Otherwise stop the writers, and leave out --follow";

struct Replica<'a> {
    shared: &'a Shared,
    /// The end of the last unit in the backlog. `None` without a whole snapshot.
    offset: Option<u64>,
    /// As it was at that offset.
    translator: Translator,
    snapshots: u32,
    /// When the last unit has come.
    heard: Instant,
    lost: Option<Instant>,
}

/// Receives until that is impossible.
pub(super) async fn receive(shared: &Shared) -> Result<Infallible, CopyError> {
    let translator = Translator::new(shared.url.db);
    let heard = Instant::now();
    let mut replica = Replica { shared, offset: None, translator, snapshots: 0, heard, lost: None };
    loop {
        let Err(error) = replica.use_one_link().await;
        let CopyError::Source(broken @ SourceError::Connection(_)) = &error else {
            return Err(error);
        };
        if replica.lost.is_none() {
            shared.tell(Event::LinkLost(broken.clone()));
        }
        if replica.lost.get_or_insert_with(Instant::now).elapsed() > GIVE_UP_AFTER {
            return Err(error);
        }
        sleep(RECONNECT_AFTER).await;
    }
}

impl Replica<'_> {
    async fn use_one_link(&mut self) -> Result<Infallible, CopyError> {
        let mut link = self.shared.connect().await?;
        // Only Valkey knows `version`. Without it, it cannot send the expiries of fields.
        for line in ["REPLCONF capa eof capa psync2", "REPLCONF version 9.0.0"] {
            link.ask_line(line).await?;
        }
        let history = self.shared.state.borrow().history.clone();
        match history.zip(self.offset) {
            Some((id, at)) => {
                link.push(&[b"PSYNC", id.as_bytes(), (at + 1).to_string().as_bytes()]);
            }
            None => link.push(&[b"PSYNC", b"?", b"-1"]),
        }
        link.send().await?;
        let (input, output) = tokio::io::split(link.into_stream());
        let mut wire = Wire::new(BufReader::with_capacity(BUFFER_BYTES, input));
        wire.offset = self.synchronize(&mut wire).await?;
        self.offset = Some(wire.offset);
        let gap_ms = self.heard.elapsed().as_millis() as u64;
        let shared = self.shared;
        shared.state.send_modify(|state| state.longest_gap_ms = state.longest_gap_ms.max(gap_ms));
        tokio::select! {
            Err(error) = self.take_units(&mut wire) => Err(error),
            Err(error) = acknowledge(shared, output) => Err(error.into()),
        }
    }

    /// Takes the reply to `PSYNC`. Returns the offset after which the commands begin.
    async fn synchronize(
        &mut self,
        wire: &mut Wire<impl AsyncBufRead + Unpin>,
    ) -> Result<u64, CopyError> {
        let reply = wire.text().await?;
        self.lost = None;
        match (&Vec::from_iter(reply.split(' '))[..], self.offset) {
            (["+CONTINUE", new_id @ ..], Some(offset)) => {
                if let [id] = new_id {
                    self.shared.state.send_modify(|state| state.history = Some((*id).to_owned()));
                }
                self.shared.tell(Event::Resumed);
                Ok(offset)
            }
            (["+FULLRESYNC", id, offset], _) => {
                let offset = offset.parse().ok().filter(|it| *it < 1 << 63).ok_or_else(garbage)?;
                self.begin_anew(id, offset)?;
                self.shared.backlog.begin(wire.snapshot().await?, offset);
                Ok(offset)
            }
            _ => {
                let why = format!("it refuses PSYNC: {}", reply.trim_start_matches('-'));
                Err(SourceError::Refused(format!("{why}; {NEEDED_RIGHTS}")).into())
            }
        }
    }

    fn begin_anew(&mut self, id: &str, offset: u64) -> Result<(), CopyError> {
        // The copy may be the only one that is left, so it is not replaced.
        if self.shared.state.borrow().history.as_ref().is_some_and(|known| known != id) {
            let why = "the Redis was restarted or replaced, and may have lost what the copy has";
            return Err(CopyError::Unfit(why.to_owned()));
        }
        self.snapshots += 1;
        if self.snapshots > MAX_SNAPSHOTS {
            return Err(CopyError::Unfit(format!(
                "the Redis has dropped this replica {MAX_SNAPSHOTS} times: raise its \
                 repl-backlog-size, and its client-output-buffer-limit for replicas"
            )));
        } else if self.snapshots > 1 {
            self.shared.tell(Event::Restarted);
        }
        self.offset = None;
        self.shared.state.send_modify(|state| {
            state.history = Some(id.to_owned());
            state.last_write = offset;
        });
        Ok(())
    }

    async fn take_units(
        &mut self,
        wire: &mut Wire<impl AsyncBufRead + Unpin>,
    ) -> Result<Infallible, CopyError> {
        let too_large = || {
            let most = MAX_TRANSACTION_BYTES >> 20;
            format!("the Redis has run a command or a transaction of more than {most} MiB")
        };
        loop {
            let last_offset = wire.offset + MAX_TRANSACTION_BYTES as u64;
            let mut translator = self.translator;
            let mut commands = Vec::new();
            loop {
                let words = wire.command(last_offset).await?.ok_or_else(too_large);
                let ours = words.and_then(|words| translator.translate(words, unix_ms()));
                commands.extend(ours.map_err(CopyError::Unfit)?);
                if !translator.is_in_multi {
                    break;
                }
            }
            if !commands.iter().all(|(_, words)| may_be_expiry(words)) {
                self.shared.state.send_modify(|state| state.last_write = wire.offset);
            }
            let pushed = self.shared.backlog.push(&Unit { offset: wire.offset, commands });
            pushed.map_err(|error| SourceError::Spool(error.to_string()))?;
            self.translator = translator;
            self.offset = Some(wire.offset);
            self.heard = Instant::now();
        }
    }
}

/// Tells the Redis only of what the cluster has, because its `WAIT` counts this replica.
async fn acknowledge(
    shared: &Shared,
    mut output: impl AsyncWrite + Unpin,
) -> Result<Infallible, SourceError> {
    loop {
        let offset = shared.state.borrow().applied.unwrap_or(0).to_string();
        let mut request = Vec::new();
        put_redis_command(&[b"REPLCONF", b"ACK", offset.as_bytes()], &mut request);
        output.write_all(&request).await?;
        output.flush().await?;
        sleep(ACKNOWLEDGE_EVERY).await;
    }
}
