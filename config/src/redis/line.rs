//! A single Redis directive and its values, from redis.conf, a flag or an environment variable.
//! Error messages never echo a value, because it may be a password.

use model::settings::directives::{self, Directive, Effect, Syntax};

use crate::error::{Error, Result, closest_match};

/// Prefixes of Redis's tuning directives. An unknown name with one of these prefixes only causes a
/// warning, because Redis keeps adding such directives. Any other unknown name is an error, since
/// it may be a misspelled `requirepass`.
const TUNING_PREFIXES: &str = "active aof append array- auto-aof- bgsave bio bitmap- cluster- commandlog- \
    crash- dual-channel- forkless- hash- hll- hotkeys- io-threads jemalloc- latency- lazyfree- lfu- list- \
    lua- max-new- min-replicas- min-slaves- oom-score-adj prefetch- rdb rdma- repl- replica- set- \
    shutdown- slave- slot-migration- slowlog- stream- syslog- tcp- tls-client-key-file tls-session- \
    tracking- vset- zset-";

#[derive(Debug)]
pub(super) struct Line {
    /// The directive's name, in lower case.
    pub(super) name: String,
    /// The directive's row in the table. `None` if the directive is unknown.
    pub(super) row: Option<&'static Directive>,
    pub(super) values: Vec<String>,
    /// The file and line number, or the variable, that gave the directive. `None` for a flag.
    pub(super) location: Option<String>,
    /// The values as `CONFIG GET` shows them. Empty until the line has been checked.
    pub(super) shown: String,
}

impl Line {
    /// Creates a line for the directive `name`. Returns `None` if `name` is unknown and has none of
    /// the prefixes in `TUNING_PREFIXES`.
    pub(super) fn new(name: &str, values: Vec<String>, location: Option<String>) -> Option<Line> {
        let name = name.to_ascii_lowercase();
        let row = directives::find(&name);
        let is_tuning = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
            && TUNING_PREFIXES.split(' ').any(|start| name.starts_with(start));
        (row.is_some() || is_tuning).then(|| Line {
            name,
            row,
            values,
            location,
            shown: String::new(),
        })
    }

    /// Parses the directive that starts at a command-line argument: `--port`, `--port=1`, or
    /// `--port 1` as a single argument.
    pub(super) fn of_flag(word: &str) -> Option<Line> {
        let word = word.strip_prefix("--")?;
        let (name, rest) = word.split_at(word.find(['=', ' ']).unwrap_or(word.len()));
        let values = match rest.strip_prefix('=') {
            Some(value) => vec![value.to_owned()],
            None => split_arguments(rest.as_bytes()).ok()?,
        };
        Line::new(name, values, None)
    }

    /// Parses a line of a file. Returns `None` for an empty line or a comment.
    pub(super) fn parse_file_line(text: &[u8], place: &str) -> Result<Option<Line>> {
        if text.trim_ascii().starts_with(b"#") {
            return Ok(None);
        }
        let fail = |why: &str| Error(format!("{place}: {why}"));
        let mut words = split_arguments(text).map_err(fail)?.into_iter();
        let Some(name) = words.next() else { return Ok(None) };
        let values = Vec::from_iter(words);
        // Name an unknown directive only if the line looks like one. A single word, or one with
        // other characters, may be a password that has slipped onto a line of its own.
        let is_named =
            !values.is_empty() && name.bytes().all(|it| it.is_ascii_lowercase() || it == b'-');
        Line::new(&name, values, Some(place.to_owned())).map(Some).ok_or_else(|| {
            let why =
                unknown_directive_message(&name, "remove the line. A TOML file needs --config");
            fail(&if is_named { format!("{name}: {why}") } else { why })
        })
    }

    /// Validates the values, even if the directive has no effect or is overridden. Returns `false`
    /// if the line should be ignored, after adding a warning to `notes`.
    pub(super) fn check(&mut self, notes: &mut Vec<String>) -> Result<bool> {
        let syntax = self.row.map(|it| it.syntax);

        // Accept other spellings of a boolean, but warn that Redis would not.
        if syntax == Some(Syntax::YesNo)
            && let Ok(is_yes) = self.is_yes()
            && let word = if is_yes { "yes" } else { "no" }
            && !self.values[0].eq_ignore_ascii_case(word)
        {
            let why = format!("Redis takes only yes or no. This counts as {word}");
            notes.push(format!("warning: {}", self.error(&why)));
            self.values = vec![word.to_owned()];
        }
        let checked = self.checked_values();
        // Refuse a directive among the values. Otherwise `appendonly yes requirepass secret` would
        // start a store without a password.
        let is_directive = |word: &str| {
            Line::of_flag(word).is_some()
                || word.eq_ignore_ascii_case("requirepass")
                || checked.is_err() && directives::find(word).is_some_and(Directive::is_used)
        };
        let is_password = syntax == Some(Syntax::Password) && checked.is_ok();
        if !is_password
            && self
                .list_elements()
                .skip(usize::from(self.values.first().is_some_and(|it| !it.is_empty())))
                .any(is_directive)
        {
            return Err(self.error(
                "its value contains another directive: give each directive its own \
                     argument or line",
            ));
        }

        // Invalid values are an error, unless the directive is lenient or an unknown tuning one.
        match &checked {
            Ok(shown) => self.shown = shown.replace(char::is_control, " "),
            Err(why) if self.row.is_some_and(|it| !it.is_lenient) => return Err(self.error(why)),
            Err(why) => {
                notes.push(format!("warning: {}", self.error(&format!("it is ignored: {why}"))));
            }
        }
        Ok(checked.is_ok())
    }

    /// Validates the values, and returns them as `CONFIG GET` shows them. A directive that the
    /// store refuses is accepted only with one of its harmless values.
    fn checked_values(&self) -> std::result::Result<String, String> {
        let row = self.row.ok_or_else(|| unknown_directive_message(&self.name, "remove it"))?;
        let values = Vec::from_iter(self.values.iter().map(String::as_str));
        let Effect::Refused { harmless, instead } = row.effect else {
            return row.syntax.check(&values);
        };
        match harmless.contains(&&*values.join(" ").to_ascii_lowercase()) {
            true => Ok(values.join(" ")),
            false => Err(format!("it does not work here, so remove it. Instead, {instead}")),
        }
    }

    pub(super) fn error(&self, why: &str) -> Error {
        Error(match &self.location {
            Some(place) => format!("{place}: {}: {why}", self.name),
            None => format!("--{}: {why}", self.name),
        })
    }

    /// Returns the first value, or an empty string if there is none.
    pub(super) fn value(&self) -> &str {
        self.values.first().map_or("", String::as_str)
    }

    /// Iterates over the elements of a list directive. A single quoted value may contain several
    /// elements.
    pub(super) fn list_elements(&self) -> impl Iterator<Item = &str> {
        self.values.iter().flat_map(|value| value.split_whitespace())
    }

    pub(super) fn is_yes(&self) -> Result<bool> {
        base::input::boolean(&self.values.join(" ")).map_err(|_| self.error("write yes or no"))
    }
}

fn split_arguments(line: &[u8]) -> std::result::Result<Vec<String>, &'static str> {
    let words =
        protocol::resp::split_arguments(line)?.into_iter().map(|it| String::from_utf8(it).ok());
    words.collect::<Option<_>>().ok_or("it is not UTF-8: save the file as UTF-8")
}

fn unknown_directive_message(name: &str, advice: &str) -> String {
    match closest_match(&name.to_ascii_lowercase(), directives::ALL.iter().map(|it| it.name)) {
        Some(meant) => format!("this directive is not known: did you mean `{meant}`?"),
        None => format!("this directive is not known: {advice}"),
    }
}
