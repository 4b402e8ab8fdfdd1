//! Makes the commands of a seed.
//!
//! No reply depends on how fast the test runs. A time is over or days away, and no two times that
//! count from now are near each other. That is why damage never adds a number to a command.

use crate::differential::Dice;

/// Unix times that clients set are from this one on, in seconds. All others are far before it.
pub(super) const FAR_UNIX_S: u64 = 4_000_000_000;

/// A round takes less than this.
pub(super) const TIME_SLACK_S: u64 = 400;

/// These scripts call the command in their arguments.
pub(super) const CALLING_SCRIPTS: &[&str] = &[
    "return redis.pcall(unpack(ARGV))",
    "return redis.call(unpack(ARGV))",
    "redis.setresp(3) return redis.pcall(unpack(ARGV))",
    "#!lua flags=no-writes\nreturn redis.pcall(unpack(ARGV))",
];

/// A word in capitals is filled in: see [`Generator::fill`]. What follows a `|` is an option. Some
/// of the options are given, in any order.
const DATA: &[&str] = &[
    "set KEY VALUE",
    "set KEY INTEGER",
    "set KEY FLOAT",
    "set KEY VALUE |nx |xx |get |keepttl |ex SECONDS |px MILLIS |exat UNIX |pxat UNIX_MILLIS",
    "set KEY VALUE ex SECONDS |ex SECONDS |get |persist",
    "setnx KEY VALUE",
    "setex KEY SECONDS VALUE",
    "psetex KEY MILLIS INTEGER",
    "get KEY",
    "getset KEY VALUE",
    "getdel KEY",
    "getex KEY |persist |ex SECONDS |px MILLIS |exat UNIX |pxat UNIX_MILLIS |exat 1 |keepttl |nx",
    "mget KEY KEY |KEY",
    "mset KEY VALUE |KEY VALUE |KEY INTEGER",
    "msetnx KEY VALUE |KEY VALUE",
    "append KEY VALUE",
    "strlen KEY",
    "getrange KEY INTEGER INTEGER",
    "setrange KEY OFFSET VALUE",
    "incr KEY",
    "decr KEY",
    "incrby KEY INTEGER",
    "decrby KEY INTEGER",
    "incrbyfloat KEY FLOAT",
    "del KEY |KEY",
    "unlink KEY |KEY",
    "exists KEY |KEY |KEY",
    "touch KEY |KEY",
    "type KEY",
    "rename KEY KEY",
    "renamenx KEY KEY",
    "copy KEY KEY |db DB |replace",
    "expire KEY SECONDS |nx |xx |gt |lt",
    "pexpire KEY MILLIS |nx |xx |gt |lt",
    "expireat KEY UNIX |nx |xx |gt |lt",
    "pexpireat KEY UNIX_MILLIS |nx |xx |gt |lt",
    "persist KEY",
    "ttl KEY",
    "pttl KEY",
    "expiretime KEY",
    "pexpiretime KEY",
    "hset HASH FIELD VALUE |FIELD VALUE |FIELD FLOAT",
    "hset HASH FIELD INTEGER",
    "hmset HASH FIELD VALUE |FIELD INTEGER",
    "hsetnx HASH FIELD VALUE",
    "hget HASH FIELD",
    "hmget HASH FIELD FIELD |FIELD",
    "hgetall HASH",
    "hkeys HASH",
    "hvals HASH",
    "hdel HASH FIELD |FIELD |FIELD",
    "hexists HASH FIELD",
    "hlen HASH",
    "hstrlen HASH FIELD",
    "hincrby HASH FIELD INTEGER",
    "hincrbyfloat HASH FIELD FLOAT",
    "hscan HASH CURSOR match PATTERN",
    "hscan HASH CURSOR |match PATTERN |count INTEGER |type hash",
    // With this count, both sides finish in one call.
    "scan 0 count 5000 |match PATTERN |type TYPE |count 0",
    "keys PATTERN",
    "dbsize",
];

const OTHERS: &[&str] = &[
    "select DB",
    "select DB",
    "ping |VALUE |VALUE",
    "echo VALUE",
    "flushdb |sync |async",
    "flushall |sync |async",
    "config get databases",
    "client setname FIELD",
    "client getname",
    "nothing |VALUE",
    "script load SCRIPT",
    "script exists SHA |SHA",
    "script flush |async",
    "eval SCRIPT COUNT KEY |VALUE",
    "eval_ro SCRIPT COUNT KEY |VALUE",
    "evalsha SHA COUNT KEY |VALUE",
    "evalsha_ro SHA COUNT KEY |VALUE",
];

const OF_TRANSACTIONS: &[&str] = &["multi", "exec", "discard", "watch KEY", "unwatch", "reset"];

const SCRIPTS: &[&str] = &[
    "return {KEYS, ARGV}",
    "redis.call('set', 'b', 'was here') return redis.pcall('incr', 'b')",
    "redis.call('select', 1) return redis.call('append', 'a', 'x')",
    "return {1.9, true, false, 'a', {ok = 'fine'}, {err = 'MY error'}, nil, 7}",
    "#!lua\nreturn redis.call('del', 'a')",
    "#!lua flags=wrong\nreturn 1",
    "#!perl\nreturn 1",
    "return (",
];

/// Those of the first scripts.
const SHAS: &[&str] = &[
    "25798f6e367278f6dedc9713a90c526c253106f3",
    "FDA40075EB85C733DFA144682D3561756E45C8FE",
    "d28c56b76212bf07427a01e38bcacd41b0dfd369",
];

#[rustfmt::skip]
const INTEGERS: &[&str] = &[
    "0", "1", "2", "5", "-1", "-2", "-7", "100", "-100", "01", "+1", "-0", "1.0", "2147483648",
    "9223372036854775807", "-9223372036854775808", "9223372036854775808",
];

/// These numbers are the same in every binary format.
const PLAIN_FLOATS: &[&str] = &[
    "1.5", "-0.25", "3", "5e2", ".5", "2.", "+1E+1", "-0", "inf", "nan", " 1", "1 ", "1e", "1e5000",
];

/// For a time that is invalid, or too large. `EXPIRE` takes some as over.
const ODD_TIMES: &[&str] = &["0", "-5", "1.5", "-9223372036854775808", "9223372036854775808"];

/// What damage puts into a command.
const JUNK: &[&str] = &["", "junk", "nx", "get", "match"];

pub(super) fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// The first commands of a round. Without them, most commands for hashes and scripts would fail.
pub(super) fn opening() -> impl Iterator<Item = Vec<String>> {
    let loads = SCRIPTS[..SHAS.len()].iter().map(|it| ["script", "load", it].map(str::to_owned));
    let others = ["flushall", "script flush", "hset h b 1 a x ab 2.5", "set a 10"].map(words);
    others.into_iter().chain(loads.map(Vec::from))
}

fn shuffle<T>(dice: &mut Dice, all: &mut [T]) {
    (1..all.len()).for_each(|place| all.swap(place, dice.below(place + 1)));
}

pub(super) struct Generator {
    dice: Dice,
    /// For each connection, the rest of a planned transaction, the last command first.
    plans: [Vec<&'static str>; 2],
    /// The times from now that are not used yet.
    lifetimes_s: Vec<u64>,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        let mut lifetimes_s: Vec<_> = (1000..3000).map(|n| n * 2 * TIME_SLACK_S).collect();
        let mut dice = Dice::new(seed);
        shuffle(&mut dice, &mut lifetimes_s);
        Generator { dice, plans: Default::default(), lifetimes_s }
    }

    /// A connection, and the command to send there.
    pub(super) fn next_command(&mut self) -> (usize, Vec<String>) {
        let connection = self.dice.below(2);
        if self.plans[connection].is_empty() && self.one_in(12) {
            self.plans[connection] = self.transaction();
        }
        let mut words = match self.plans[connection].pop() {
            Some("DATA") => self.data(),
            Some(template) => self.command(&[template]),
            None if self.one_in(40) => self.command(OF_TRANSACTIONS),
            None => self.data(),
        };
        if self.one_in(8) {
            words[0].make_ascii_uppercase();
        }
        (connection, words)
    }

    fn transaction(&mut self) -> Vec<&'static str> {
        let mut plan = vec![self.dice.pick(&["exec", "exec", "exec", "exec", "discard"])];
        plan.extend(vec!["DATA"; self.dice.below(6)]);
        plan.push("multi");
        if !self.one_in(3) {
            plan.extend(vec!["DATA"; self.dice.below(3)]);
            plan.push("watch KEY |HASH");
        }
        plan
    }

    fn data(&mut self) -> Vec<String> {
        if self.one_in(8) {
            return self.command(OTHERS);
        }
        let mut words = self.command(DATA);
        if self.one_in(8) {
            let eval = self.dice.pick(&["eval", "eval", "eval", "eval_ro"]);
            words.splice(..0, [eval, self.dice.pick(CALLING_SCRIPTS), "0"].map(str::to_owned));
        }
        words
    }

    fn command(&mut self, templates: &[&'static str]) -> Vec<String> {
        let mut options: Vec<_> = self.dice.pick(templates).split(" |").collect();
        let fixed = options.remove(0);
        let count = self.dice.below(1 + options.len().min(3));
        shuffle(&mut self.dice, &mut options);
        options.truncate(if self.one_in(2) { count.min(1) } else { count });
        let template = [fixed].into_iter().chain(options).flat_map(|part| part.split(' '));
        let mut words: Vec<_> = template.map(|word| self.fill(word)).collect();
        if self.one_in(12) {
            self.damage(&mut words);
        }
        words
    }

    fn damage(&mut self, words: &mut Vec<String>) {
        let (place, junk) = (self.dice.below(words.len()), self.dice.pick(JUNK).to_owned());
        // Without its count, a `SCAN` may end anywhere.
        let kept = if words[0] == "scan" { 4 } else { 1 };
        match self.dice.below(3) {
            0 if place >= kept => words.truncate(place),
            1 if place >= kept => words[place] = junk,
            _ => words.push(junk),
        }
    }

    fn fill(&mut self, word: &'static str) -> String {
        let choice: &[&str] = match word {
            "SECONDS" | "MILLIS" | "UNIX" | "UNIX_MILLIS" if self.one_in(6) => ODD_TIMES,
            "SECONDS" | "MILLIS" | "UNIX" if self.one_in(20) => &["9223372036854775807"],
            "SECONDS" | "MILLIS" | "UNIX" | "UNIX_MILLIS" => return self.time(word).to_string(),
            "FLOAT" if cfg!(target_arch = "x86_64") && !self.one_in(3) => return self.float(),
            "PATTERN" => return self.pattern(),
            "SHA" => SHAS,
            "KEY" | "HASH" if self.one_in(4) => &["a", "b", "h", "ab", "", "é \r\n*"],
            "KEY" => &["a", "b"],
            "HASH" => &["h"],
            "FIELD" => &["a", "a", "b", "ab", "", "7"],
            "VALUE" => &["", "x", "12", "hello world", "\r\n\0", "nx", "-3"],
            "INTEGER" if self.one_in(2) => &INTEGERS[..7],
            "INTEGER" => INTEGERS,
            "FLOAT" => PLAIN_FLOATS,
            "OFFSET" => &["0", "1", "3", "20", "300", "-1", "9223372036854775807"],
            "DB" => &["0", "0", "0", "0", "1", "1", "15", "16", "-1", "2147483648"],
            "CURSOR" if !self.one_in(4) => &["0"],
            "CURSOR" => &["7", "-1", "", "1x", "18446744073709551616"],
            "TYPE" => &["string", "HASH", "list"],
            "COUNT" => &["0", "1", "1", "2", "-1"],
            "SCRIPT" => SCRIPTS,
            _ => &[word],
        };
        self.dice.pick(choice).to_owned()
    }

    fn time(&mut self, unit: &str) -> u64 {
        match unit {
            "SECONDS" => self.lifetimes_s.pop().unwrap(),
            "MILLIS" => self.time("SECONDS") * 1000,
            "UNIX" => FAR_UNIX_S + self.dice.below(3) as u64,
            _ => self.time("UNIX") * 1000 + [0, 499, 500][self.dice.below(3)],
        }
    }

    /// Sums of these are rounded. Redis does that in another way on other processors.
    fn float(&mut self) -> String {
        let sign = self.dice.pick(&["", "", "-"]);
        let [whole, fraction] = [6, 24].map(|most| {
            let digits = (0..=self.dice.below(most)).map(|_| self.dice.below(10).to_string());
            digits.collect::<String>()
        });
        format!(
            "{sign}{whole}.{fraction}{}",
            self.dice.pick(&["", "", "", "", "e-9", "e-20", "e25"])
        )
    }

    fn pattern(&mut self) -> String {
        const PARTS: &[&str] =
            &["*", "*", "*", "?", "a", "b", "[a-h]", "[^a]", "[", "]", "\\", "-"];
        (0..self.dice.below(4)).map(|_| self.dice.pick(PARTS)).collect()
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.dice.below(count) == 0
    }
}
