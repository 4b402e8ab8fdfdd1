//! The settings of `cjson`. Each has a function, which changes it if it gets an argument, and returns
//! it. Redis keeps them for all later scripts of all clients; here they end with the run.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mlua::{IntoLuaMulti, Result, Value};

use crate::native::{Library, Native};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Switch {
    Off,
    On,
    /// Numbers that JSON lacks are written as `null`.
    Null,
}

#[derive(Clone, Copy)]
pub(super) struct Settings {
    /// Whether a sparse array becomes an object. Otherwise it is an error.
    pub(super) converts_sparse: Switch,
    sparse_ratio: usize,
    sparse_safe: usize,
    pub(super) encode_depth: usize,
    pub(super) decode_depth: usize,
    pub(super) digits: usize,
    pub(super) encodes_invalid: Switch,
    pub(super) decodes_invalid: Switch,
    /// It changes no result.
    keeps_buffer: Switch,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            converts_sparse: Switch::Off,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth: 1000,
            decode_depth: 1000,
            digits: 14,
            encodes_invalid: Switch::Off,
            decodes_invalid: Switch::On,
            keeps_buffer: Switch::On,
        }
    }
}

impl Settings {
    pub(super) fn is_sparse(&self, entries: usize, length: usize) -> bool {
        self.sparse_ratio > 0 && length > self.sparse_safe.max(entries * self.sparse_ratio)
    }
}

/// The settings that the functions of one table share.
#[derive(Clone, Default)]
pub(super) struct Shared(Arc<Mutex<Settings>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Settings> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn get(&self) -> Settings {
        *self.lock()
    }

    pub(super) fn reset(&self) {
        *self.lock() = Settings::default();
    }

    pub(super) fn add_functions(&self, cjson: &Library<'_>) -> Result<()> {
        const MOST: usize = i32::MAX as usize;
        self.add(cjson, "encode_sparse_array", 3, |native, it| {
            Ok((
                switch(native, false, &mut it.converts_sparse)?,
                number(native, 2, 0..=MOST, &mut it.sparse_ratio)?,
                number(native, 3, 0..=MOST, &mut it.sparse_safe)?,
            ))
        })?;
        self.add(cjson, "encode_max_depth", 1, |native, it| {
            number(native, 1, 1..=MOST, &mut it.encode_depth)
        })?;
        self.add(cjson, "decode_max_depth", 1, |native, it| {
            number(native, 1, 1..=MOST, &mut it.decode_depth)
        })?;
        self.add(cjson, "encode_number_precision", 1, |native, it| {
            number(native, 1, 1..=14, &mut it.digits)
        })?;
        self.add(cjson, "encode_invalid_numbers", 1, |native, it| {
            switch(native, true, &mut it.encodes_invalid)
        })?;
        self.add(cjson, "decode_invalid_numbers", 1, |native, it| {
            switch(native, false, &mut it.decodes_invalid)
        })?;
        self.add(cjson, "encode_keep_buffer", 1, |native, it| {
            switch(native, false, &mut it.keeps_buffer)
        })
    }

    fn add<T: IntoLuaMulti + 'static>(
        &self,
        cjson: &Library<'_>,
        name: &'static str,
        most_arguments: usize,
        change: fn(&Native<'_>, &mut Settings) -> Result<T>,
    ) -> Result<()> {
        let shared = self.clone();
        cjson.add(name, move |native| {
            if native.arguments.len() > most_arguments {
                return Err(native.bad_argument(most_arguments + 1, "found too many arguments"));
            }
            change(native, &mut shared.lock())
        })
    }
}

fn number(
    native: &Native<'_>,
    position: usize,
    range: RangeInclusive<usize>,
    setting: &mut usize,
) -> Result<usize> {
    let given = usize::try_from(native.integer_or(position, *setting as i64)?).ok();
    *setting = given.filter(|it| range.contains(it)).ok_or_else(|| {
        // Redis blames the first argument for each.
        let (least, most) = range.into_inner();
        native.bad_argument(1, format_args!("expected integer between {least} and {most}"))
    })?;
    Ok(*setting)
}

fn switch(native: &Native<'_>, takes_null: bool, setting: &mut Switch) -> Result<Value> {
    *setting = match native.value(1) {
        Value::Nil => *setting,
        Value::Boolean(true) => Switch::On,
        Value::Boolean(false) => Switch::Off,
        _ => match &*native.string(1)?.as_bytes() {
            b"on" => Switch::On,
            b"off" => Switch::Off,
            b"null" if takes_null => Switch::Null,
            other => {
                let shown = other[..other.len().min(128)].escape_ascii();
                return Err(native.bad_argument(1, format_args!("invalid option '{shown}'")));
            }
        },
    };
    match *setting {
        Switch::Null => native.new_string("null"),
        other => Ok(Value::Boolean(other == Switch::On)),
    }
}
