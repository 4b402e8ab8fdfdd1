//! Parses Envoy's configuration into a tree. Errors never quote a value, because it may be a
//! password.

use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::{ScanError, Yaml, YamlLoader};

/// The maximum size of the tree after aliases are expanded. With nested aliases, a short file can
/// expand to billions of nodes.
const MAX_EXPANDED_BYTES: usize = 64 << 20;
const MAX_DEPTH: usize = 100;

/// Parses the first document of a YAML or JSON text.
pub(super) fn load(text: &str) -> Result<Yaml, String> {
    check_size(text)?;
    let documents = YamlLoader::load_from_str(text).map_err(|error| syntax_error(&error))?;
    Ok(documents.into_iter().next().unwrap_or(Yaml::Null))
}

fn syntax_error(error: &ScanError) -> String {
    format!("line {}: this is not valid YAML: {}", error.marker().line(), error.info())
}

/// Rejects a text whose tree would exhaust memory or the stack.
fn check_size(text: &str) -> Result<(), String> {
    let mut parser = Parser::new_from_str(text);
    let mut anchor_bytes = std::collections::HashMap::new();
    // For each open list or mapping: its anchor, and the expanded size at its start.
    let mut open = Vec::new();
    let mut bytes = 0;
    while bytes <= MAX_EXPANDED_BYTES && open.len() <= MAX_DEPTH {
        let before = bytes;
        bytes += size_of::<Yaml>();
        match parser.next_token().map_err(|error| syntax_error(&error))?.0 {
            Event::StreamEnd => return Ok(()),
            Event::Alias(anchor) => bytes += anchor_bytes.get(&anchor).unwrap_or(&0),
            Event::Scalar(value, _, anchor, _) => {
                bytes += value.len();
                anchor_bytes.insert(anchor, value.len());
            }
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                open.push((anchor, before));
            }
            Event::SequenceEnd | Event::MappingEnd => {
                anchor_bytes.extend(open.pop().map(|(anchor, start)| (anchor, bytes - start)));
            }
            _ => {}
        }
    }
    Err("it is too large, or nested too deeply, for a configuration".to_owned())
}

/// A node of the tree, or `None` if the path to it does not exist.
#[derive(Clone, Copy)]
pub(super) struct Node<'a>(pub(super) Option<&'a Yaml>);

impl<'a> Node<'a> {
    /// Returns the descendant at a `/`-separated path. As in Envoy, `lbPolicy` matches `lb_policy`.
    pub(super) fn at(self, path: &str) -> Node<'a> {
        path.split('/').fold(self, |node, wanted| {
            let found = node.fields().find(|(name, _)| is_same_name(name, wanted));
            Node(found.map(|(_, value)| value).filter(|value| !value.is_null()))
        })
    }

    pub(super) fn exists(self) -> bool {
        self.0.is_some()
    }

    /// Iterates over the items of a list. As in Envoy, any other value is treated as a list with
    /// one item.
    pub(super) fn items(self) -> impl Iterator<Item = Node<'a>> {
        let items = self.0.map(|it| it.as_vec().map_or(std::slice::from_ref(it), Vec::as_slice));
        items.into_iter().flatten().map(|item| Node(Some(item)))
    }

    /// Returns the name of the first field of this mapping that is not in `known`.
    pub(super) fn unknown_field(self, known: &[&str]) -> Option<&'a str> {
        let mut names = self.fields().map(|(name, _)| name);
        names.find(|name| !known.iter().any(|known| is_same_name(name, known)))
    }

    pub(super) fn text(self) -> Option<&'a str> {
        self.0?.as_str()
    }

    /// Returns the value as an unsigned integer, which may be quoted.
    pub(super) fn number(self) -> Option<u64> {
        self.0?.as_i64().map_or_else(|| self.text()?.parse().ok(), |it| it.try_into().ok())
    }

    /// Returns the value as a boolean, accepting the spellings of YAML 1.1.
    pub(super) fn boolean(self) -> Option<bool> {
        self.0?.as_bool().or_else(|| base::input::boolean(self.text()?).ok())
    }

    fn fields(self) -> impl Iterator<Item = (&'a str, &'a Yaml)> {
        let fields = self.0.and_then(Yaml::as_hash).into_iter().flatten();
        fields.filter_map(|(name, value)| Some((name.as_str()?, value)))
    }
}

fn is_same_name(one: &str, other: &str) -> bool {
    one.replace('_', "").eq_ignore_ascii_case(&other.replace('_', ""))
}
