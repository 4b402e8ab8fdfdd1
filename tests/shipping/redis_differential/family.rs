//! Describes a family of commands and how their replies are compared.

use super::reply::Reply;
use super::sides::Sides;
use super::template::Vocabulary;

/// Its commands are [templates](super::template).
pub(crate) struct Family {
    pub(crate) name: &'static str,
    pub(crate) vocabulary: Vocabulary,
    /// These fill its keys, one after the other.
    pub(crate) filling: &'static [&'static str],
    /// The random commands.
    pub(crate) commands: &'static [&'static str],
    /// These lines precede each of them.
    pub(crate) before_each: &'static [&'static str],
    /// These read all that one of its keys holds. `KEY` is their only placeholder.
    pub(crate) contents: &'static [&'static str],
    /// Whether `WATCH` notices the same changes as in Redis. If not, its rounds have no `WATCH`.
    pub(crate) is_watched: bool,
    /// The commands whose replies may differ from those of Redis. A name may have a subcommand, as
    /// in `object encoding`.
    pub(crate) compared: &'static [(&'static str, Compared)],
    /// Both sides refuse, in other words. Random commands may run into these.
    pub(crate) other_texts: &'static [Difference],
    /// The outcomes differ. Random commands avoid these.
    pub(crate) other_outcomes: &'static [Difference],
}

impl Family {
    pub(crate) const EMPTY: Family = Family {
        name: "",
        vocabulary: Vocabulary::EMPTY,
        filling: &[],
        commands: &[],
        before_each: &[],
        contents: &[],
        is_watched: true,
        compared: &[],
        other_texts: &[],
        other_outcomes: &[],
    };
}

/// How two replies are compared, unless one is an error. Each function gets the words of the
/// command, and both replies: ours first.
#[derive(Clone, Copy)]
pub(crate) enum Compared {
    /// Groups of so many parts come in any order.
    Unordered(usize),
    /// The same, but only in a round with large collections.
    UnorderedIfLarge(usize),
    /// Both sides are scanned to the end, and must find the same groups of so many parts.
    Scanned(usize),
    /// The function says whether they agree.
    By(fn(&[String], [&Reply; 2]) -> bool),
    /// The same, and it may send commands: to make both sides equal after a random change, for
    /// example. So the command is never sent within `MULTI`.
    Asking(fn(&[String], [&Reply; 2], &mut Sides) -> bool),
}

impl Compared {
    /// Each side picks its own values.
    pub(crate) const RANDOM: Compared = Compared::By(|_, [ours, redis]| ours.has_shape_of(redis));
}

/// A known difference from Redis. docs/reference/redis-differences.md has them for users.
pub(crate) struct Difference {
    pub(crate) reason: &'static str,
    /// Commands with `; ` between them. The last one shows it.
    pub(crate) example: &'static str,
    /// Our reply has this text.
    pub(crate) ours: &'static str,
    /// That of Redis has this one.
    pub(crate) redis: &'static str,
}

impl Difference {
    pub(crate) fn explains(&self, [ours, redis]: [&Reply; 2]) -> bool {
        ours != redis
            && ours.to_string().contains(self.ours)
            && redis.to_string().contains(self.redis)
    }
}
