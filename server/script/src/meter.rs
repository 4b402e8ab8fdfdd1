//! Checks the time and memory of a running script, and collects its garbage.
//!
//! One instruction can take long: joining two strings of 100 MB copies and hashes them. So the more
//! memory a script has, the fewer instructions run between two checks.
//!
//! Lua's collector is stopped, and runs only from here. So no finalizer runs where an error of it
//! would jump over Rust's frames.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mlua::{HookTriggers, Lua, Result, VmState};
use model::transaction::{Aborted, KillSwitch, Purpose};
use nix::time::ClockId;

use crate::limits::{Limit, Limits, MAX_CACHE_BYTES, MAX_LOAD_STEPS, STEP_TIME};
use crate::source::Kind;

/// Less garbage than this is not worth a collection.
const GARBAGE_BYTES: usize = 128 * 1024;

/// A collection between runs visits all compiled scripts, so it waits for this much garbage.
const RESTING_GARBAGE_BYTES: usize = 512 * 1024;

/// Between runs, collections are repeated while each frees this much.
const SHRINK_BYTES: usize = 32 * 1024;

/// The sum of all `resting_bytes`.
static RESTING_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The memory of this process's Lua states, after their last collections between runs.
pub fn interpreter_bytes() -> u64 {
    RESTING_BYTES.load(Ordering::Relaxed) as u64
}

/// What the hook and the library functions share.
#[derive(Default)]
pub(crate) struct Meter {
    pub(crate) limits: Limits,
    readings: Mutex<Readings>,
}

#[derive(Default)]
struct Readings {
    clock: Clock,
    /// Only a script on a thread has one.
    kill_switch: Option<KillSwitch>,
    kind: Kind,
    /// The steps so far, if a library is being loaded.
    load_steps: Option<usize>,
    /// Why the script must end. Once it is set, every check fails.
    aborted: Option<Limit>,
    /// The memory that the Lua state may have during this run.
    most_bytes: usize,
    /// The instructions between two calls of the hook.
    interval: usize,
    /// The memory after the last collection between runs.
    resting_bytes: usize,
    /// The memory that is not the running script's.
    base_bytes: usize,
    /// The memory at which the running script's garbage is collected.
    collect_at_bytes: usize,
}

impl Drop for Readings {
    fn drop(&mut self) {
        self.rest_at(0);
    }
}

impl Readings {
    fn rest_at(&mut self, bytes: usize) {
        RESTING_BYTES.fetch_add(bytes, Ordering::Relaxed);
        RESTING_BYTES
            .fetch_sub(std::mem::replace(&mut self.resting_bytes, bytes), Ordering::Relaxed);
    }

    fn abort(&mut self, reason: impl Into<Limit>) -> mlua::Error {
        self.aborted.get_or_insert_with(|| reason.into());
        mlua::Error::runtime("aborted")
    }

    fn plan_collection(&mut self, used_bytes: usize) {
        self.collect_at_bytes =
            next_collection(used_bytes).min(used_bytes.midpoint(self.most_bytes));
    }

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
        if self.aborted.is_some() || self.clock.is_up(steps, limits.time) {
            return Err(self.abort(Limit::Time));
        }
        if used_bytes > self.most_bytes {
            return Err(self.abort(Limit::Memory));
        }
        Ok(())
    }
}

impl Meter {
    pub(crate) fn new(limits: Limits) -> Meter {
        Meter { limits, readings: Mutex::default() }
    }

    fn readings(&self) -> MutexGuard<'_, Readings> {
        self.readings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_kill_switch(&self, switch: KillSwitch) {
        self.readings().kill_switch = Some(switch);
    }

    /// The name of the running source in error messages.
    pub(crate) fn source_name(&self) -> &'static str {
        self.readings().kind.name()
    }

    pub(crate) fn ignore_the_clock(&self) {
        self.readings().clock = Clock::Steps(0);
    }

    pub(crate) fn ignores_the_clock(&self) -> bool {
        matches!(self.readings().clock, Clock::Steps(_))
    }

    pub(crate) fn take_time(&self) -> Duration {
        self.readings().clock.take(self.limits.time)
    }

    /// The time of this transaction's scripts so far.
    pub(crate) fn time(&self) -> Duration {
        self.readings().clock.so_far(self.limits.time)
    }

    /// Ends the script. Returns the error that unwinds it.
    pub(crate) fn abort(&self, reason: impl Into<Limit>) -> mlua::Error {
        self.readings().abort(reason)
    }

    pub(crate) fn take_abort(&self) -> Option<Aborted> {
        self.readings().aborted.take().map(|limit| self.limits.error(limit))
    }

    /// Takes charge of a new Lua state.
    pub(crate) fn attach(&self, lua: &Lua) -> Result<()> {
        let mut readings = self.readings();
        readings.rest_at(collect(lua)?);
        readings.interval = 0;
        Ok(())
    }

    /// Begins a run.
    pub(crate) fn begin(&self, lua: &Lua, purpose: Purpose<'_>) -> Result<()> {
        let (mut readings, used) = (self.readings(), lua.used_memory());
        if let Some(switch) = &readings.kill_switch {
            switch.show(purpose);
        }
        readings.kind = Kind::of(purpose);
        readings.load_steps = matches!(purpose, Purpose::Register).then_some(0);
        readings.base_bytes = used;
        readings.most_bytes = used + self.limits.memory_bytes;
        readings.plan_collection(used);
        readings.spend(1, used, &self.limits)
    }

    /// Whether the runs so far have left enough garbage for [`Meter::rest`].
    pub(crate) fn wants_rest(&self, lua: &Lua) -> bool {
        let resting_bytes = self.readings().resting_bytes;
        lua.used_memory() > resting_bytes + resting_bytes.max(RESTING_GARBAGE_BYTES)
    }

    /// Collects the garbage between runs. Returns whether the rest is small enough to keep.
    pub(crate) fn rest(&self, lua: &Lua) -> Result<bool> {
        let (mut readings, mut left) = (self.readings(), collect(lua)?);
        // A collection only halves Lua's buffer, its stack and its table of strings.
        let mut before = usize::MAX;
        while left > readings.resting_bytes + SHRINK_BYTES && left + SHRINK_BYTES < before {
            (before, left) = (left, collect(lua)?);
        }
        readings.rest_at(left);
        Ok(left <= MAX_CACHE_BYTES)
    }

    /// Checks the limits before work that nothing can interrupt, so that all its time counts.
    pub(crate) fn before_long_step(&self, lua: &Lua) -> Result<()> {
        self.readings().clock.read_next_time();
        self.spend(lua, 1)
    }

    /// Counts the work of Rust code, and checks the limits.
    pub(crate) fn spend(&self, lua: &Lua, steps: usize) -> Result<()> {
        self.readings().spend(steps, lua.used_memory(), &self.limits)
    }

    /// Checks the limits before Lua's instructions go on, and sets those until the next check.
    pub(crate) fn check(self: &Arc<Self>, lua: &Lua, steps: usize) -> Result<()> {
        let (mut readings, mut used) = (self.readings(), lua.used_memory());
        readings.spend(steps, used, &self.limits)?;
        if used > readings.collect_at_bytes {
            used = collect(lua)?;
            // The garbage of earlier runs is gone, too.
            readings.base_bytes = readings.base_bytes.min(used);
            readings.most_bytes = readings.base_bytes + self.limits.memory_bytes;
            readings.plan_collection(used);
        }
        let own = used.saturating_sub(readings.base_bytes);
        lua.set_memory_limit(readings.most_bytes)?;

        // The garbage of these instructions has room, too.
        let interval =
            1 << (self.limits.memory_bytes / own.max(1)).clamp(1, self.limits.interval).ilog2();
        if interval != readings.interval {
            readings.interval = interval;
            let meter = Arc::clone(self);
            let triggers = HookTriggers::new().every_nth_instruction(interval as u32);
            lua.set_global_hook(triggers, move |lua, _| {
                meter.check(lua, interval).map(|()| VmState::Continue)
            })?;
        }
        Ok(())
    }
}

/// Lets Rust code allocate freely until the next [`Meter::check`]. It must call [`Meter::spend`]
/// instead. Without a limit, mlua needs no protected call for each string and table.
pub(crate) fn lift_memory_limit(lua: &Lua) -> Result<()> {
    lua.set_memory_limit(0).map(drop)
}

/// Returns the memory that is left.
fn collect(lua: &Lua) -> Result<usize> {
    let limit = lua.set_memory_limit(0)?;
    let result = lua.gc_collect();
    // A collection restarts the collector.
    lua.gc_stop();
    lua.set_memory_limit(limit)?;
    result.map(|()| lua.used_memory())
}

fn next_collection(used_bytes: usize) -> usize {
    used_bytes + used_bytes.max(GARBAGE_BYTES)
}

// The time that the scripts of one transaction have taken.
//
// The limit is on the thread's processor time, so that a busy machine ends no script. Reading that
// is a system call. So the wall clock, which is cheap and never slower, says when to read it.
//
// The time before the first reading may have been one slow instruction, or a wait for the
// processor. The limit counts a millisecond for it. The server's pacing is told all of it.

/// A transaction that ends within this time never reads the processor's clock.
const SHORT: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(crate) enum Clock {
    /// No script of this transaction has begun.
    #[default]
    Idle,
    Running {
        started: Instant,
        /// The processor time at the first reading, and the wall time until then.
        first: Option<(Duration, Duration)>,
        /// The limit cannot be reached before this much has elapsed.
        next_reading: Duration,
    },
    /// Steps are counted instead.
    Steps(usize),
}

impl Clock {
    /// Counts `steps`, and tells whether the time is up. The first call starts the clock.
    pub(crate) fn is_up(&mut self, steps: usize, limit: Duration) -> bool {
        match self {
            Clock::Idle => {
                *self =
                    Clock::Running { started: Instant::now(), first: None, next_reading: SHORT };
                false
            }
            Clock::Running { started, first, next_reading } => {
                let elapsed = started.elapsed();
                if elapsed < *next_reading {
                    return false;
                }
                let now = processor_time().unwrap_or(elapsed);
                let (origin, before) = *first.get_or_insert((now, elapsed));
                let used = now.saturating_sub(origin) + before.min(SHORT);
                *next_reading = elapsed + limit.saturating_sub(used);
                used >= limit
            }
            Clock::Steps(count) => {
                *count = count.saturating_add(steps);
                time_of(*count) > limit
            }
        }
    }

    /// Makes the next check read the processor's clock.
    pub(crate) fn read_next_time(&mut self) {
        if let Clock::Running { next_reading, .. } = self {
            *next_reading = Duration::ZERO;
        }
    }

    /// Returns the time so far, and begins anew.
    pub(crate) fn take(&mut self, limit: Duration) -> Duration {
        let time = self.so_far(limit);
        *self = if let Clock::Steps(_) = self { Clock::Steps(0) } else { Clock::Idle };
        time
    }

    pub(crate) fn so_far(&self, limit: Duration) -> Duration {
        match *self {
            Clock::Idle => Duration::ZERO,
            Clock::Running { started, first: None, .. } => started.elapsed().min(limit),
            Clock::Running { started, first: Some((origin, before)), .. } => {
                let now = processor_time().unwrap_or_else(|| started.elapsed());
                now.saturating_sub(origin) + before.min(limit)
            }
            Clock::Steps(count) => time_of(count).min(limit),
        }
    }
}

fn time_of(steps: usize) -> Duration {
    STEP_TIME * u32::try_from(steps).unwrap_or(u32::MAX)
}

/// `None` on a system without that clock. The wall clock then takes its place.
fn processor_time() -> Option<Duration> {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().ok().map(Duration::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_TIME: Duration = Duration::from_millis(50);

    #[test]
    fn a_slow_first_step_is_reported_but_ends_no_script() {
        for is_checked in [false, true] {
            let mut clock = Clock::default();
            assert!(!clock.is_up(1, MAX_TIME));
            std::thread::sleep(MAX_TIME);
            assert!(!(is_checked && clock.is_up(1, MAX_TIME)));
            assert!(clock.take(MAX_TIME) >= MAX_TIME);
        }
    }

    #[test]
    fn a_step_that_is_announced_counts_in_full() {
        let mut clock = Clock::default();
        assert!(!clock.is_up(1, MAX_TIME));
        clock.read_next_time();
        assert!(!clock.is_up(1, MAX_TIME));
        let until = processor_time().unwrap() + MAX_TIME + SHORT;
        while processor_time().unwrap() < until {}
        assert!(clock.is_up(1, MAX_TIME));
    }
}
