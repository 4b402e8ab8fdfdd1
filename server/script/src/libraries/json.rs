//! The `cjson` library. Strings are treated as bytes and need not be valid UTF-8.
//!
//! Lua scripts use it to encode and decode JSON. Its work counts toward a script's limits.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::rc::Rc;

use mlua::{Either, Error, IntoLua, IntoLuaMulti, Result, Table, Value};

use crate::limits::{Limit, MAX_NESTING};
use crate::native::{Element, Library, Native, TYPICAL_OUTPUT_BYTES, as_number, type_name};
use crate::numbers;

/// The bytes that have a two-character escape, each with the character that follows the backslash.
const ESCAPES: [(u8, u8); 8] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'/', b'/'),
    (0x08, b'b'),
    (0x0c, b'f'),
    (b'\n', b'n'),
    (b'\r', b'r'),
    (b'\t', b't'),
];

/// Registers the library's functions and constants in the table `cjson`.
pub(super) fn add(cjson: &Library<'_>, settings: &SharedSettings) -> Result<()> {
    cjson.table.set("null", Value::NULL)?;
    cjson.table.set("_NAME", "cjson")?;
    cjson.table.set("_VERSION", "2.1.0")?;
    cjson.add("new", new)?;
    settings.add_functions(cjson)?;
    let shared = settings.clone();
    cjson.add("encode", move |native| {
        expect_one_argument(native)?;
        let out = Vec::with_capacity(TYPICAL_OUTPUT_BYTES);
        let mut encoder = Encoder { native, settings: shared.get(), out, ancestors: Vec::new() };
        encoder.value(native.value(1), 0)?;
        native.new_string(encoder.out)
    })?;
    let shared = settings.clone();
    cjson.add("decode", move |native| {
        expect_one_argument(native)?;
        let text = native.string(1)?.as_bytes();
        let mut decoder =
            Decoder { native, settings: shared.get(), text: &text, at: 0, token_start: 0 };
        let first = decoder.token()?;
        let value = decoder.value(first, 0)?;
        match decoder.token()? {
            Token::End => value.into_lua(native.lua),
            other => Err(decoder.unexpected("the end", &other)),
        }
    })
}

/// Implements `cjson.new`, which creates another `cjson` table with its own settings.
fn new(native: &Native<'_>) -> Result<Table> {
    native.spend(100)?;
    let cjson = Library { lua: native.lua, meter: native.meter, table: native.lua.create_table()? };
    add(&cjson, &SharedSettings::default())?;
    Ok(cjson.table)
}

fn expect_one_argument(native: &Native<'_>) -> Result<()> {
    match native.arguments.len() {
        1 => Ok(()),
        _ => Err(native.bad_argument(1, "expected 1 argument")),
    }
}

struct Encoder<'a> {
    native: &'a Native<'a>,
    settings: Settings,
    out: Vec<u8>,
    /// The addresses of the tables that are currently being encoded, used to detect cycles.
    ancestors: Vec<usize>,
}

impl Encoder<'_> {
    fn put(&mut self, text: impl AsRef<[u8]>) -> Result<()> {
        self.native.append(&mut self.out, text.as_ref())
    }

    fn cannot_serialize(&self, value: &Value, reason: &str) -> Error {
        self.native.error(format_args!("Cannot serialise {}: {reason}", type_name(value)))
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        match (value, as_number(value)) {
            // An integer that needs no rounding is common, and much cheaper to format.
            (Value::Integer(number), _)
                if number.unsigned_abs() < 10_u64.pow(self.settings.digits as u32) =>
            {
                self.put(itoa::Buffer::new().format(*number))
            }
            (_, Some(number)) if number.is_finite() => {
                self.put(numbers::format_significant(number, self.settings.digits as i32))
            }
            (_, Some(number)) => match self.settings.encodes_invalid {
                Switch::Off => Err(self.cannot_serialize(value, "must not be NaN or Inf")),
                Switch::On => self.put(number.to_string().to_lowercase()),
                Switch::Null => self.put("null"),
            },
            (Value::Nil | Value::LightUserData(_), _) => self.put("null"),
            (Value::Boolean(is_true), _) => self.put(if *is_true { "true" } else { "false" }),
            (Value::String(text), _) => self.string(&text.as_bytes()),
            (Value::Table(table), _) => self.table(table, depth + 1),
            _ => Err(self.cannot_serialize(value, "type not supported")),
        }
    }

    fn string(&mut self, mut text: &[u8]) -> Result<()> {
        self.put("\"")?;
        let is_special = |byte: &u8| matches!(byte, ..b' ' | b'"' | b'\\' | b'/' | 0x7f);
        while let Some(plain) = text.iter().position(is_special) {
            self.put(&text[..plain])?;
            match ESCAPES.iter().find(|(byte, _)| *byte == text[plain]) {
                Some((_, letter)) => self.put([b'\\', *letter])?,
                None => self.put(format!("\\u{:04x}", text[plain]))?,
            }
            text = &text[plain + 1..];
        }
        self.put(text)?;
        self.put("\"")
    }

    /// Encodes a non-empty table whose keys are positive integers as an array, and any other table
    /// as an object. Depending on the settings, a sparse array becomes an object or an error.
    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        let address = table.to_pointer().addr();
        self.ancestors.truncate(depth - 1);

        // A cycle would nest forever, so it gets the same error as excessive nesting.
        let too_deep = self.settings.encode_depth + 1;
        if depth == too_deep || self.ancestors.contains(&address) {
            let text = format!("Cannot serialise, excessive nesting ({too_deep})");
            return Err(self.native.error(text));
        } else if depth > MAX_NESTING {
            return Err(self.native.meter.abort(Limit::Nesting));
        }
        self.ancestors.push(address);
        let native = self.native;
        let mut entries = 0;
        if !native
            .for_each_unless_array(table, |key, it| self.entry(&key, &it, depth, &mut entries))?
        {
            if let Some(length) = self.array_length(table)? {
                return self.array(table, length, depth);
            }
            native.for_each(table, |key, it| self.entry(&key, &it, depth, &mut entries))?;
        }
        self.put(if entries == 0 { "{}" } else { "}" })
    }

    /// Returns the length of the array as which a table is encoded, or `None` for an object.
    fn array_length(&self, table: &Table) -> Result<Option<usize>> {
        let Some((entries, length @ 1..=0x7fff_ffff)) = self.native.len_and_max_index(table)?
        else {
            return Ok(None);
        };
        match (self.settings.is_sparse(entries, length), self.settings.converts_sparse) {
            (false, _) => Ok(Some(length)),
            (true, Switch::On) => Ok(None),
            (true, _) => Err(self.native.error("Cannot serialise table: excessively sparse array")),
        }
    }

    fn array(&mut self, table: &Table, length: usize, depth: usize) -> Result<()> {
        for index in 1..=length {
            self.put(if index == 1 { "[" } else { "," })?;
            self.value(&table.raw_get(index)?, depth)?;
        }
        self.put("]")
    }

    /// Writes an entry of an object, and counts it. The first entry also opens the object.
    fn entry(&mut self, key: &Value, value: &Value, depth: usize, count: &mut usize) -> Result<()> {
        self.put(if *count == 0 { "{" } else { "," })?;
        *count += 1;
        match key {
            Value::String(text) => self.string(&text.as_bytes())?,
            Value::Integer(_) | Value::Number(_) => {
                self.put("\"")?;
                self.value(key, depth)?;
                self.put("\"")?;
            }
            _ => return Err(self.cannot_serialize(key, "table key must be a number or string")),
        }
        self.put(":")?;
        self.value(value, depth)
    }
}

enum Token<'a> {
    /// One of `{}[]:,`.
    Punctuation(u8),
    String(Element<'a>),
    /// A number, a boolean or null.
    Scalar(Value),
    End,
    /// A malformed token, with a description of the problem.
    Invalid(&'static str),
}

struct Decoder<'a> {
    native: &'a Native<'a>,
    settings: Settings,
    text: &'a [u8],
    at: usize,
    /// The offset at which the last token starts, or at which it is malformed.
    token_start: usize,
}

impl<'a> Decoder<'a> {
    fn unexpected(&self, expected: &str, token: &Token<'_>) -> Error {
        let found = match token {
            Token::Punctuation(b'{') => "T_OBJ_BEGIN",
            Token::Punctuation(b'}') => "T_OBJ_END",
            Token::Punctuation(b'[') => "T_ARR_BEGIN",
            Token::Punctuation(b']') => "T_ARR_END",
            Token::Punctuation(b':') => "T_COLON",
            Token::Punctuation(_) => "T_COMMA",
            Token::String(_) => "T_STRING",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(what) => what,
        };
        let position = self.token_start + 1;
        self.native.error(format!("Expected {expected} but found {found} at character {position}"))
    }

    /// Parses the value that starts with the token `first`, inside `depth` arrays or objects.
    fn value(&mut self, first: Token<'a>, depth: usize) -> Result<Element<'a>> {
        let (close, after_entry) = match first {
            Token::String(text) => return Ok(text),
            Token::Scalar(value) => return Ok(Either::Right(value)),
            Token::Punctuation(b'[') => (b']', "comma or array end"),
            Token::Punctuation(b'{') => (b'}', "comma or object end"),
            other => return Err(self.unexpected("value", &other)),
        };
        if depth == MAX_NESTING.min(self.settings.decode_depth) {
            return Err(self.too_deep(depth + 1)?);
        }
        let table = self.native.lua.create_table()?;
        let mut token = self.token()?;
        if matches!(token, Token::Punctuation(mark) if mark == close) {
            return Ok(Either::Right(Value::Table(table)));
        }
        for index in 1.. {
            let mut key = Either::Right(Value::Integer(index));
            if close == b'}' {
                key = self.key(token)?;
                token = self.token()?;
            }
            table.raw_set(key, self.value(token, depth + 1)?)?;
            token = match self.token()? {
                Token::Punctuation(b',') => self.token()?,
                Token::Punctuation(mark) if mark == close => break,
                other => return Err(self.unexpected(after_entry, &other)),
            };
        }
        Ok(Either::Right(Value::Table(table)))
    }

    /// Returns the error for a table that is nested too deeply. If Redis would reject the text too,
    /// this is Redis's error. Otherwise the script is aborted for exceeding the store's own nesting
    /// limit.
    fn too_deep(&mut self, mut depth: usize) -> Result<Error> {
        while depth <= self.settings.decode_depth {
            match self.token()? {
                Token::Punctuation(b'[' | b'{') => depth += 1,
                Token::Punctuation(b']' | b'}') => depth = depth.saturating_sub(1),
                Token::Punctuation(_) | Token::String(_) | Token::Scalar(_) => {}
                Token::End | Token::Invalid(_) => {
                    return Ok(self.native.meter.abort(Limit::Nesting));
                }
            }
        }
        let at = self.at;
        let text = format!("Found too many nested data structures ({depth}) at character {at}");
        Ok(self.native.error(text))
    }

    /// Parses an object key and the colon after it.
    fn key(&mut self, token: Token<'a>) -> Result<Element<'a>> {
        let Token::String(key) = token else {
            return Err(self.unexpected("object key string", &token));
        };
        match self.token()? {
            Token::Punctuation(b':') => Ok(key),
            other => Err(self.unexpected("colon", &other)),
        }
    }

    fn token(&mut self) -> Result<Token<'a>> {
        self.native.spend(1)?;
        while let Some(b' ' | b'\t' | b'\r' | b'\n') = self.text.get(self.at) {
            self.at += 1;
        }
        self.token_start = self.at;
        let rest = &self.text[self.at..];
        let (length, token) = match rest {
            // A zero byte ends the text, except in the first two bytes, where it indicates UTF-16.
            [0, ..] if self.at >= 2 => (0, Token::End),
            [] => (0, Token::End),
            [mark @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => {
                (1, Token::Punctuation(*mark))
            }
            [b'"', ..] => return self.string(),
            [b't', b'r', b'u', b'e', ..] => (4, Token::Scalar(Value::Boolean(true))),
            [b'f', b'a', b'l', b's', b'e', ..] => (5, Token::Scalar(Value::Boolean(false))),
            [b'n', b'u', b'l', b'l', ..] => (4, Token::Scalar(Value::NULL)),
            [first, ..] => {
                let is_part = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
                let word = &rest[..rest.iter().take_while(is_part).count()];
                match (self.number(word)?, first) {
                    (Some(number), _) => (word.len(), Token::Scalar(Value::Number(number))),
                    (None, b'+') if self.is_strict() => (0, Token::Invalid("invalid token")),
                    (None, b'0'..=b'9' | b'-' | b'+') => (0, Token::Invalid("invalid number")),
                    (None, _) => (0, Token::Invalid("invalid token")),
                }
            }
        };
        self.at += length;
        Ok(token)
    }

    fn is_strict(&self) -> bool {
        self.settings.decodes_invalid == Switch::Off
    }

    /// Parses a number. Outside strict mode, this also accepts forms that JSON does not allow:
    /// `+1`, `0x10`, `nan` and `inf`.
    fn number(&self, word: &[u8]) -> Result<Option<f64>> {
        let is_json = || match word.trim_prefix(b"-") {
            [b'0', b'0'..=b'9' | b'x' | b'X', ..] => false,
            digits => matches!(digits, [b'0'..=b'9' | b'.', ..]),
        };
        match str::from_utf8(word).map(str::parse) {
            _ if word.starts_with(b".") || self.is_strict() && !is_json() => Ok(None),
            Ok(Ok(number)) => Ok(Some(number)),
            _ => self.native.lua.coerce_number(self.native.new_string(word)?),
        }
    }

    /// Parses the string whose opening quote is at the current position.
    fn string(&mut self) -> Result<Token<'a>> {
        let mut out = Vec::new();
        self.at += 1;
        let problem = loop {
            let rest = &self.text[self.at..];
            let plain = memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len());
            // A string without escapes needs no intermediate copy.
            if out.is_empty() && rest.get(plain) == Some(&b'"') {
                self.native.check_string_size(plain)?;
                self.at += plain + 1;
                return self.native.new_element(&rest[..plain]).map(Token::String);
            }
            self.native.append(&mut out, &rest[..plain])?;
            self.at += plain;
            self.at += match &rest[plain..] {
                [b'"', ..] => {
                    self.at += 1;
                    return self.native.new_string(out).map(Either::Right).map(Token::String);
                }
                escape @ [b'\\', b'u', ..] => {
                    let Some(character) = decode_unicode_escape(escape) else {
                        break "invalid unicode escape code";
                    };
                    out.extend(character.encode_utf8(&mut [0; 4]).bytes());
                    6 * character.len_utf16()
                }
                [b'\\', rest @ ..] => {
                    let known = ESCAPES.iter().find(|(_, letter)| rest.first() == Some(letter));
                    let Some((byte, _)) = known else { break "invalid escape code" };
                    out.push(*byte);
                    2
                }
                _ => break "unexpected end of string",
            };
        };
        self.token_start = self.at;
        Ok(Token::Invalid(problem))
    }
}

/// Decodes one escape such as `\u00e9`, or two escapes that form a surrogate pair.
fn decode_unicode_escape(text: &[u8]) -> Option<char> {
    let units = text.as_chunks::<6>().0.iter().map_while(|escape| {
        let digit = |unit: u16, byte: &u8| Some(unit << 4 | char::from(*byte).to_digit(16)? as u16);
        escape.strip_prefix(b"\\u")?.iter().try_fold(0, digit)
    });
    char::decode_utf16(units).next()?.ok()
}

// The settings of `cjson`. Each setting has a function that returns it, and that first changes it
// if given an argument. Redis keeps the settings for all later scripts of all clients, but here
// they are reset for each run.

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Switch {
    Off,
    On,
    /// Numbers that JSON cannot represent are written as `null`.
    Null,
}

#[derive(Clone, Copy)]
pub(super) struct Settings {
    /// Whether a sparse array is encoded as an object instead of causing an error.
    pub(super) converts_sparse: Switch,
    sparse_ratio: usize,
    sparse_safe: usize,
    pub(super) encode_depth: usize,
    pub(super) decode_depth: usize,
    pub(super) digits: usize,
    pub(super) encodes_invalid: Switch,
    pub(super) decodes_invalid: Switch,
    /// This setting has no effect on any result.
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
    /// Returns whether an array with `entries` elements and the highest index `length` has too many
    /// holes.
    pub(super) fn is_sparse(&self, entries: usize, length: usize) -> bool {
        self.sparse_ratio > 0 && length > self.sparse_safe.max(entries * self.sparse_ratio)
    }
}

/// The settings shared by the functions of one `cjson` table.
#[derive(Clone, Default)]
pub(super) struct SharedSettings(Rc<Cell<Settings>>);

impl SharedSettings {
    pub(super) fn get(&self) -> Settings {
        self.0.get()
    }

    pub(super) fn reset(&self) {
        self.0.set(Settings::default());
    }

    fn add_functions(&self, cjson: &Library<'_>) -> Result<()> {
        const MAX_SETTING: usize = i32::MAX as usize;
        self.add(cjson, "encode_sparse_array", 3, |native, it| {
            Ok((
                switch_setting(native, false, &mut it.converts_sparse)?,
                integer_setting(native, 2, 0..=MAX_SETTING, &mut it.sparse_ratio)?,
                integer_setting(native, 3, 0..=MAX_SETTING, &mut it.sparse_safe)?,
            ))
        })?;
        self.add(cjson, "encode_max_depth", 1, |native, it| {
            integer_setting(native, 1, 1..=MAX_SETTING, &mut it.encode_depth)
        })?;
        self.add(cjson, "decode_max_depth", 1, |native, it| {
            integer_setting(native, 1, 1..=MAX_SETTING, &mut it.decode_depth)
        })?;
        self.add(cjson, "encode_number_precision", 1, |native, it| {
            integer_setting(native, 1, 1..=14, &mut it.digits)
        })?;
        self.add(cjson, "encode_invalid_numbers", 1, |native, it| {
            switch_setting(native, true, &mut it.encodes_invalid)
        })?;
        self.add(cjson, "decode_invalid_numbers", 1, |native, it| {
            switch_setting(native, false, &mut it.decodes_invalid)
        })?;
        self.add(cjson, "encode_keep_buffer", 1, |native, it| {
            switch_setting(native, false, &mut it.keeps_buffer)
        })
    }

    fn add<T: IntoLuaMulti + 'static>(
        &self,
        cjson: &Library<'_>,
        name: &'static str,
        max_arguments: usize,
        change: fn(&Native<'_>, &mut Settings) -> Result<T>,
    ) -> Result<()> {
        let shared = self.clone();
        cjson.add(name, move |native| {
            if native.arguments.len() > max_arguments {
                return Err(native.bad_argument(max_arguments + 1, "found too many arguments"));
            }
            let mut settings = shared.get();
            let result = change(native, &mut settings);
            shared.0.set(settings);
            result
        })
    }
}

/// Updates an integer setting from the argument at `position`, if given, and returns its value.
fn integer_setting(
    native: &Native<'_>,
    position: usize,
    range: RangeInclusive<usize>,
    setting: &mut usize,
) -> Result<usize> {
    let given = usize::try_from(native.integer_or(position, *setting as i64)?).ok();
    *setting = given.filter(|it| range.contains(it)).ok_or_else(|| {
        // Redis always names the first argument in this error, whichever argument is wrong.
        let (min, max) = range.into_inner();
        native.bad_argument(1, format_args!("expected integer between {min} and {max}"))
    })?;
    Ok(*setting)
}

/// Updates an on/off setting from the first argument, if given, and returns its value for Lua. If
/// `takes_null` is set, `"null"` is accepted too.
fn switch_setting(native: &Native<'_>, takes_null: bool, setting: &mut Switch) -> Result<Value> {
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
