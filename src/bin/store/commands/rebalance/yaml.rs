//! The part of YAML that twemproxy reads: pools with settings, each a text or a list of texts.
//!
//! As there, a value has no type, and aliases are refused. Errors quote no value: one is a password.

use yaml_rust2::parser::{Event, Parser};

/// A setting of a pool.
pub(super) struct Setting {
    pub(super) name: String,
    pub(super) values: Vec<String>,
    pub(super) line: usize,
}

struct Events<'a> {
    parser: Parser<std::str::Chars<'a>>,
    /// The line of the last event.
    line: usize,
}

/// The names of the pools, with their settings.
pub(super) fn read(text: &str) -> Result<Vec<(String, Vec<Setting>)>, String> {
    let mut events = Events { parser: Parser::new_from_str(text), line: 1 };
    let mut pools = Vec::new();
    events.expect_mapping("a pool, such as `sessions:` with its settings below")?;
    while let Some(pool) = events.name()? {
        events.expect_mapping("the settings of a pool, indented below its name")?;
        let mut settings = Vec::new();
        while let Some(name) = events.name()? {
            settings.push(Setting { name, line: events.line, values: events.values()? });
        }
        pools.push((pool, settings));
    }
    match events.next()? {
        Event::StreamEnd => Ok(pools),
        _ => Err(events.expected("the end of the file, not a second document")),
    }
}

impl Events<'_> {
    fn next(&mut self) -> Result<Event, String> {
        loop {
            let (event, at) = self.parser.next_token().map_err(|error| {
                format!("line {}: this is no YAML: {}", error.marker().line(), error.info())
            })?;
            self.line = at.line();
            if !matches!(event, Event::StreamStart | Event::DocumentStart | Event::DocumentEnd) {
                return Ok(event);
            }
        }
    }

    fn expect_mapping(&mut self, what: &str) -> Result<(), String> {
        match self.next()? {
            Event::MappingStart(..) => Ok(()),
            _ => Err(self.expected(what)),
        }
    }

    /// The next key of a mapping. `None` at its end.
    fn name(&mut self) -> Result<Option<String>, String> {
        match self.next()? {
            Event::Scalar(name, ..) => Ok(Some(name)),
            Event::MappingEnd => Ok(None),
            _ => Err(self.expected("a name")),
        }
    }

    fn values(&mut self) -> Result<Vec<String>, String> {
        match self.next()? {
            Event::Scalar(value, ..) => return Ok(vec![value]),
            Event::SequenceStart(..) => {}
            _ => return Err(self.expected("a text or a list; write braces in quotes, as \"{}\"")),
        }
        let mut values = Vec::new();
        loop {
            match self.next()? {
                Event::Scalar(value, ..) => values.push(value),
                Event::SequenceEnd => return Ok(values),
                _ => return Err(self.expected("a text")),
            }
        }
    }

    fn expected(&self, what: &str) -> String {
        format!("line {}: expected {what}", self.line)
    }
}
