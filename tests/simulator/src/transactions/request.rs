//! Encodes a transaction as the request that a client port would produce for it.

use bytes::Bytes;
use model::request::Request;
use model::transaction::{self as product, Builder, Condition};

use super::{Command, Script, Test, Transaction, tag, word};
use crate::history::{db_of, key_name};

/// The default limit of a value. No run comes near it.
const MAX_VALUE_BYTES: usize = 1 << 20;

impl Transaction {
    /// Its request.
    pub(crate) fn request(&self) -> Request {
        let mut builder = Builder::default();
        for (key, test) in &self.conditions {
            let test = match *test {
                Test::Exists => product::Predicate::Exists,
                Test::Missing => product::Predicate::Missing,
                Test::Token(token) => product::Predicate::Token(token),
                Test::Value(ref value) => product::Predicate::Value(value),
                Test::Unchanged { since, existed } => {
                    product::Predicate::Unchanged { since, existed }
                }
            };
            builder.when(Condition { db: db_of(*key) as u8, key: &key_name(*key), test });
        }
        self.then.iter().for_each(|command| builder.then(&command.words()));
        self.otherwise.iter().for_each(|command| builder.otherwise(&command.words()));
        let body =
            builder.body(self.shape, self.commands().find_map(Command::db).unwrap_or(0) as u8);
        let mut transaction = product::Transaction::new(body, self.form, MAX_VALUE_BYTES)
            .expect("the simulated clients keep to the limits");
        if self.is_logged {
            transaction.force_log_entry();
        }
        Request::Transaction(transaction)
    }
}

impl Command {
    /// Its name, then its arguments.
    pub(crate) fn words(&self) -> Vec<Bytes> {
        let (name, arguments) = match self {
            Command::Echo(number) => ("ECHO", vec![tag(*number)]),
            Command::Select(db) => ("SELECT", vec![word(db)]),
            Command::Get(_) => ("GET", vec![]),
            Command::MultiGet(_) => ("MGET", vec![]),
            Command::Item(_) => ("item.get", vec![]),
            Command::Watch(_) => ("item.watch", vec![]),
            Command::Set { value, only_new, lasts_ms, .. } => {
                let mut arguments = vec![value.clone()];
                arguments.extend(only_new.then(|| word(&"NX")));
                arguments.extend(lasts_ms.iter().flat_map(|ms| [word(&"PX"), word(ms)]));
                ("SET", arguments)
            }
            Command::Increment(_, by) => ("INCRBY", vec![word(by)]),
            Command::Append(_, value) => ("APPEND", vec![value.clone()]),
            Command::SetRange(_, at, part) => ("SETRANGE", vec![word(at), part.clone()]),
            Command::GetRange(_, ends) => ("GETRANGE", ends.iter().map(word).collect()),
            Command::Delete(_) => ("DEL", vec![]),
            Command::Expire(_, ms) => ("PEXPIRE", vec![word(ms)]),
            Command::Rename(..) => ("RENAME", vec![]),
            Command::Copy(_, to) => {
                ("COPY", vec![word(&"DB"), word(&db_of(*to)), word(&"REPLACE")])
            }
            Command::Collection(key, verb) => return verb.words(*key),
            Command::HashSet(_, fields) => {
                ("HSET", fields.iter().cloned().flat_map(<[Bytes; 2]>::from).collect())
            }
            Command::HashIncrement(_, field, by) => ("HINCRBY", vec![field.clone(), word(by)]),
            Command::HashDelete(_, field) => ("HDEL", vec![field.clone()]),
            Command::HashGetAll(_) => ("HGETALL", vec![]),
            Command::Flush(_) => ("FLUSHDB", vec![]),
            Command::Eval { script, by_sha, number, keys, amount } => {
                let mut words = call_of(*script, *by_sha);
                let declared = if *script == Script::Transfer { &keys[..] } else { &keys[..1] };
                words.push(word(&declared.len()));
                words.extend(declared.iter().map(|key| key_name(*key)));
                words.extend([tag(*number), word(amount), key_name(keys[1])]);
                return words;
            }
            Command::EvalEach { by_sha, number, commands } => {
                let mut words = call_of(Script::Each, *by_sha);
                words.extend([word(&1), key_name(self.keys()[0]), tag(*number)]);
                for command in commands.iter().map(Command::words) {
                    words.push(word(&command.len()));
                    words.extend(command);
                }
                return words;
            }
        };
        let keys = self.keys().into_iter().map(key_name);
        [word(&name)].into_iter().chain(keys).chain(arguments).collect()
    }
}

fn call_of(script: Script, by_sha: bool) -> Vec<Bytes> {
    match by_sha {
        true => vec![word(&"EVALSHA"), word(&script.sha())],
        false => vec![word(&"EVAL"), word(&script.source())],
    }
}
