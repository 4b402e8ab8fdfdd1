//! Tests the oracle on transaction histories that are known to be valid or invalid.

use bytes::BytesMut;
use model::item::{ItemType, Stamp};
use model::transaction::{Edit, Effect, Effects, Flushes, Put, Reply, ReplyShape};
use model::version::NEWEST;
use raft::Body;
use state::command::{self, Payload};
use state::keystore::sessions::Limits;

use crate::history::{Action, History, Key, Op, OpId, Outcome, key_name};
use crate::oracle::audits;
use crate::oracle::witness::{self, Applied};
use crate::transactions::{Command, Test, Transaction, Value, tag};

const ACCOUNTS: [Key; 4] = [101, 107, 113, 119];

/// A history of one client, with its log.
#[derive(Default)]
struct Story {
    history: History,
    log: Vec<Applied>,
    guard: Option<u64>,
}

impl Story {
    /// Adds a transaction with its reply. One with changes gets an entry; `None` removes a key.
    fn add(&mut self, transaction: Transaction, reply: &Reply, changes: &[(Key, Option<&str>)]) {
        let number = self.history.ops.len() as u64;
        let mut encoded = Vec::new();
        reply.encode(&mut encoded);
        if !changes.is_empty() {
            let body = Body::Command(self.payload(&encoded, changes));
            self.log.push(Applied { term: 1, body, moment: 3 * number + 1 });
        }
        self.history.has_wrong_clocks = true;
        self.history.ops.push(Op {
            client: 0,
            batch: number,
            at: 0,
            call: 3 * number,
            ret: Some(3 * number + 2),
            applied_at_ret: self.log.len() as u64,
            hidden_ms: 0,
            action: Action::Transaction(transaction),
            outcome: Outcome::Returned(Value::decode(&encoded).unwrap()),
        });
    }

    fn payload(&self, reply: &[u8], changes: &[(Key, Option<&str>)]) -> Payload {
        let mut packed = Vec::new();
        let mut bytes = BytesMut::new();
        for (token, (key, value)) in (1..).zip(changes) {
            let edit = value.map_or(Edit::Remove, |value| {
                let item_type = ItemType::String;
                let middle = value.as_bytes();
                Edit::Put(Put {
                    deadline_ms: 0,
                    item_type,
                    flags: 0,
                    token,
                    front: 0,
                    back: 0,
                    middle,
                    further: model::transaction::Hunks::NONE,
                })
            });
            Effect { db: 0, key: &key_name(*key), edit }.encode(&mut packed);
        }
        let effects =
            Effects { guard: self.guard, flushes: Flushes::NONE, reply, changes: &packed };
        let stamp = Stamp { clock_ms: 1, offset_ms: 0, version: NEWEST };
        command::Command::new(stamp, None, command::Action::Effects(effects)).encode(&mut bytes);
        Payload(bytes.freeze())
    }

    /// Adds an `EXEC` whose commands have these numbers as their replies.
    fn exec(
        &mut self,
        conditions: &[(Key, Test)],
        commands: &[(Command, i64)],
        changes: &[(Key, Option<&str>)],
    ) {
        let number = self.history.ops.len() as OpId;
        let mut then = vec![Command::Echo(number)];
        let mut replies = vec![Reply::Bulk(tag(number))];
        then.extend(commands.iter().map(|(command, _)| command.clone()));
        replies.extend(commands.iter().map(|(_, reply)| Reply::Integer(*reply)));
        let exec = Transaction {
            conditions: conditions.into(),
            ..Transaction::new(ReplyShape::Exec, then)
        };
        self.add(exec, &Reply::Array(replies), changes);
    }

    /// Moves 5 from the first account to the second, and leaves this much in that.
    fn transfer(&mut self, sum: i64, changes: usize) {
        let [from, to, ..] = ACCOUNTS;
        let commands = [(Command::Increment(from, -5), -sum), (Command::Increment(to, 5), sum)];
        let debit = (-sum).to_string();
        let credit = sum.to_string();
        self.exec(&[], &commands, &[(from, Some(&*debit)), (to, Some(&*credit))][..changes]);
    }

    fn audit(&mut self, first: &str, second: &str) {
        let balances = vec![Reply::bulk(first), Reply::bulk(second), Reply::Nil, Reply::Nil];
        let audit = Transaction::single(Command::MultiGet(ACCOUNTS.into()));
        self.add(audit, &Reply::Array(balances), &[]);
    }

    fn rule(&self) -> Option<&'static str> {
        let result = witness::check(&self.history, &self.log, Limits::default(), None);
        result.err().map(|violation| violation.rule)
    }
}

fn after_transfers(transfers: &[(i64, usize)]) -> Story {
    let mut story = Story::default();
    transfers.iter().for_each(|(sum, changes)| story.transfer(*sum, *changes));
    story
}

#[test]
fn entry_must_hold_all_effects_computed_from_the_prior_state() {
    for (second, rule) in [
        ((10, 2), None),
        ((10, 1), Some("an entry has all effects of its transaction, and no others")),
        ((10, 0), Some("an acknowledged transaction was lost")),
        ((5, 2), Some("a transaction reads the state before its entry")),
    ] {
        assert_eq!(after_transfers(&[(5, 2), second]).rule(), rule);
    }
}

#[test]
fn reply_must_match_the_log_entry() {
    let mut story = after_transfers(&[(5, 2)]);
    story.history.ops[0].outcome = Outcome::Returned(Value::Ok);
    assert_eq!(story.rule(), Some("wrong reply"));
}

#[test]
fn entry_with_a_wrong_guard_has_no_effect() {
    for (guard, rule) in [(0, None), (1, Some("an acknowledged transaction was lost"))] {
        let mut story = Story { guard: Some(guard), ..Story::default() };
        story.transfer(5, 2);
        assert_eq!(story.rule(), rule);
    }
}

#[test]
fn audit_must_read_one_current_snapshot() {
    for (first, second, rule, has_sum) in [
        ("-10", "10", None, true),
        ("-5", "5", Some("a stale read"), true),
        ("-10", "5", Some("no state explains a reply"), false),
    ] {
        let mut story = after_transfers(&[(5, 2), (10, 2)]);
        story.audit(first, second);
        assert_eq!((story.rule(), audits::check(&story.history).is_ok()), (rule, has_sum));
    }
}

#[test]
fn watch_must_detect_a_key_created_and_then_deleted() {
    for (since, rule) in [(0, Some("a WATCH misses no change")), (1, None)] {
        let mut story = Story::default();
        story.exec(&[], &[(Command::Increment(1, 1), 1)], &[(1, Some("1"))]);
        story.exec(&[], &[(Command::Delete(1), 1)], &[(1, None)]);
        let watched = [(1, Test::Unchanged { since, existed: false })];
        story.exec(&watched, &[(Command::Increment(3, 1), 1)], &[(3, Some("1"))]);
        assert_eq!(story.rule(), rule);
    }
}

#[test]
fn watch_may_abort_spuriously_only_after_a_checkpoint_load() {
    for (loaded, rule) in [(0, Some("only a change aborts a WATCH")), (1, None)] {
        let mut story = after_transfers(&[(5, 2)]);
        story.history.loads.push((2, loaded));
        let conditions = vec![(1, Test::Unchanged { since: 0, existed: false })];
        let exec = Transaction::new(ReplyShape::Exec, [Command::Echo(1)]);
        story.add(Transaction { conditions, ..exec }, &Reply::NilArray, &[]);
        assert_eq!(story.rule(), rule);
    }
}
