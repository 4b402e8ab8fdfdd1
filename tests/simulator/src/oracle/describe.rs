//! Formats operations as readable text for violation reports.

use bytes::Bytes;
use model::operation::StoreVerb;

use crate::history::{Action, Op, OpId, Outcome, Write, exptime, prefix_of};
use crate::transactions::{Command, Transaction};

/// Describes an operation for people.
pub(super) fn describe(number: OpId, op: &Op) -> String {
    let action = match &op.action {
        Action::Get { keys, with_cas } => {
            let keys: Vec<_> = keys.iter().map(|key| format!("k{key}")).collect();
            format!("get{} {}", if *with_cas { "s" } else { "" }, keys.join(" "))
        }
        Action::Transaction(transaction) => describe_transaction(transaction),
        Action::Write { key, write: Write::Delete } => format!("delete k{key}"),
        Action::Write { key, write: Write::DeletePrefix } => {
            format!("mx {}", String::from_utf8_lossy(&prefix_of(*key)))
        }
        Action::Write { write: Write::Flush { later }, .. } => {
            format!("flush_all{}", if *later { " 1" } else { "" })
        }
        Action::Write { key, write: Write::Touch { ends } } => {
            format!("touch k{key} {}", exptime(number, *ends))
        }
        Action::Write { key, write: Write::Invalidate } => {
            format!("md k{key} I T{}", exptime(number, false))
        }
        Action::Write { key, write: Write::Refresh { ends } } => {
            format!("mg k{key} T{}", exptime(number, *ends))
        }
        Action::Write { key, write: Write::Arithmetic { operation } } => {
            format!("{} k{key}", format!("{operation:?}").to_lowercase())
        }
        Action::Write { key, write: Write::Store { verb, value, exptime, .. } } => match verb {
            StoreVerb::Cas(token) => format!("cas k{key} {token} = {}", short(value)),
            verb => {
                let verb = format!("{verb:?}").to_lowercase();
                format!("{verb} k{key} = {}, exptime {exptime}", short(value))
            }
        },
    };
    let outcome = match &op.outcome {
        Outcome::Unknown => "outcome unknown".to_owned(),
        Outcome::NotExecuted => "refused".to_owned(),
        Outcome::Replied(reply) => format!("{reply:?}"),
        Outcome::Returned(reply) => format!("{reply:?}"),
        Outcome::Values(values) => {
            let values: Vec<_> = values
                .iter()
                .map(|seen| seen.as_ref().map_or("nothing".to_owned(), |seen| short(&seen.value)))
                .collect();
            values.join(", ")
        }
    };
    format!("op {number} of client {} at {} ms ({action} -> {outcome})", op.client, op.at / 1000)
}

fn describe_transaction(transaction: &Transaction) -> String {
    let Transaction { shape, conditions, then, otherwise, form, .. } = transaction;
    let then = describe_commands(then);
    let otherwise = describe_commands(otherwise);
    match conditions.is_empty() {
        true => format!("{form:?} {shape:?} {then}"),
        false => format!("{form:?} {shape:?} if {conditions:?} then [{then}] else [{otherwise}]"),
    }
}

fn describe_commands(commands: &[Command]) -> String {
    let command = |command: &Command| match command {
        Command::Set { key, value, only_new, lasts_ms } => {
            format!("Set({key}, {}, only new: {only_new}, ms: {lasts_ms:?})", short(value))
        }
        Command::HashSet(key, fields) => format!("HashSet({key}, {} fields)", fields.len()),
        Command::Collection(..) => {
            let words = command.words();
            let first = Vec::from_iter(words.iter().take(6).map(short)).join(" ");
            if words.len() > 6 { format!("{first} .. ({} words)", words.len()) } else { first }
        }
        Command::EvalEach { by_sha, commands, .. } => {
            format!("EvalEach(by sha: {by_sha}, {})", describe_commands(commands))
        }
        _ => format!("{command:?}"),
    };
    Vec::from_iter(commands.iter().map(command)).join(", ")
}

fn short(value: &Bytes) -> String {
    let text = String::from_utf8_lossy(&value[..value.len().min(24)]).into_owned();
    if value.len() > 24 { format!("{text}.. ({} bytes)", value.len()) } else { text }
}
