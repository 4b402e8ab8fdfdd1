//! Formats members and scores for replies.

use collections::types::Scored;

use crate::commands::double;
use crate::commands::draft::{CommandResult, Draft, Reply, ReplyBuilder, ReplyPart};

/// The cost of formatting a score, as the number of bytes that could be copied in the same time.
const FORMATTING_BYTES: usize = 192;

/// How a reply lists members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplyFormat {
    Members,
    /// Each member is followed by its score.
    Flat,
    /// Each member forms a two-element array with its score.
    Pairs,
}

impl ReplyFormat {
    /// Returns the format for a command that accepts `WITHSCORES`.
    pub(super) fn of(draft: &Draft<'_>, has_scores: bool) -> ReplyFormat {
        match has_scores {
            false => ReplyFormat::Members,
            true if draft.is_resp3() => ReplyFormat::Pairs,
            true => ReplyFormat::Flat,
        }
    }

    pub(super) fn reply<'a>(
        self,
        draft: &mut Draft<'_>,
        members: impl IntoIterator<Item = Scored<'a>>,
    ) -> CommandResult {
        let mut reply = ReplyBuilder::default();
        self.append(draft, &mut reply, members).map(|()| reply.into_array())
    }

    pub(super) fn append<'a>(
        self,
        draft: &mut Draft<'_>,
        reply: &mut ReplyBuilder,
        members: impl IntoIterator<Item = Scored<'a>>,
    ) -> Result<(), Reply> {
        for (member, score) in members {
            if self == ReplyFormat::Pairs {
                draft.append(reply, ReplyPart::Array(2))?;
            }
            draft.append(reply, ReplyPart::Bulk(member))?;
            if self != ReplyFormat::Members {
                draft.charge(FORMATTING_BYTES);
                draft.append(reply, ReplyPart::Double(&double::digits(score)))?;
            }
        }
        Ok(())
    }
}

pub(super) fn score_reply(draft: &mut Draft<'_>, score: f64) -> CommandResult {
    draft.double(&double::digits(score))
}
