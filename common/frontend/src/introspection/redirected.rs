//! The invalidations that other connections have redirected to one.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use base::os::sync::locked;
use protocol::Invalidation;

#[derive(Default, Debug)]
pub(crate) struct Redirected {
    unread: Mutex<Vec<Invalidation>>,
    /// Their size. Every connection reads this often, so it is outside of the lock.
    bytes: AtomicUsize,
    is_used: AtomicBool,
}

impl Redirected {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.load(Ordering::Acquire) == 0
    }

    /// Whether a connection has ever named this one as its target.
    #[inline]
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    pub(crate) fn add(&self, more: Vec<Invalidation>) {
        self.is_used.store(true, Ordering::Release);
        let mut unread = locked(&self.unread);
        for invalidation in more {
            if unread.first() == Some(&Invalidation::Everything) {
                return;
            }
            let keys = if let Invalidation::Keys(keys) = &invalidation { &keys[..] } else { &[] };
            let bytes = 1 + keys.iter().map(|it| it.len() + Invalidation::KEY_BYTES).sum::<usize>();
            let before = self.bytes.fetch_add(bytes, Ordering::Release);
            match keys.is_empty() || before + bytes > Invalidation::MOST_UNREAD_BYTES {
                true => *unread = vec![Invalidation::Everything],
                false => unread.push(invalidation),
            }
        }
    }

    pub(crate) fn take(&self) -> Vec<Invalidation> {
        let mut unread = locked(&self.unread);
        self.bytes.store(0, Ordering::Release);
        std::mem::take(&mut *unread)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_keys_become_everything() {
        let redirected = Redirected::default();
        let one = Invalidation::Keys(vec![vec![0; 4096].into()]);
        for (count, expected) in [(2000, Invalidation::Everything), (1, one.clone())] {
            redirected.add(vec![one.clone(); count]);
            assert!(!redirected.is_empty());
            assert_eq!(redirected.take(), [expected]);
            assert!(redirected.is_empty());
        }
    }
}
