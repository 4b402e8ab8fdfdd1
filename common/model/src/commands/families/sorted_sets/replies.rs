//! Formats members and scores for replies.

use collections::types::Scored;

use crate::commands::double;
use crate::commands::draft::{Answer, Draft, Reply};

/// How a reply lists members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Listing {
    Members,
    /// Each member is followed by its score.
    Flat,
    /// Each member forms a two-element array with its score.
    Pairs,
}

impl Listing {
    /// Returns the format for a command that accepts `WITHSCORES`.
    pub(super) fn of(draft: &Draft<'_>, has_scores: bool) -> Listing {
        match has_scores {
            false => Listing::Members,
            true if draft.is_resp3() => Listing::Pairs,
            true => Listing::Flat,
        }
    }

    pub(super) fn reply<'a>(
        self,
        draft: &mut Draft<'_>,
        members: impl IntoIterator<Item = Scored<'a>>,
    ) -> Answer {
        self.parts(draft, members).map(Reply::Array)
    }

    pub(super) fn parts<'a>(
        self,
        draft: &mut Draft<'_>,
        members: impl IntoIterator<Item = Scored<'a>>,
    ) -> Result<Vec<Reply>, Reply> {
        let mut parts = Vec::new();
        for (member, number) in members {
            let member = draft.bulk(member)?;
            match self {
                Listing::Members => parts.push(member),
                Listing::Flat => parts.extend([member, score(draft, number)?]),
                Listing::Pairs => parts.push(Reply::Array(vec![member, score(draft, number)?])),
            }
        }
        Ok(parts)
    }
}

pub(super) fn score(draft: &mut Draft<'_>, score: f64) -> Answer {
    draft.double(double::text(score))
}
