//! A YAML file without the mistakes that a parser lets pass: blank list items, repeated keys and tags.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;

use super::fields::Field;
use super::tree::{self, Node, Value};
use super::{brackets, merge_keys};

/// Starts the keys of the top level that only hold anchors, as in Compose files.
const EXTENSION_PREFIX: &str = "x-";

/// All errors are messages for people. They name the line; the caller adds the file.
#[derive(Debug)]
pub struct Document<'a> {
    text: &'a str,
    root: Node,
}

impl<'a> Document<'a> {
    /// Parses what [`crate::text_file`] has read. `expected` completes "a mapping with".
    pub fn parse(bytes: &'a [u8], expected: &str) -> Result<Self, String> {
        let text = std::str::from_utf8(bytes).map_err(|error| {
            let line = bytes[..error.valid_up_to()]
                .split(|byte| *byte == b'\n')
                .count();
            format!("invalid UTF-8 at line {line}: save the file as UTF-8")
        })?;
        brackets::check(text)?;
        let root = tree::parse(text).map_err(|error| with_hint(text, &error))?;
        let mut document = Self { text, root };
        if matches!(document.root.value, Value::Text(_) | Value::List(_)) {
            // Without the text: this may be the wrong file, with a key or a token.
            return Err(document.error_at(
                &document.root,
                &format!("expected a mapping with {expected}"),
            ));
        }
        document.check(&document.root)?;
        merge_keys::resolve(&mut document.root).map_err(|number| {
            document.error_at_number(number, "`<<` needs a mapping, or a list of mappings")
        })?;
        if let Value::Map(entries) = &mut document.root.value {
            entries.retain(|(key, _)| {
                !key.text()
                    .is_some_and(|it| it.starts_with(EXTENSION_PREFIX))
            });
        }
        Ok(document)
    }

    pub fn root(&self) -> &Node {
        &self.root
    }

    /// The items of the list under a key of the top level.
    pub fn items(&self, key: &str) -> &[Node] {
        let entry = self
            .root
            .entries()
            .iter()
            .find(|(it, _)| it.text() == Some(key));
        entry.map_or(&[], |(_, value)| value.as_list())
    }

    /// Reads each `key: TEXT` as `key: {inner_key: TEXT}`.
    pub fn expand_short_form(&mut self, key: &str, inner_key: &str) {
        self.root.expand_short_form(key, inner_key);
    }

    /// A field of type `String` gets the text as it was typed. A blank value is an empty list, or `None`.
    pub fn deserialize<T: DeserializeOwned>(&self) -> Result<T, String> {
        T::deserialize(Field(&self.root)).map_err(|error| {
            self.error_at_number(error.node.unwrap_or(self.root.number), &error.problem)
        })
    }

    /// Adds the path and the line of a node to a message. Parses the file again.
    pub fn error_at(&self, node: &Node, problem: &str) -> String {
        self.error_at_number(node.number, problem)
    }

    fn error_at_number(&self, number: usize, problem: &str) -> String {
        with_line(&tree::error_at(self.text, number, problem))
    }

    fn check(&self, node: &Node) -> Result<(), String> {
        for item in node.items() {
            if matches!(item.value, Value::Blank | Value::Null) {
                return Err(self.error_at(item, "remove or fill in the blank or null list item"));
            }
            self.check(item)?;
        }
        let mut names = BTreeSet::new();
        for (key, value) in node.entries() {
            let name = key
                .text()
                .ok_or_else(|| self.error_at(key, "a key must be a text"))?;
            if !names.insert(name) {
                return Err(self.error_at(key, &format!("`{name}` appears twice")));
            }
            self.check(value)?;
        }
        Ok(())
    }
}

/// The parser leaves out the position of the first character.
fn with_line(error: &serde_yaml_ng::Error) -> String {
    match error.location() {
        Some(at) if at.index() == 0 && !error.to_string().contains(" at line ") => {
            format!("{error} at line 1")
        }
        Some(_) | None => error.to_string(),
    }
}

/// The parser describes a syntax error in the terms of its grammar.
fn with_hint(text: &str, error: &serde_yaml_ng::Error) -> String {
    let message = with_line(error);
    let line = error
        .location()
        .and_then(|at| text.lines().nth(at.line() - 1));
    let signs = [
        "while scanning",
        "while parsing",
        "not allowed in this context",
        "unknown anchor",
    ];
    if !signs.iter().any(|sign| message.contains(sign)) {
        message
    } else if line.is_some_and(|line| line.contains('\t')) {
        format!("{message}; this line has a tab: use spaces")
    } else {
        format!(
            "{message}; check the indentation, and put quotes around a text that contains `: ` or starts with a sign such as * or ["
        )
    }
}
