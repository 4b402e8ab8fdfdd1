//! Large structures that are no longer needed. The sweep frees them part by part.

/// So many parts are freed at once instead.
const FEW_PARTS: usize = 256;

/// Each iterator frees a part, and yields the cost in slots.
#[derive(Default)]
pub(crate) struct Garbage(Vec<Box<dyn Iterator<Item = usize> + Send + Sync>>);

impl Garbage {
    pub(crate) fn add(
        &mut self,
        parts: impl ExactSizeIterator + Send + Sync + 'static,
        slots_per_part: usize,
    ) {
        if parts.len() > FEW_PARTS {
            self.0.push(Box::new(parts.map(move |_| slots_per_part)));
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Frees a part. Returns the cost in slots, or `None` if there was nothing to free.
    pub(crate) fn free(&mut self) -> Option<usize> {
        self.0.last_mut()?.next().or_else(|| self.0.pop().map(|_| 1))
    }
}
