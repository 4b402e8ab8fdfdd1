//! Carries out the commands that *cover* several shards without naming keys: those for all keys of
//! a spread database, and those for state of which each shard has a copy.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use base::os::sync::locked;
use frontend::FinishedBatch;
use model::commands::Spec;
use model::operation::{Operation, Outcome};
use model::request::{AckFormat, Request};
use model::response::{Refusal, Response};
use model::shards::{ShardId, Slots};
use model::transaction::{Reply, Transaction};
use protocol::memcached::parse_refusal_line;

use super::Shards;
use super::plan::Spanning;
use super::task::{Answer, Ending, Running, all};

/// How long a repeated count of replicas lets the followers catch up.
const REPLICA_DELAY: Duration = Duration::from_millis(20);

/// How long `INFO` waits for the key counts of another shard, and how long it does if the client has
/// asked for just these.
const INFO_TIMEOUT: Duration = Duration::from_millis(500);
const KEYSPACE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the opening of a session waits for the slowest shard, if another has opened it.
const SESSION_TIMEOUT: Duration = Duration::from_millis(500);

impl<S: Shards> Running<'_, S> {
    /// Returns the first request's lone command, as a transaction with a packed reply.
    fn command(&self) -> Option<(&'static str, Transaction)> {
        let transaction = self.batch.requests[0].transaction()?;
        let args = transaction.lone_command()?;
        Some((Spec::of(args)?.name, transaction.with_command(&Vec::from_iter(args)).ok()?))
    }

    /// Sends each part, and returns the shards' answers.
    async fn ask(&mut self, parts: Vec<(ShardId, u64, Request)>) -> Vec<(ShardId, Answer)> {
        let send = |(shard, version, request)| (shard, self.send(shard, version, request));
        let (shards, sent): (Vec<_>, Vec<_>) = parts.into_iter().map(send).unzip();
        let answers = all(sent).await.into_iter().map(|finished| {
            match matches!(finished.requests[..], [Request::Write { .. }]) {
                true => answer_of_write(finished),
                false => self.answer_of(finished),
            }
        });
        shards.into_iter().zip(answers).collect()
    }

    /// Carries out a command for all keys of database 0, or for [everything](Spanning::Everything).
    pub(super) async fn cover(&mut self, spanning: Spanning) -> Ending {
        let slots =
            if spanning == Spanning::Everything { Slots::all() } else { Slots::of_database(0) };
        match (self.command(), &self.batch.requests[0]) {
            (Some((name, read)), _) if !read.writes() => self.read_all(name, &read, &slots).await,
            (Some((_, write)), _) => self.write_all(write.into(), slots).await,
            (None, Request::Write { operation, .. }) => {
                let write =
                    Request::Write { operation: operation.clone(), confirm: AckFormat::Outcome };
                self.write_all(write, slots).await
            }
            (None, _) => Ending::Dropped,
        }
    }

    /// Combines the replies of all owners of `slots`. If any owner's layout has changed, the read
    /// starts again, so that it sees each slot exactly once.
    async fn read_all(&mut self, name: &str, read: &Transaction, slots: &Slots) -> Ending {
        let Some(owners) = self.directory.owners_of(slots) else { return Ending::GivenBack };
        // A log index is valid on one shard only. Count the replicas that have each shard's newest
        // entry instead.
        let is_count = name == "replicas.count";
        let counting = |args: &[&[u8]]| read.with_command(args).ok().filter(|_| is_count);
        let first = counting(&[name.as_bytes()]).unwrap_or_else(|| read.clone());
        let parts =
            Vec::from_iter(owners.iter().map(|(it, _)| (it.id, it.version, first.clone().into())));
        let mut answers = self.ask(parts).await;
        if is_count && read.lone_command().is_some_and(|args| args.len() > 1) {
            let again = answers.iter().filter_map(|(shard, answer)| {
                let Answer::Replied(Reply::Array(parts)) = answer else { return None };
                let Some(Reply::Integer(index)) = parts.first() else { return None };
                Some((
                    *shard,
                    0,
                    counting(&[name.as_bytes(), index.to_string().as_bytes()])?.into(),
                ))
            });
            let again = Vec::from_iter(again);
            if again.len() == answers.len() {
                self.shards.sleep(REPLICA_DELAY).await;
                answers = self.ask(again).await;
            }
        }
        self.combine(name, answers, false).await
    }

    /// Sends `write` to the owners of `slots`, until each slot's owner has carried it out.
    async fn write_all(&mut self, write: Request, mut slots: Slots) -> Ending {
        let count = slots.count();
        loop {
            let directory = self.directory.clone();
            let owners = directory.owners_of(&slots).unwrap_or_default();
            let parts = owners.iter().map(|(it, _)| (it.id, it.version, write.clone())).collect();
            let mut failure = (directory.own(), Answer::GivenBack);
            for ((shard, answer), (_, share)) in self.ask(parts).await.into_iter().zip(&owners) {
                match answer {
                    Answer::Replied(reply) if !reply.is_error() => slots = &slots - share,
                    _ if answer.is_worse_than(&failure.1) => failure = (shard, answer),
                    _ => {}
                }
            }
            if slots.is_empty() {
                return self.confirm_write();
            }
            if let Some(ending) = self.handle_failure(failure, slots.count() < count).await {
                return ending;
            }
        }
    }

    /// Answers the first request, a flush or the opening of a session, which has succeeded.
    fn confirm_write(&mut self) -> Ending {
        let Request::Write { operation, .. } = &self.batch.requests[0] else {
            return self.reply(Reply::OK);
        };
        let is_session = matches!(operation, Operation::OpenSession(_));
        let outcome = if is_session { Outcome::Opened } else { Outcome::Flushed };
        self.keep_first(1);
        self.batch.responder(0).send(Response::Written { outcome, cas: None, item: None });
        Ending::Answered
    }

    /// Carries out a command on every shard. This shard comes first, so that a command with wrong
    /// arguments changes nothing.
    pub(super) async fn broadcast(&mut self) -> Ending {
        let Some((name, command)) = self.command() else { return Ending::Dropped };
        let own = self.directory.own();
        let others = self.directory.shards().iter().filter(|shard| shard.id != own);
        if command.writes() && others.clone().any(|shard| !shard.is_serving) {
            return Ending::GivenBack;
        }
        let mut pending = Vec::from_iter(others.map(|shard| (shard.id, 0, command.clone().into())));
        if !command.writes() {
            pending.insert(0, (own, 0, command.clone().into()));
            let mut answers = self.ask(pending).await;
            if name == "script|exists" {
                self.share_scripts(&command, &mut answers);
            }
            return self.combine(name, answers, false).await;
        }

        let mut answers = self.ask(vec![(own, 0, command.into())]).await;
        let has_effects = answers.iter().all(|(_, answer)| answer.is_success());
        if has_effects && name == "script|flush" {
            locked(&self.forwarder.scripts).clear();
        }
        while has_effects && !pending.is_empty() {
            let (mut again, done): (Vec<_>, Vec<_>) =
                self.ask(pending.clone()).await.into_iter().partition(|it| it.1.is_transient());
            answers.extend(done);
            pending.retain(|(shard, ..)| again.iter().any(|(other, _)| other == shard));
            if !pending.is_empty() && !self.wait(true).await {
                answers.append(&mut again);
                break;
            }
        }
        self.combine(name, answers, has_effects).await
    }

    /// Amends the answers to `SCRIPT EXISTS`: a script that one shard has exists on all of them if this
    /// load balancer [supplies its source](super::scripts).
    fn share_scripts(&self, command: &Transaction, answers: &mut [(ShardId, Answer)]) {
        let mut lists = Vec::from_iter(answers.iter_mut().filter_map(|(_, answer)| match answer {
            Answer::Replied(Reply::Array(found)) => Some(found),
            Answer::Replied(_) | Answer::Refused(_) | Answer::GivenBack => None,
        }));
        let scripts = locked(&self.forwarder.scripts);
        for (at, sha) in command.lone_command().into_iter().flatten().skip(2).enumerate() {
            if scripts.contains(sha)
                && lists.iter().any(|it| it.get(at) == Some(&Reply::Integer(1)))
            {
                lists
                    .iter_mut()
                    .filter_map(|it| it.get_mut(at))
                    .for_each(|it| *it = Reply::Integer(1));
            }
        }
    }

    /// Answers the command `name`, given the answers of all shards.
    async fn combine(
        &mut self,
        name: &str,
        answers: Vec<(ShardId, Answer)>,
        has_effects: bool,
    ) -> Ending {
        let (succeeded, failed): (Vec<_>, Vec<_>) =
            answers.into_iter().partition(|(_, answer)| answer.is_success());
        // Only the shard that runs the script kills it. The others report that they are not busy.
        let is_idle = |answer: &Answer| matches!(answer, Answer::Replied(Reply::Error(text)) if text.starts_with(b"NOTBUSY"));
        let needs_all = !name.ends_with("|kill") || succeeded.is_empty();
        if let Some((shard, failure)) = failed.into_iter().min_by_key(|it| is_idle(&it.1))
            && needs_all
        {
            return match has_effects {
                true => self.fail_in_part(shard, failure),
                false => {
                    self.handle_failure((shard, failure), false).await.unwrap_or(Ending::GivenBack)
                }
            };
        }
        let replies = succeeded.into_iter().filter_map(|(_, answer)| match answer {
            Answer::Replied(reply) => Some(reply),
            Answer::Refused(_) | Answer::GivenBack => None,
        });
        let mut replies = Vec::from_iter(replies);
        if name == "randomkey" {
            replies.retain(|key| *key != Reply::Nil);
            let chosen = self.shards.now().subsec_micros() as usize;
            replies.drain(..chosen.checked_rem(replies.len()).unwrap_or(0));
        }
        let combined = replies.into_iter().reduce(|one, other| merge(name, one, other));
        self.reply(combined.unwrap_or(Reply::Nil))
    }

    /// Opens a client's session at the shards that reply in time. At any other shard, the client later
    /// learns that the session is unknown, and opens a new one.
    pub(super) async fn open_session(&mut self) -> Ending {
        let own = self.directory.own();
        let serving = self.directory.shards().iter().filter(|shard| shard.is_serving);
        let mut shards = Vec::from_iter(serving.map(|shard| shard.id));
        if shards.is_empty() {
            shards.push(own);
        }
        let Request::Write { operation, .. } = &self.batch.requests[0] else {
            return Ending::Dropped;
        };
        let open = Request::Write { operation: operation.clone(), confirm: AckFormat::Outcome };
        let mut sent = Vec::from_iter(shards.iter().map(|id| self.send(*id, 0, open.clone())));
        let (mut answers, mut is_late) = (Vec::new(), false);
        let mut timeout = pin!(self.shards.sleep(SESSION_TIMEOUT));
        poll_fn(|cx| {
            sent.retain_mut(|part| {
                Pin::new(part).poll(cx).map(|it| answers.push(answer_of_write(it))).is_pending()
            });
            is_late = is_late || timeout.as_mut().poll(cx).is_ready();
            let has_enough = sent.is_empty() || (is_late && answers.iter().any(Answer::is_success));
            if has_enough { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        let refusals = answers.iter().filter_map(|answer| match answer {
            Answer::Refused(why) => Some(*why),
            Answer::Replied(_) | Answer::GivenBack => None,
        });
        let is_open = answers.iter().any(Answer::is_success);
        match { refusals }.find(|why| !is_open || *why == Refusal::TooManySessions) {
            Some(why) => self.refuse(why),
            None if is_open => self.confirm_write(),
            None => Ending::GivenBack,
        }
    }

    /// Carries out `INFO` on this shard, and adds the other shards' keys to its section `keyspace`.
    /// Shards that do not reply in time are left out and counted, because libraries need `INFO` to
    /// connect.
    pub(super) async fn info(&mut self) -> Ending {
        const HEADING: &str = "# Keyspace\r\n";
        let Some((_, command)) = self.command() else { return Ending::Dropped };
        let own = self.directory.own();
        let text = match self.ask(vec![(own, 0, command.clone().into())]).await.pop() {
            Some((_, Answer::Replied(Reply::Text(text) | Reply::Bulk(text)))) => text,
            Some(failure) => {
                return self.handle_failure(failure, false).await.unwrap_or(Ending::GivenBack);
            }
            None => return Ending::Dropped,
        };
        let text = String::from_utf8_lossy(&text);
        let (Some((before, rest)), Ok(keyspace)) =
            (text.split_once(HEADING), command.with_command(&[b"info", b"keyspace"]))
        else {
            return self.reply(Reply::Text(text.into_owned().into()));
        };

        let others = self.directory.shards().iter().filter(|it| it.id != own && it.is_serving);
        let timeout = if before.is_empty() { KEYSPACE_TIMEOUT } else { INFO_TIMEOUT };
        let sent = others.map(|shard| {
            let (part, finished) = self.batch.part(vec![keyspace.clone().into()], 0);
            self.shards.send(shard.id, part.with_time_limit(timeout));
            finished
        });
        let own_bytes =
            rest.split_inclusive('\n').take_while(|it| it.starts_with("db")).map(str::len);
        let (own_lines, after) = rest.split_at(own_bytes.sum());
        let (mut lines, mut missing) = (own_lines.to_owned(), self.directory.shards().len() - 1);
        for finished in all(sent.collect()).await {
            if let Answer::Replied(Reply::Text(text) | Reply::Bulk(text)) = self.answer_of(finished)
            {
                lines.push_str(&String::from_utf8_lossy(&text));
                missing -= 1;
            }
        }
        let mut text = format!("{before}{HEADING}{}{after}", sum_keyspace(&lines));
        if missing > 0 {
            _ = write!(text, "\r\n# Shards\r\nkeyspace_missing_shards:{missing}\r\n");
        }
        self.reply(Reply::Text(text.into()))
    }
}

impl Answer {
    fn is_success(&self) -> bool {
        matches!(self, Answer::Replied(reply) if !reply.is_error())
    }
}

/// Interprets a part with one memcached write.
fn answer_of_write(finished: FinishedBatch) -> Answer {
    if !finished.complete {
        return Answer::Refused(Refusal::OutcomeUnknown);
    }
    let line = finished.out.into_text();
    parse_refusal_line(line.trim_ascii_end()).map_or(Answer::Replied(Reply::OK), Answer::Refused)
}

/// Merges the replies of two shards to the command `name`.
fn merge(name: &str, one: Reply, other: Reply) -> Reply {
    match (name, one, other) {
        ("keys" | "indoubt|list", Reply::Array(mut all), Reply::Array(more)) => {
            all.extend(more);
            Reply::Array(all)
        }
        (
            "script|exists" | "waitaof" | "replicas.count",
            Reply::Array(one),
            Reply::Array(other),
        ) => Reply::Array(one.into_iter().zip(other).map(|(a, b)| merge("wait", a, b)).collect()),
        ("wait", Reply::Integer(one), Reply::Integer(other)) => Reply::Integer(one.min(other)),
        (
            "dbsize" | "indoubt|count" | "indoubt|drop" | "indoubt|return",
            Reply::Integer(one),
            Reply::Integer(other),
        ) => Reply::Integer(one + other),
        (_, first, _) => first,
    }
}

/// Adds up the lines of `INFO keyspace` that are about the same database.
fn sum_keyspace(lines: &str) -> String {
    // The numbers of keys, of expiring keys and of hashes with expiring fields, and the total TTL.
    let mut databases = BTreeMap::<u8, [u128; 4]>::new();
    for (db, fields) in lines.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':')) {
        let mut numbers = fields.split(',').map(|field| field.split_once('=')?.1.parse().ok());
        let [keys, expiring, ttl_ms, hashes] =
            [(); 4].map(|()| numbers.next().flatten().unwrap_or(0));
        let sums = databases.entry(db.parse().unwrap_or(0)).or_default();
        for (sum, number) in sums.iter_mut().zip([keys, expiring, hashes, ttl_ms * expiring]) {
            *sum += number;
        }
    }
    let mut text = String::new();
    for (db, [keys, expiring, hashes, total_ms]) in databases {
        let ttl_ms = total_ms.checked_div(expiring).unwrap_or(0);
        _ = write!(
            text,
            "db{db}:keys={keys},expires={expiring},avg_ttl={ttl_ms},subexpiry={hashes}\r\n"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyspace_lines_of_one_database_are_added_up() {
        let lines = "db0:keys=3,expires=1,avg_ttl=100,subexpiry=0\r\n\
                     db10:keys=1,expires=0,avg_ttl=0,subexpiry=1\r\n# Keyspace\r\n\
                     db0:keys=4,expires=3,avg_ttl=500,subexpiry=2\r\n\
                     db2:keys=5,expires=0,avg_ttl=0,subexpiry=0\r\n";
        let expected = "db0:keys=7,expires=4,avg_ttl=400,subexpiry=2\r\n\
                        db2:keys=5,expires=0,avg_ttl=0,subexpiry=0\r\n\
                        db10:keys=1,expires=0,avg_ttl=0,subexpiry=1\r\n";
        assert_eq!(sum_keyspace(lines), expected);
    }
}
