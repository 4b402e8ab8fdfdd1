//! Jobs that may have been lost with a node.

use super::finding::{Finding, Kind};
use crate::status::Status;

pub(super) fn check(status: &Status) -> Vec<Finding> {
    let newest = status.live().map(|(.., said)| said).max_by_key(|said| said.applied_index);
    let pops = match newest.map_or(0, |said| said.condition.pops_in_doubt) {
        0 => return Vec::new(),
        1 => "1 blocking pop is".to_owned(),
        count => format!("{count} blocking pops are"),
    };
    let cause =
        format!("{pops} in doubt: a node was lost before it knew that a client had the reply");
    let advice = "with a Redis client, see them by `INDOUBT LIST`, and put them back by `INDOUBT \
                  RETURN *` or forget them by `INDOUBT DROP *`; the setting return-in-doubt puts \
                  back such jobs by itself";
    vec![Finding::new(Kind::PopsInDoubt, cause, advice)]
}
