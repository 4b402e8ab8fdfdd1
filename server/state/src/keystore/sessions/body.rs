//! The reply to a transaction, as a session keeps it.

use std::ops::Deref;
use std::sync::Arc;

/// The longest reply that needs no allocation. Most replies are numbers.
const SHORT_BYTES: usize = 22;

#[derive(Clone, Eq, Debug)]
pub(crate) enum Body {
    Short {
        length: u8,
        bytes: [u8; SHORT_BYTES],
    },
    /// Frozen keystores share it.
    Long(Arc<[u8]>),
    /// That of a series, which may be too long to be copied in one turn.
    Collected(Arc<Vec<u8>>),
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
        Body::Collected(Arc::new(reply))
    }
}

impl PartialEq for Body {
    fn eq(&self, other: &Body) -> bool {
        **self == **other
    }
}

impl AsRef<[u8]> for Body {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Deref for Body {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Body::Short { length, bytes } => &bytes[..usize::from(*length)],
            Body::Long(bytes) => bytes,
            Body::Collected(bytes) => bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_keeps_a_reply_of_any_length() {
        for length in 0..2 * SHORT_BYTES as u8 {
            let reply: Vec<u8> = (1..=length).collect();
            assert_eq!(*Body::from(&reply[..]), reply);
        }
    }
}
