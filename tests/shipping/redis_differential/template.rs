//! Generates commands from templates such as `hset KEY *40 ELEMENT VALUE |ELEMENT FLOAT`.
//!
//! - An uppercase word is a placeholder, either from the family's [`Vocabulary`] or a common one.
//! - A `|` starts an option. A command gets a subset of the options, in any order.
//! - `*40` repeats the words after it, up to the next option. Before the command name, it repeats
//!   the whole command. A round with large collections uses up to 40 repetitions, and other rounds
//!   up to 3.
//!
//! No reply depends on how fast the test runs. Every time is either in the past or days away, and
//! no two relative times are close together.

use support::dice::Dice;

/// Unix times that clients set are from this one on, in seconds. All others are far before it.
pub(super) const FAR_UNIX_S: u64 = 4_000_000_000;

/// A round takes less than this.
pub(super) const TIME_SLACK_S: u64 = 400;

/// The placeholders of a family.
pub(crate) struct Vocabulary {
    /// What `KEY` mostly stands for. The first one is the most frequent.
    pub(super) keys: &'static [&'static str],
    /// Placeholders with their choices. A choice may have several words, also placeholders.
    pub(super) choices: &'static [(&'static str, &'static [&'static str])],
    /// The word for one of its other placeholders.
    pub(super) computed: fn(&mut Filler, &str) -> Option<String>,
}

impl Vocabulary {
    pub(super) const EMPTY: Vocabulary =
        Vocabulary { keys: &[], choices: &[], computed: |_, _| None };
}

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

/// A large collection takes most of its elements from so many.
const ELEMENTS: usize = 1200;

/// Fills in the templates of one round.
pub(crate) struct Filler {
    pub(super) dice: Dice,
    /// Whether collections grow into trees.
    pub(super) is_large: bool,
    /// The keys of all families of the round.
    pub(super) keys: Vec<&'static str>,
    /// The times from now that are not used yet.
    lifetimes_s: Vec<u64>,
}

impl Filler {
    pub(super) fn new(mut dice: Dice, is_large: bool, keys: Vec<&'static str>) -> Filler {
        let mut lifetimes_s: Vec<_> = (1000..3000).map(|n| n * 2 * TIME_SLACK_S).collect();
        shuffle(&mut dice, &mut lifetimes_s);
        Filler { dice, is_large, keys, lifetimes_s }
    }

    pub(super) fn one_in(&mut self, count: usize) -> bool {
        self.dice.below(count) == 0
    }

    /// The commands of a template: one, unless it is repeated.
    pub(super) fn commands(&mut self, template: &str, own: &Vocabulary) -> Vec<Vec<String>> {
        let (first, rest) = template.split_once(' ').unwrap_or((template, ""));
        match self.repeats(first) {
            Some(count) => (0..count).map(|_| self.command(rest, own)).collect(),
            None => vec![self.command(template, own)],
        }
    }

    fn command(&mut self, template: &str, own: &Vocabulary) -> Vec<String> {
        let mut options: Vec<_> = template.split(" |").collect();
        let fixed = options.remove(0);
        let count = self.dice.below(1 + options.len().min(3));
        shuffle(&mut self.dice, &mut options);
        options.truncate(if self.one_in(2) { count.min(1) } else { count });
        let mut words = Vec::new();
        [fixed].into_iter().chain(options).for_each(|part| self.fill(part, own, &mut words));
        words
    }

    fn repeats(&mut self, word: &str) -> Option<usize> {
        let most: usize = word.strip_prefix('*')?.parse().ok()?;
        let most = if self.is_large { most } else { most.min(3) };
        Some(if self.one_in(2) { most } else { 1 + self.dice.below(most) })
    }

    fn fill(&mut self, part: &str, own: &Vocabulary, words: &mut Vec<String>) {
        let (word, rest) = part.split_once(' ').map_or((part, None), |(it, rest)| (it, Some(rest)));
        let mut count = 1;
        if let Some(repeats) = self.repeats(word) {
            count = repeats;
        } else if word.len() < 2 || !word.bytes().all(|it| it.is_ascii_uppercase() || it == b'_') {
            words.push(word.to_owned());
        } else if let Some((_, choices)) = own.choices.iter().find(|(name, _)| *name == word) {
            let choice = self.dice.pick(choices);
            self.fill(choice, own, words);
        } else {
            words.push((own.computed)(self, word).unwrap_or_else(|| self.common(word, own.keys)));
        }
        if let Some(rest) = rest {
            (0..count).for_each(|_| self.fill(rest, own, words));
        }
    }

    /// The word for a placeholder that all families have.
    fn common(&mut self, placeholder: &str, own_keys: &[&str]) -> String {
        let choices: &[&str] = match placeholder {
            "KEY" if self.one_in(16) => &["a", "ab", "", "é \r\n*"],
            "KEY" if own_keys.is_empty() || self.one_in(10) => &self.keys,
            "KEY" if self.one_in(3) => &own_keys[..1],
            "KEY" => own_keys,
            "ELEMENT" if self.is_large && !self.one_in(8) => return self.element(),
            "ELEMENT" => &["a", "a", "b", "ab", "c", "", "7", "-3"],
            "VALUE" => &["", "x", "12", "hello world", "\r\n\0", "nx", "-3"],
            "INDEX" if self.is_large && self.one_in(2) => {
                return (self.dice.below(2 * ELEMENTS) as i64 - ELEMENTS as i64).to_string();
            }
            "INDEX" if !self.one_in(4) => &INTEGERS[..7],
            "INTEGER" if self.one_in(2) => &INTEGERS[..7],
            "INTEGER" | "INDEX" => INTEGERS,
            "FLOAT" if cfg!(target_arch = "x86_64") && !self.one_in(3) => return self.float(),
            "FLOAT" => PLAIN_FLOATS,
            "SECONDS" | "MILLIS" | "UNIX" | "UNIX_MILLIS" if self.one_in(6) => ODD_TIMES,
            "SECONDS" | "MILLIS" | "UNIX" if self.one_in(20) => &["9223372036854775807"],
            "SECONDS" | "MILLIS" | "UNIX" | "UNIX_MILLIS" => {
                return self.time(placeholder).to_string();
            }
            "PATTERN" => return self.pattern(),
            "CURSOR" if !self.one_in(4) => &["0"],
            "CURSOR" => &["7", "x", "1x", "18446744073709551616"],
            "DB" => &["0", "0", "0", "0", "1", "1", "15", "256", "-1", "2147483648"],
            _ => panic!("{placeholder} is no placeholder"),
        };
        self.dice.pick(choices).to_owned()
    }

    /// Some are numbers, and some are long.
    fn element(&mut self) -> String {
        match self.dice.below(ELEMENTS) {
            number if number % 100 == 0 => format!("b{number}").repeat(1 + number / 2),
            number if number % 4 == 0 => number.to_string(),
            number => format!("a{number}"),
        }
    }

    fn time(&mut self, unit: &str) -> u64 {
        match unit {
            "SECONDS" => self.lifetimes_s.pop().expect("a round sets fewer lifetimes"),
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
        let exponent = self.dice.pick(&["", "", "", "", "e-9", "e-20", "e25"]);
        format!("{sign}{whole}.{fraction}{exponent}")
    }

    fn pattern(&mut self) -> String {
        const PARTS: &[&str] =
            &["*", "*", "*", "?", "a", "b", "[a-h]", "[^a]", "[", "]", "\\", "-"];
        (0..self.dice.below(4)).map(|_| self.dice.pick(PARTS)).collect()
    }
}

fn shuffle<T>(dice: &mut Dice, all: &mut [T]) {
    (1..all.len()).for_each(|place| all.swap(place, dice.below(place + 1)));
}
