//! Lets a value that is `Send` own one that is not, by keeping the latter in thread-local storage.
//!
//! A Lua state is `Send` only with mlua's `send` feature, which takes a lock in every call into
//! mlua. The interpreter must be `Send` nevertheless, because a server moves between threads when
//! it starts and stops, and a long transaction takes its interpreter to a separate thread. The Lua
//! state is only a cache, so it stays on its thread, and the interpreter creates another one on the
//! new thread.

use std::any::Any;
use std::cell::RefCell;
use std::marker::PhantomData;
use std::sync::{Arc, Weak};

struct Entry {
    /// Identifies the [`PerThread`], and shows whether it still exists.
    owner: Weak<()>,
    value: Option<Box<dyn Any>>,
}

thread_local! {
    /// A thread usually has one entry. The simulator has up to two for each server.
    static ENTRIES: RefCell<Vec<Entry>> = const { RefCell::new(Vec::new()) };
}

/// Holds at most one value for each thread.
///
/// Dropping it drops the current thread's value. The value of another thread is dropped when that
/// thread exits, or when it first stores a value for another `PerThread`.
pub(crate) struct PerThread<T> {
    id: Arc<()>,
    value_type: PhantomData<fn() -> T>,
}

impl<T> Default for PerThread<T> {
    fn default() -> Self {
        PerThread { id: Arc::default(), value_type: PhantomData }
    }
}

impl<T> PerThread<T> {
    fn position(&self, entries: &[Entry]) -> Option<usize> {
        entries.iter().position(|entry| entry.owner.as_ptr() == Arc::as_ptr(&self.id))
    }
}

impl<T: 'static> PerThread<T> {
    /// Removes and returns the current thread's value.
    pub(crate) fn take(&self) -> Option<Box<T>> {
        ENTRIES.with_borrow_mut(|entries| {
            let position = self.position(entries)?;
            entries[position].value.take()?.downcast().ok()
        })
    }

    /// Stores the current thread's value.
    pub(crate) fn put(&self, value: Box<T>) {
        ENTRIES.with_borrow_mut(|entries| match self.position(entries) {
            Some(position) => entries[position].value = Some(value),
            None => {
                entries.retain(|entry| entry.owner.strong_count() > 0);
                entries.push(Entry { owner: Arc::downgrade(&self.id), value: Some(value) });
            }
        });
    }
}

impl<T> Drop for PerThread<T> {
    fn drop(&mut self) {
        // This fails only while the thread exits, which drops all its entries anyway.
        _ = ENTRIES.try_with(|entries| {
            let mut entries = entries.borrow_mut();
            self.position(&entries).map(|position| entries.swap_remove(position))
        });
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;

    #[test]
    fn each_owner_and_thread_has_its_own_value() {
        let [first, second] = [PerThread::default(), PerThread::default()];
        first.put(Box::new(Rc::new(1)));
        second.put(Box::new(Rc::new(2)));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                assert_eq!(first.take(), None);
                first.put(Box::new(Rc::new(3)));
            });
        });
        assert_eq!(first.take(), Some(Box::new(Rc::new(1))));
        assert_eq!(first.take(), None);
        assert_eq!(second.take(), Some(Box::new(Rc::new(2))));
    }

    #[test]
    fn values_of_dropped_owners_are_freed() {
        let value = Rc::new(());
        let owner = || {
            let owner = PerThread::default();
            owner.put(Box::new(Rc::clone(&value)));
            owner
        };
        drop(owner());
        assert_eq!(Rc::strong_count(&value), 1);

        let moved = owner();
        std::thread::spawn(move || drop(moved)).join().unwrap();
        let _next = owner();
        assert_eq!(Rc::strong_count(&value), 2);
    }
}
