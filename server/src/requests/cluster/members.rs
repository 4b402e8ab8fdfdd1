//! The information about a member that the core carries for the server: JSON in the log.

use std::cell::RefCell;
use std::sync::Arc;

use common::cluster::control::MemberInfo;
use hashbrown::HashMap;
use serde::{Deserialize, Serialize};

/// At most this many decoded records are remembered.
const REMEMBERED: usize = 256;

/// Records by their bytes, each with the number of its moves.
type Decoded = HashMap<Arc<[u8]>, (MemberInfo, u64), foldhash::fast::RandomState>;

thread_local! {
    /// The decoded records. A leader looks at the same few records several times a second, and a
    /// simulated cluster would spend a sixth of its time on decoding them.
    static DECODED: RefCell<Decoded> = RefCell::default();
}

/// Encodes the `info` of a Raft member.
pub fn info_bytes(info: &MemberInfo) -> Arc<[u8]> {
    serde_json::to_vec(info).unwrap_or_default().into()
}

/// How often a member has changed its address for clients. It stands beside the other fields.
#[derive(Serialize, Deserialize)]
struct Moved<T> {
    #[serde(flatten)]
    info: T,
    #[serde(default)]
    moves: u64,
}

/// Like [`info_bytes`], for a member that has moved so often.
pub(crate) fn moved_bytes(info: &MemberInfo, moves: u64) -> Arc<[u8]> {
    serde_json::to_vec(&Moved { info, moves }).unwrap_or_default().into()
}

/// How often the member with this `info` has moved.
pub(crate) fn moves_of(bytes: &Arc<[u8]>) -> u64 {
    decode(bytes).map_or(0, |(_, moves)| moves)
}

/// Decodes the result of [`info_bytes`].
pub fn info_of(bytes: &Arc<[u8]>) -> Option<MemberInfo> {
    decode(bytes).map(|(info, _)| info)
}

fn decode(bytes: &Arc<[u8]>) -> Option<(MemberInfo, u64)> {
    DECODED.with_borrow_mut(|decoded| {
        if let Some(record) = decoded.get(bytes) {
            return Some(record.clone());
        }
        let info: MemberInfo = serde_json::from_slice(bytes).ok()?;
        let Moved { info: (), moves } = serde_json::from_slice(bytes).ok()?;
        if decoded.len() == REMEMBERED {
            decoded.clear();
        }
        decoded.insert(Arc::clone(bytes), (info.clone(), moves));
        Some((info, moves))
    })
}
