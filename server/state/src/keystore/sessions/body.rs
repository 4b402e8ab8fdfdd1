//! The reply to a transaction, as a session keeps it.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};

use super::reference::ReferringReply;

/// The longest reply that needs no allocation. Most replies are numbers.
const SHORT_BYTES: usize = 22;

#[derive(Clone, Debug)]
pub(crate) enum Body {
    Short {
        length: u8,
        bytes: [u8; SHORT_BYTES],
    },
    /// Frozen keystores share it.
    Long(Arc<[u8]>),
    /// That of a series, which may be too long to be copied in one turn.
    Collected(Arc<Bytes>),
    Referring(Arc<ReferringReply>),
}

impl Body {
    #[inline]
    pub(super) fn len(&self) -> usize {
        match self {
            Body::Short { length, .. } => usize::from(*length),
            Body::Long(bytes) => bytes.len(),
            Body::Collected(bytes) => bytes.len(),
            Body::Referring(reply) => reply.len(),
        }
    }

    /// Appends its bytes.
    pub(super) fn encode(&self, out: &mut impl BufMut) {
        match self {
            Body::Short { bytes, .. } => out.put_slice(&bytes[..self.len()]),
            Body::Long(bytes) => out.put_slice(bytes),
            Body::Collected(bytes) => out.put_slice(bytes),
            Body::Referring(reply) => out.put(reply.whole()),
        }
    }

    pub(super) fn to_bytes(&self) -> Bytes {
        match self {
            Body::Short { bytes, .. } => Bytes::copy_from_slice(&bytes[..self.len()]),
            Body::Long(bytes) => Bytes::from_owner(Arc::clone(bytes)),
            Body::Collected(bytes) => Bytes::clone(bytes),
            Body::Referring(reply) => reply.whole().copy_to_bytes(reply.len()),
        }
    }
}

impl From<&[u8]> for Body {
    #[inline]
    fn from(reply: &[u8]) -> Self {
        let mut bytes = [0; SHORT_BYTES];
        let Some(used) = bytes.get_mut(..reply.len()) else { return Body::Long(reply.into()) };
        used.copy_from_slice(reply);
        Body::Short { length: reply.len() as u8, bytes }
    }
}

impl From<Vec<u8>> for Body {
    fn from(reply: Vec<u8>) -> Self {
        Body::Collected(Arc::new(reply.into()))
    }
}

impl PartialEq for Body {
    fn eq(&self, other: &Body) -> bool {
        self.to_bytes() == other.to_bytes()
    }
}

impl Eq for Body {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_keeps_a_reply_of_any_length() {
        for length in 0..2 * SHORT_BYTES as u8 {
            let reply: Vec<u8> = (1..=length).collect();
            assert_eq!(Body::from(&reply[..]).to_bytes(), reply);
        }
    }
}
