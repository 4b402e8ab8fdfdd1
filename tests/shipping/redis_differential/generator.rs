//! Generates the commands of a round.
//!
//! A round covers one family, and sometimes a second. In each stage of a round, the keys are
//! refilled, two connections send random commands, and the keys are then read in full.

use super::families::{self, keys, server};
use super::family::Family;
use super::sides::words;
use super::template::Filler;
use support::dice::Dice;

/// So many seeds in a row give each size of collections in each protocol.
pub(super) const KINDS_OF_ROUNDS: u64 = 4;

const STAGES: usize = 3;
const COMMANDS_PER_STAGE: usize = 60;

/// The connection that fills and reads the keys. It stays in database 0, outside of `MULTI`.
pub(super) const KEEPER: usize = 2;

/// These scripts call the command in their arguments.
pub(super) const CALLING_SCRIPTS: &[&str] = &[
    "return redis.pcall(unpack(ARGV))",
    "return redis.call(unpack(ARGV))",
    "redis.setresp(3) return redis.pcall(unpack(ARGV))",
    "#!lua flags=no-writes\nreturn redis.pcall(unpack(ARGV))",
];

const OF_TRANSACTIONS: &[&str] = &["multi", "exec", "discard", "watch KEY", "unwatch", "reset"];

/// What damage puts into a command. It never adds a number, which might be a time that is near.
const JUNK: &[&str] = &["", "junk", "nx", "get", "match"];

pub(super) struct Round {
    pub(super) protocol: &'static str,
    /// Whether collections grow into trees.
    pub(super) is_large: bool,
    /// Each with its connection.
    pub(super) commands: Vec<(usize, Vec<String>)>,
}

impl Round {
    pub(super) fn new(family: &'static Family, seed: u64) -> Round {
        let protocol = ["2", "3"][seed as usize % 2];
        let is_large = seed / 2 % 2 == 1;
        let of_name =
            family.name.bytes().fold(0, |sum: u64, it| sum.rotate_left(7) ^ u64::from(it));
        let mut dice = Dice::new(seed ^ of_name << 24);
        let mut focus = vec![family];
        if dice.below(2) == 0 {
            focus.push(families::ALL[dice.below(families::ALL.len())]);
            focus.dedup_by_key(|family| family.name);
        }
        let keys = focus.iter().flat_map(|family| family.vocabulary.keys).copied().collect();
        let filler = Filler::new(dice, is_large, keys);
        let commands = server::opening().map(|words| (KEEPER, words)).collect();
        let mut generator = Generator { filler, focus, plans: Default::default(), commands };
        (0..STAGES).for_each(|_| generator.stage());
        Round { protocol, is_large, commands: generator.commands }
    }
}

struct Generator {
    filler: Filler,
    focus: Vec<&'static Family>,
    /// For each connection, the rest of a planned transaction, the last command first.
    plans: [Vec<&'static str>; 2],
    commands: Vec<(usize, Vec<String>)>,
}

impl Generator {
    fn stage(&mut self) {
        self.commands.push((KEEPER, words(&format!("del {}", self.filler.keys.join(" ")))));
        for family in &self.focus {
            for template in family.filling {
                let commands = self.filler.commands(template, &family.vocabulary);
                self.commands.extend(commands.into_iter().map(|words| (KEEPER, words)));
            }
        }
        self.commands.extend([0, 1].map(|connection| (connection, words("select 0"))));
        (0..COMMANDS_PER_STAGE).for_each(|_| self.random_command());
        for family in &self.focus {
            for template in ["type KEY", "pexpiretime KEY"].iter().chain(family.contents) {
                let lines = family.vocabulary.keys.iter().map(|key| template.replace("KEY", key));
                self.commands.extend(lines.map(|line| (KEEPER, words(&line))));
            }
        }
    }

    fn random_command(&mut self) {
        let connection = self.filler.dice.below(2);
        if self.plans[connection].is_empty() && self.filler.one_in(12) {
            self.plans[connection] = self.transaction();
        }
        let commands = match self.plans[connection].pop() {
            Some("DATA") => self.data(),
            Some(template) => self.command(&[template], &Family::EMPTY),
            None if self.filler.one_in(40) => self.command(OF_TRANSACTIONS, &Family::EMPTY),
            None => self.data(),
        };
        let is_watched = self.focus.iter().all(|family| family.is_watched);
        for mut words in commands.into_iter().filter(|words| is_watched || words[0] != "watch") {
            if self.filler.one_in(8) {
                words[0].make_ascii_uppercase();
            }
            self.commands.push((connection, words));
        }
    }

    fn transaction(&mut self) -> Vec<&'static str> {
        let dice = &mut self.filler.dice;
        let mut plan = vec![dice.pick(&["exec", "exec", "exec", "exec", "discard"])];
        plan.extend(vec!["DATA"; dice.below(6)]);
        plan.push("multi");
        if dice.below(3) != 0 {
            plan.extend(vec!["DATA"; dice.below(3)]);
            plan.push("watch KEY |KEY");
        }
        plan
    }

    fn data(&mut self) -> Vec<Vec<String>> {
        let family = match self.filler.dice.below(24) {
            0 => &server::FAMILY,
            1..4 => &keys::FAMILY,
            4..10 => self.focus[self.focus.len() - 1],
            _ => self.focus[0],
        };
        let mut commands = self.command(family.commands, family);
        if family.name != server::FAMILY.name && self.filler.one_in(8) {
            let dice = &mut self.filler.dice;
            let eval = dice.pick(&["eval", "eval", "eval", "eval_ro"]);
            commands[0].splice(..0, [eval, dice.pick(CALLING_SCRIPTS), "0"].map(str::to_owned));
        }
        commands.splice(..0, family.before_each.iter().map(|line| words(line)));
        commands
    }

    fn command(&mut self, templates: &[&str], family: &Family) -> Vec<Vec<String>> {
        let template = self.filler.dice.pick(templates);
        let mut commands = self.filler.commands(template, &family.vocabulary);
        if self.filler.one_in(12) {
            damage(&mut self.filler.dice, &mut commands[0]);
        }
        commands
    }
}

fn damage(dice: &mut Dice, words: &mut Vec<String>) {
    let place = dice.below(words.len());
    let junk = dice.pick(JUNK).to_owned();
    match dice.below(3) {
        0 if place > 0 => words.truncate(place),
        // Redis 7.4 refuses an empty cursor.
        1 if place > 0 && !(junk.is_empty() && words[0].ends_with("scan")) => words[place] = junk,
        _ => words.push(junk),
    }
    // Redis 7.4 refuses a start without an end. `newer.rs` compares that form with Valkey.
    if words[0] == "bitcount" && words.len() == 3 {
        words.push(words[2].clone());
    }
}
