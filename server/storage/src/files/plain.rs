//! The production replacement for the `faults` module, which injects file system errors in tests.
//!
//! The parent module wraps its file system calls in methods of [`Watch`]. Here, each method only
//! runs the real call, `act`.

use std::fs;
use std::io;
use std::path::Path;

use super::Mode;

/// A zero-cost watch that passes every call straight through.
#[derive(Debug)]
pub(super) struct Watch;

impl Watch {
    #[inline(always)]
    pub(super) fn open(
        _: &Path,
        _: Mode,
        act: impl FnOnce() -> io::Result<fs::File>,
    ) -> io::Result<(fs::File, Watch)> {
        Ok((act()?, Watch))
    }

    #[inline(always)]
    pub(super) fn make_dirs(_: &Path, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        act()
    }

    #[inline(always)]
    pub(super) fn rename(
        _: &Path,
        _: &Path,
        act: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        act()
    }

    #[inline(always)]
    pub(super) fn remove(_: &Path, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        act()
    }

    #[inline(always)]
    pub(super) fn sync_dir(_: &Path, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        act()
    }

    #[inline(always)]
    pub(super) fn read<T>(&self, act: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        act()
    }

    #[inline(always)]
    pub(super) fn write(
        &self,
        bytes: &[u8],
        _offset: impl FnOnce() -> io::Result<u64>,
        act: impl FnOnce(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        act(bytes)
    }

    #[inline(always)]
    pub(super) fn set_len(&self, _: u64, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        act()
    }

    #[inline(always)]
    pub(super) fn set_direct(&self, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        act()
    }

    #[inline(always)]
    pub(super) fn sync(&self, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        act()
    }
}
