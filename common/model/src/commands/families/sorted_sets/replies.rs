//! Formats members and scores for replies.

use collections::types::Scored;

use crate::commands::double;
use crate::commands::draft::{CommandResult, Draft, Reply};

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
        self.elements(draft, members).map(Reply::Array)
    }

    pub(super) fn elements<'a>(
        self,
        draft: &mut Draft<'_>,
        members: impl IntoIterator<Item = Scored<'a>>,
    ) -> Result<Vec<Reply>, Reply> {
        let mut parts = Vec::new();
        for (member, number) in members {
            let member = draft.bulk(member)?;
            match self {
                ReplyFormat::Members => parts.push(member),
                ReplyFormat::Flat => parts.extend([member, score_reply(draft, number)?]),
                ReplyFormat::Pairs => {
                    parts.push(Reply::Array(vec![member, score_reply(draft, number)?]));
                }
            }
        }
        Ok(parts)
    }
}

pub(super) fn score_reply(draft: &mut Draft<'_>, score: f64) -> CommandResult {
    draft.double(double::text(score))
}
