//! Enforces the time and memory limits of a running script, and collects its garbage.
//!
//! Work is counted in *steps*, each about one Lua instruction. Lua code is checked by a hook, which
//! calls [`Meter::check`] at an interval of instructions. Library functions written in Rust call
//! [`Meter::spend`] as they work, and `check` before they return. A *run* is one use of the Lua
//! state, which starts with [`Meter::begin`]. Unlike `spend`, `check` also collects garbage and
//! adjusts the interval.
//!
//! A single instruction can be slow: concatenating two 100 MB strings copies and hashes them. The
//! limits are therefore checked more often when a script has larger values.
//!
//! Lua's automatic collector is stopped, and collections run only from this module. A collection
//! runs finalizers, and Lua raises their errors with `longjmp`. An automatic collection could start
//! anywhere, so such an error could jump across Rust frames. `arguments.rs` also relies on this:
//! no string is freed unless [`Meter::collections`] changes.

use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use mlua::{HookTriggers, Lua, Result, VmState};
use model::transaction::{Aborted, KillSwitch, Purpose};

use crate::clock::Clock;
use crate::limits::{Limit, Limits, MAX_CACHE_BYTES, MAX_LOAD_STEPS};
use crate::source::Kind;

/// The minimum amount of garbage that is worth a collection. With a higher threshold, the garbage
/// would drop out of the CPU cache before its memory is freed and reused.
const MIN_GARBAGE_BYTES: usize = 128 * 1024;

/// Between runs, collections are repeated as long as each frees more than this.
const SHRINK_BYTES: usize = 32 * 1024;

/// The number of steps between two checks of the time limit. Not every step checks it, because
/// reading the clock takes as long as several Lua instructions.
const STEPS_PER_READING: usize = 256;

/// The sum of `idle_bytes` over all meters in the process.
static TOTAL_IDLE_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Returns the memory used by this process's Lua states, as of their last collections between runs.
pub fn interpreter_bytes() -> u64 {
    TOTAL_IDLE_BYTES.load(Ordering::Relaxed) as u64
}

/// The resource accounting that is shared by the instruction hook and the library functions.
pub(crate) struct Meter {
    pub(crate) limits: Limits,
    state: RefCell<MeterState>,
    collections: Cell<u64>,
}

#[derive(Default)]
struct MeterState {
    clock: Clock,
    /// Lets another thread abort the script. Set only for scripts that run on a separate thread.
    kill_switch: Option<KillSwitch>,
    kind: Kind,
    /// The number of steps so far, if a library is being loaded. Loading fails above
    /// [`MAX_LOAD_STEPS`].
    load_steps: Option<usize>,
    /// The reason why the script must stop. Once this is set, every check fails.
    aborted: Option<Limit>,
    /// The memory limit of the Lua state during this run.
    max_bytes: usize,
    /// The steps since the last check of the time limit. See [`MeterState::spend`].
    untimed_steps: usize,
    /// The number of instructions between two calls of the hook.
    interval: usize,
    /// The memory in use after the last collection between runs.
    idle_bytes: usize,
    /// The memory that does not belong to the running script.
    base_bytes: usize,
    /// The memory usage at which the next collection runs.
    collect_at_bytes: usize,
    /// The memory in use at the end of the last [`Meter::check`].
    checked_bytes: usize,
    /// The largest growth of the memory between two checks of this run.
    largest_growth_bytes: usize,
}

impl Drop for MeterState {
    fn drop(&mut self) {
        self.set_idle_bytes(0);
    }
}

impl MeterState {
    /// Records the memory in use between runs, and updates the process-wide total.
    fn set_idle_bytes(&mut self, bytes: usize) {
        TOTAL_IDLE_BYTES.fetch_add(bytes, Ordering::Relaxed);
        TOTAL_IDLE_BYTES
            .fetch_sub(std::mem::replace(&mut self.idle_bytes, bytes), Ordering::Relaxed);
    }

    #[cold]
    fn abort(&mut self, reason: impl Into<Limit>) -> mlua::Error {
        self.aborted.get_or_insert_with(|| reason.into());
        mlua::Error::runtime("aborted")
    }

    /// Schedules the next collection, at the latest for when half of the remaining memory is used.
    fn plan_collection(&mut self, used_bytes: usize) {
        self.collect_at_bytes =
            next_collection(used_bytes).min(used_bytes.midpoint(self.max_bytes));
    }

    /// Makes the next [`MeterState::spend`] check the time, however few steps it counts.
    fn note_uncounted_work(&mut self) {
        self.untimed_steps = STEPS_PER_READING;
    }

    /// Returns the number of instructions that may run before the next check. The garbage that
    /// those instructions create must fit within the memory limit, so the number depends on an
    /// estimate of the script's largest value.
    ///
    /// A script first runs on the server's event loop with small limits, and runs again on a
    /// separate thread if it exceeds them. The script's total memory is a safe estimate, but it
    /// makes a script with many small values several times slower on the event loop. As long as a
    /// script is within the event loop's memory limit, the estimate is therefore the largest growth
    /// between two checks. An estimate that is too low then only causes the second run.
    fn choose_interval(&self, used_bytes: usize, limits: &Limits) -> usize {
        let script_bytes = used_bytes.saturating_sub(self.base_bytes);
        let value_bytes = match script_bytes <= Limits::EVENT_LOOP.memory_bytes {
            true => script_bytes.min(self.largest_growth_bytes),
            false => script_bytes,
        };
        // Round down to a power of two. `check` replaces the hook whenever the result changes.
        1 << (limits.memory_bytes / value_bytes.max(1)).clamp(1, limits.check_interval).ilog2()
    }

    /// Counts `steps`, and fails if the script has been killed or has exceeded a limit. A real
    /// clock is read only once [`STEPS_PER_READING`] steps have accumulated.
    #[inline]
    fn spend(&mut self, steps: usize, used_bytes: usize, limits: &Limits) -> Result<()> {
        if let Some(error) = self.kill_switch.as_ref().and_then(KillSwitch::error).cloned() {
            return Err(self.abort(Aborted(error)));
        }
        if let Some(load_steps) = &mut self.load_steps {
            *load_steps += steps;
            if *load_steps > MAX_LOAD_STEPS {
                return Err(self.abort(Limit::LoadTime));
            }
        }
        self.untimed_steps += steps;
        let checks_time = self.untimed_steps >= STEPS_PER_READING || self.clock.counts_steps();
        if checks_time {
            self.untimed_steps = 0;
        }
        if self.aborted.is_some() || (checks_time && self.clock.is_over_limit(steps, limits.time)) {
            return Err(self.abort(Limit::Time));
        }
        if used_bytes > self.max_bytes {
            return Err(self.abort(Limit::Memory));
        }
        Ok(())
    }
}

impl Meter {
    pub(crate) fn new(limits: Limits) -> Meter {
        Meter { limits, state: RefCell::default(), collections: Cell::new(0) }
    }

    fn state(&self) -> RefMut<'_, MeterState> {
        self.state.borrow_mut()
    }

    /// Returns the name of the running source, as it appears in error messages.
    pub(crate) fn source_name(&self) -> &'static str {
        self.state().kind.name()
    }

    pub(crate) fn uses_step_clock(&self) -> bool {
        self.state().clock.counts_steps()
    }

    /// Returns the transaction's clock, which must be passed to [`Meter::begin`] for the
    /// transaction's next run.
    pub(crate) fn clock(&self) -> Clock {
        self.state().clock
    }

    /// Returns the time that this transaction's scripts have used so far.
    pub(crate) fn time(&self) -> Duration {
        self.state().clock.time_used(self.limits.time)
    }

    /// Aborts the script, and returns the error that unwinds it.
    pub(crate) fn abort(&self, reason: impl Into<Limit>) -> mlua::Error {
        self.state().abort(reason)
    }

    pub(crate) fn take_abort(&self) -> Option<Aborted> {
        self.state().aborted.take().map(|limit| self.limits.error(limit))
    }

    /// Starts metering a new Lua state.
    pub(crate) fn attach(&self, lua: &Lua) -> Result<()> {
        let mut readings = self.state();
        readings.set_idle_bytes(self.collect(lua)?);
        // No real interval is 0, so the first `check` installs the hook.
        readings.interval = 0;
        Ok(())
    }

    /// Starts metering a run. `clock` has the time of the transaction's earlier runs.
    pub(crate) fn begin(
        &self,
        lua: &Lua,
        purpose: Purpose<'_>,
        clock: Clock,
        kill_switch: Option<&KillSwitch>,
    ) -> Result<()> {
        let mut readings = self.state();
        let used = lua.used_memory();
        if let Some(switch) = kill_switch {
            switch.set_running(purpose);
        }
        readings.kill_switch = kill_switch.cloned();
        readings.clock = clock;
        readings.kind = Kind::of(purpose);
        readings.load_steps = matches!(purpose, Purpose::Register).then_some(0);
        readings.base_bytes = used;
        readings.max_bytes = used + self.limits.memory_bytes;
        (readings.checked_bytes, readings.largest_growth_bytes) = (used, 0);
        readings.plan_collection(used);
        readings.note_uncounted_work();
        // This check starts the clock, or fails if the transaction's earlier runs have used up its
        // time.
        readings.spend(1, used, &self.limits)
    }

    /// Returns whether earlier runs have left enough garbage to justify a collection between runs.
    pub(crate) fn needs_idle_collection(&self, lua: &Lua) -> bool {
        lua.used_memory() > next_collection(self.state().idle_bytes)
    }

    /// Collects garbage between runs. Returns whether the Lua state is then small enough to keep.
    pub(crate) fn collect_while_idle(&self, lua: &Lua) -> Result<bool> {
        let mut readings = self.state();
        let mut left = self.collect(lua)?;
        // Repeat, because one collection only halves Lua's buffer, stack and string table.
        let mut before = usize::MAX;
        while left > readings.idle_bytes + SHRINK_BYTES && left + SHRINK_BYTES < before {
            (before, left) = (left, self.collect(lua)?);
        }
        readings.set_idle_bytes(left);
        Ok(left <= MAX_CACHE_BYTES)
    }

    /// Runs a full collection, and returns the memory still in use.
    fn collect(&self, lua: &Lua) -> Result<usize> {
        self.collections.update(|count| count + 1);
        let limit = lua.set_memory_limit(0)?;
        let result = lua.gc_collect();
        // A manual collection restarts the automatic collector, so stop it again.
        lua.gc_stop();
        lua.set_memory_limit(limit)?;
        result.map(|()| lua.used_memory())
    }

    /// Returns the number of garbage collections so far.
    pub(crate) fn collections(&self) -> u64 {
        self.collections.get()
    }

    /// Checks the limits and reads the CPU clock before uninterruptible work, so that the work's
    /// full time is counted.
    pub(crate) fn before_long_step(&self, lua: &Lua) -> Result<()> {
        self.state().clock.force_next_reading();
        self.spend(lua, 1)
    }

    /// Makes the next [`Meter::check`] read the clock, because some work is not counted in steps.
    pub(crate) fn note_uncounted_work(&self) {
        self.state().note_uncounted_work();
    }

    /// Charges for work done in Rust code, and checks all limits.
    pub(crate) fn spend(&self, lua: &Lua, steps: usize) -> Result<()> {
        self.note_uncounted_work();
        self.charge(lua, steps)
    }

    /// Like [`Meter::spend`], but reads the clock only if enough steps have accumulated.
    pub(crate) fn charge(&self, lua: &Lua, steps: usize) -> Result<()> {
        self.state().spend(steps, lua.used_memory(), &self.limits)
    }

    /// Checks the limits before Lua code continues, collects garbage if needed, and sets the number
    /// of instructions until the next check.
    pub(crate) fn check(self: &Rc<Self>, lua: &Lua, steps: usize) -> Result<()> {
        let mut readings = self.state();
        let mut used = lua.used_memory();
        readings.spend(steps, used, &self.limits)?;
        let growth = used.saturating_sub(readings.checked_bytes);
        readings.largest_growth_bytes = readings.largest_growth_bytes.max(growth);
        if used > readings.collect_at_bytes {
            readings.note_uncounted_work();
            used = self.collect(lua)?;
            // The collection also freed the garbage of earlier runs, so lower the baseline.
            readings.base_bytes = readings.base_bytes.min(used);
            readings.max_bytes = readings.base_bytes + self.limits.memory_bytes;
            readings.plan_collection(used);
        }
        readings.checked_bytes = used;
        lua.set_memory_limit(readings.max_bytes)?;

        let interval = readings.choose_interval(used, &self.limits);
        if interval != readings.interval {
            // Setting the hook resets Lua's instruction count, which delays the hook's next call.
            // Check the time now, so that repeated changes cannot postpone that check. Spending 0
            // steps runs the checks without charging anything.
            readings.note_uncounted_work();
            readings.spend(0, used, &self.limits)?;
            readings.interval = interval;
            let meter = Rc::clone(self);
            let triggers = HookTriggers::new().every_nth_instruction(interval as u32);
            lua.set_global_hook(triggers, move |lua, _| {
                // Any instruction may have been slow.
                meter.note_uncounted_work();
                meter.check(lua, interval).map(|()| VmState::Continue)
            })?;
        }
        Ok(())
    }
}

/// Lets Rust code allocate without a limit until the next [`Meter::check`]. That code must call
/// [`Meter::spend`] regularly to check the memory itself. This is faster, because with a memory
/// limit mlua makes a protected call for each string and table that it creates.
pub(crate) fn lift_memory_limit(lua: &Lua) -> Result<()> {
    lua.set_memory_limit(0).map(drop)
}

/// Returns the memory usage at which enough garbage may have accumulated for another collection.
fn next_collection(used_bytes: usize) -> usize {
    used_bytes + used_bytes.max(MIN_GARBAGE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_values_shorten_the_interval_on_the_event_loop() {
        let interval = |used_kib: usize, growth_kib: usize, limits: Limits| {
            let mut state = MeterState::default();
            state.largest_growth_bytes = growth_kib << 10;
            state.choose_interval(used_kib << 10, &limits)
        };
        assert_eq!(interval(256, 2, Limits::EVENT_LOOP), 128);
        assert_eq!(interval(256, 64, Limits::EVENT_LOOP), 8);
        // A script that outgrows the event loop's memory limit is already on a thread and gets no
        // second attempt, so its total memory serves as the estimate.
        assert_eq!(interval(256 << 10, 2, Limits::full(Duration::ZERO)), 4);
    }
}
