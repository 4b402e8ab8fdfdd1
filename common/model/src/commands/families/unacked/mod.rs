//! The element of a blocking pop is in its queue, delivered, or kept in doubt.
//!
//! ```text
//! node                                    cluster
//! BRPOP jobs 0, with the tag 7       -->  pops "mail", and keeps it under 7
//! the socket has taken the reply: ack 7   -->  forgets it
//! or the client is gone: requeue 7        -->  puts it back
//! or the node has died                         keeps it: it is in doubt after ten seconds
//! ```
//!
//! A tag names one attempt of one pop, and the first verdict removes it. So verdicts may be repeated.
//! `INDOUBT` lists the pops in doubt, or gives the verdict in place of their node.

pub(crate) mod pop;
pub(crate) mod table;

use bytes::Bytes;

use crate::commands::draft::{Answer, Draft, Reply};
use crate::commands::errors::SYNTAX_ERROR;
use crate::commands::glob;
use crate::commands::keys::NO_KEY;
use crate::commands::spec::{ANY_KEY, FULL_RIGHTS, INTERNAL, NO_SCRIPT, Spec, since};
use crate::version::DELIVERY_TAGS;
use pop::UnackedPop;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::family("indoubt", INDOUBT).with(since(DELIVERY_TAGS)),
    Spec::write("unacked.settle", 3, NO_KEY, settle).with(FLAGS | INTERNAL | FULL_RIGHTS),
];

const FLAGS: u64 = ANY_KEY | NO_SCRIPT | since(DELIVERY_TAGS);

const INDOUBT: &[Spec] = &[
    Spec::read("indoubt|count", -2, NO_KEY, count).with(FLAGS),
    Spec::write("indoubt|drop", 3, NO_KEY, drop_matching).with(FLAGS),
    Spec::read("indoubt|help", 2, NO_KEY, help).with(FLAGS),
    Spec::read("indoubt|list", -2, NO_KEY, list).with(FLAGS),
    Spec::write("indoubt|return", 3, NO_KEY, return_matching).with(FLAGS),
];

/// `unacked.settle ACKED REQUEUED`. Each of the two is a sequence of tags, as in the hash.
fn settle(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let tags = |word: &Bytes| match word.as_chunks() {
        (tags, []) => Ok(Vec::from_iter(tags.iter().copied().map(u64::from_be_bytes))),
        _ => Err(SYNTAX_ERROR),
    };
    table::settle(draft, &tags(&words[1])?, &tags(&words[2])?).map(Reply::count)
}

/// The tags of the pops in doubt whose keys the client may see, and the optional pattern matches.
fn matching(draft: &mut Draft<'_>, words: &[Bytes]) -> Result<Vec<u64>, Reply> {
    let pattern = match &words[2..] {
        [] => &b"*"[..],
        [pattern] => pattern,
        _ => return Err(SYNTAX_ERROR),
    };
    glob::check(pattern)?;
    let prefix = &draft.scope().prefix;
    let now_ms = draft.now_ms().cast_unsigned();
    table::tags(draft, |pop, work_bytes| {
        pop.is_in_doubt(now_ms)
            && pop.key.starts_with(prefix)
            && glob::matches_counting(pattern, pop.key, work_bytes)
    })
}

fn count(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    matching(draft, words).map(|tags| Reply::count(tags.len()))
}

/// For each pop, oldest first: its tag, database, key, age in milliseconds, and elements.
fn list(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let tags = matching(draft, words)?;
    let unacked = table::open(draft)?;
    let find = |tag: u64| UnackedPop::decode(tag, unacked.get(&tag.to_be_bytes())?);
    let mut pops = Vec::from_iter(tags.into_iter().filter_map(find));
    pops.sort_unstable_by_key(|pop| (pop.revision, pop.tag));
    let row = |pop: &UnackedPop<'_>| {
        Ok(Reply::Array(vec![
            draft.bulk(format!("{:016x}", pop.tag).as_bytes())?,
            Reply::count(pop.db),
            draft.bulk(pop.key)?,
            Reply::count(draft.now_ms().cast_unsigned() - pop.popped_ms),
            Reply::Array(pop.parts().map(|part| draft.bulk(part)).collect::<Result<_, _>>()?),
        ]))
    };
    pops.iter().map(row).collect::<Result<_, _>>().map(Reply::Array)
}

fn return_matching(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let tags = matching(draft, words)?;
    table::settle(draft, &[], &tags).map(Reply::count)
}

fn drop_matching(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let tags = matching(draft, words)?;
    table::settle(draft, &tags, &[]).map(Reply::count)
}

fn help(_: &mut Draft<'_>, _: &[Bytes]) -> Answer {
    let lines = [
        "INDOUBT settles the blocking pops whose node was lost. Patterns match keys. Subcommands are:",
        "COUNT [<pattern>]",
        "DROP <pattern>",
        "HELP",
        "LIST [<pattern>]",
        "RETURN <pattern>",
    ];
    Ok(Reply::Array(lines.map(Reply::status).into()))
}
