//! `session`, which opens a session. Writes in a session can be retried and still take effect only
//! once. The outcome is `Opened`. A request that arrives too late is not applied. The rule is
//! implemented by the keystore's session table.
//!
//! ```text
//! session  code:u8 id:u64
//! ```

use bytes::BufMut;

use super::Description;
use super::codec::{self, Input, OperationError};

pub(super) const CODE: u8 = 16;

/// A request to open a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenSession {
    /// The session's ID, which is never 0.
    pub session: u64,
}

impl OpenSession {
    pub(super) fn describe(self) -> Description<'static> {
        Description { name: "session", session: Some(self.session), ..Description::default() }
    }

    pub(super) fn encode(self, out: &mut impl BufMut) {
        out.put_u8(CODE);
        out.put_u64_le(self.session);
    }

    pub(super) fn encoded_bytes(self) -> usize {
        1 + 8
    }

    pub(super) fn decode(input: &mut impl Input) -> Result<Self, OperationError> {
        match codec::u64(input)? {
            0 => Err(OperationError::NoSession),
            session => Ok(OpenSession { session }),
        }
    }
}
