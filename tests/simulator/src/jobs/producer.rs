//! A client that pushes elements and publishes messages, using single commands, `MULTI`, scripts
//! and client library transactions. Some transactions are aborted by `WATCH`, and others are rolled
//! back by an error.

use super::client::{Sending, Words, name_of, words};
use super::finish::Phase;
use super::{CHANNELS, Context, Fate, Number, Queue, Record, Target};
use crate::rng::Rng;
use crate::transactions::{FIELD, Script, Value, word};

/// So many elements in a queue are enough for one more reply to each worker.
const FOR_ALL_WORKERS: usize = 12;

/// The channel whose subscribers are counted at the end.
pub(super) const COUNTED: Target = Target::Channel(CHANNELS[0]);

pub(super) struct Producer {
    queues: Vec<Queue>,
    value_bytes: u64,
    /// The place of its current request in the record.
    sent: Option<usize>,
    /// Whether its last request was a `WATCH`.
    watches: bool,
    /// Where its next request publishes, if that is not left to chance.
    pub(super) aim: Option<Target>,
}

impl Producer {
    pub(super) fn new(queues: Vec<Queue>, value_bytes: u64) -> Self {
        Producer { queues, value_bytes, sent: None, watches: false, aim: None }
    }

    pub(super) fn next(&mut self, rng: &mut Rng, context: &mut Context<'_>) -> Option<Sending> {
        self.sent = None;
        let watches = std::mem::take(&mut self.watches);
        let aim = self.aim.take();
        let targets = match context.phase {
            Phase::Working if aim.is_some() => aim.into_iter().chain([self.target(rng)]).collect(),
            Phase::Working if !watches && rng.chance(100) => {
                self.watches = true;
                return Some(Sending::line(&format!("WATCH {}", name_of(self.queues[0]))));
            }
            Phase::Working => (0..*rng.pick(&[1, 1, 2, 4])).map(|_| self.target(rng)).collect(),
            Phase::Counting => vec![COUNTED],
            Phase::Filling => {
                let queues = self.queues.repeat(FOR_ALL_WORKERS).into_iter().map(Target::Queue);
                let channels = CHANNELS.map(|name| [Target::Channel(name), Target::Shard(name)]);
                queues.chain(channels.into_iter().flatten()).collect()
            }
            Phase::Draining | Phase::Waking | Phase::Over => return None,
        };
        let record = &mut *context.record;
        let first = record.targets.len() as Number;
        let commands = Vec::from_iter(targets.into_iter().map(|it| self.command(it, rng, record)));
        self.sent = Some(record.sent.len());
        record.sent.push((first..record.targets.len() as Number, Fate::Unknown));
        Some(match rng.below(4) {
            _ if commands.len() == 1 && !watches => Sending::Commands(commands),
            _ if watches || context.phase != Phase::Working => in_multi(commands),
            0 => in_multi(commands),
            1 => in_script(commands),
            2 => Sending::Library(commands),
            _ => Sending::Library([commands, vec![words("RENAME missing other")]].concat()),
        })
    }

    /// Takes the last reply to its request. Returns whether that has taken effect.
    pub(super) fn learn(&mut self, reply: &Value, record: &mut Record) -> bool {
        let Some(sent) = self.sent.take() else { return false };
        // A refused `EXEC` may have an error for each command.
        let error = reply.parts().iter().find(|it| matches!(it, Value::Error(_)));
        let fate = match error.unwrap_or(reply) {
            Value::Error(code) if code == "UNKNOWN" => Fate::Unknown,
            Value::Error(code) if code != "ERR" => Fate::Refused,
            Value::Error(_) | Value::Nil => Fate::Aborted,
            _ => Fate::Acknowledged,
        };
        record.counts.aborted += u64::from(fate == Fate::Aborted);
        record.sent[sent].1 = fate;
        fate == Fate::Acknowledged
    }

    fn target(&self, rng: &mut Rng) -> Target {
        let channel = *rng.pick(&CHANNELS);
        match rng.below(10) {
            0 => Target::Shard(channel),
            1..4 => Target::Channel(channel),
            _ => Target::Queue(*rng.pick(&self.queues)),
        }
    }

    fn command(&self, target: Target, rng: &mut Rng, record: &mut Record) -> Words {
        let head = match target {
            Target::Channel(name) => format!("PUBLISH {name}"),
            Target::Shard(name) => format!("SPUBLISH {name}"),
            Target::Queue(queue) => {
                let key = name_of(queue);
                match queue {
                    Queue::List => format!("RPUSH {key}"),
                    Queue::OtherList => format!("LPUSH {key}"),
                    Queue::SortedSet => format!("ZADD {key} {}", rng.below(10)),
                    Queue::Group => format!("XADD {key} 0-* {FIELD}"),
                    Queue::Feed => format!("XADD {key} MAXLEN {FOR_ALL_WORKERS} 0-* {FIELD}"),
                }
            }
        };
        let number = record.targets.len();
        record.targets.push(target);
        words(&format!("{head} v{number}.{}", "x".repeat(rng.below(self.value_bytes) as usize)))
    }
}

fn in_multi(commands: Vec<Words>) -> Sending {
    Sending::Commands([vec![words("MULTI")], commands, vec![words("EXEC")]].concat())
}

fn in_script(commands: Vec<Words>) -> Sending {
    let mut call = vec![word(&"EVAL"), word(&Script::Each.source()), word(&0), word(&"done")];
    for command in commands {
        call.push(word(&command.len()));
        call.extend(command);
    }
    Sending::Commands(vec![call])
}
