//! The values of a YAML file as they were typed: `1.10` and `0o660` stay texts.
//!
//! The parser reports either the type of a value or its text, and its line only in an error. So one walk over the file finds the
//! types, a second one the texts, and a third one, which fails on purpose, the line of a mistake.

use std::fmt;

use serde::de::{self, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, Visitor};
use serde_yaml_ng::Error;

use super::brackets::{too_deep, too_many};
use crate::limits::{FILE_BYTES_MAX, YAML_DEPTH_MAX, YAML_VALUES_MAX};

const SEVERAL_DOCUMENTS: &str =
    "the file has several YAML documents: remove the `---` between them";

/// A key or a value, and its place in the file.
#[derive(Debug)]
pub struct Node {
    /// How many nodes begin before this one.
    pub(super) number: usize,
    pub value: Value,
    pub(super) plain: Option<Plain>,
}

/// What YAML makes of a text without quotes, if that is not a text.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Plain {
    Bool(bool),
    Integer(i128),
    Float(f64),
}

#[derive(Debug)]
pub enum Value {
    /// Nothing, or only a comment.
    Blank,
    /// `null` or `~`.
    Null,
    Text(String),
    List(Vec<Node>),
    Map(Vec<(Node, Node)>),
}

impl Node {
    pub fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Empty if this is not a list.
    pub fn items(&self) -> &[Self] {
        match &self.value {
            Value::List(items) => items,
            _ => &[],
        }
    }

    /// The items where a list is expected. There, one item may stand without brackets.
    pub(super) fn as_list(&self) -> &[Self] {
        match &self.value {
            Value::Text(_) | Value::Map(_) => std::slice::from_ref(self),
            _ => self.items(),
        }
    }

    /// See [`super::Document::expand_short_form`]. Errors in the new nodes name the line of the text.
    pub(super) fn expand_short_form(&mut self, key: &str, inner_key: &str) {
        match &mut self.value {
            Value::List(items) => {
                for item in items {
                    item.expand_short_form(key, inner_key);
                }
            }
            Value::Map(entries) => {
                for (name, node) in entries {
                    match name.text() == Some(key) && node.text().is_some() {
                        true => node.move_under(inner_key),
                        false => node.expand_short_form(key, inner_key),
                    }
                }
            }
            Value::Blank | Value::Null | Value::Text(_) => {}
        }
    }

    fn move_under(&mut self, key: &str) {
        let number = self.number;
        let node = |value| Self {
            number,
            value,
            plain: None,
        };
        let inner = std::mem::replace(self, node(Value::Blank));
        self.value = Value::Map(vec![(node(Value::Text(key.to_owned())), inner)]);
    }

    /// Keys and values. Empty if this is not a mapping.
    pub fn entries(&self) -> &[(Self, Self)] {
        match &self.value {
            Value::Map(entries) => entries,
            _ => &[],
        }
    }
}

pub(super) fn parse(text: &str) -> Result<Node, Error> {
    let mut first = Walk::default();
    let root = first.run(text)?;
    match root.value {
        Value::Map(_) => Walk {
            kinds: first.kinds,
            ..Walk::default()
        }
        .run(text),
        _ => Ok(root),
    }
}

/// An error with the path and the line of the node with this number.
pub(super) fn error_at(text: &str, number: usize, problem: &str) -> Error {
    let mut walk = Walk {
        failure: Some((number, problem)),
        ..Walk::default()
    };
    walk.run(text)
        .err()
        .unwrap_or_else(|| de::Error::custom(problem))
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Null,
    Scalar(Option<Plain>),
    Collection,
}

#[derive(Default)]
struct Walk<'a> {
    /// The kind of each node that a walk has reached.
    kinds: Vec<Kind>,
    /// The node at which to fail, and the message.
    failure: Option<(usize, &'a str)>,
    next: usize,
    depth: usize,
    bytes: usize,
}

impl Walk<'_> {
    /// Skips empty documents, such as the one after a final `---`.
    fn run(&mut self, text: &str) -> Result<Node, Error> {
        let mut root = Node {
            number: 0,
            value: Value::Blank,
            plain: None,
        };
        let is_empty = |node: &Node| matches!(node.value, Value::Blank | Value::Null);
        for document in serde_yaml_ng::Deserializer::from_str(text) {
            match self.deserialize(document)? {
                node if is_empty(&node) => {}
                node if is_empty(&root) => root = node,
                _ => return Err(de::Error::custom(SEVERAL_DOCUMENTS)),
            }
        }
        Ok(root)
    }

    /// Counts a node, and returns the kind that the first walk has found.
    fn enter<E: de::Error>(&mut self, kind: Kind) -> Result<Kind, E> {
        let number = self.next;
        self.next += 1;
        if number == self.kinds.len() {
            self.kinds.push(kind);
        }
        match self.failure {
            Some((at, problem)) if at == number => Err(E::custom(problem)),
            _ if self.depth > YAML_DEPTH_MAX => Err(E::custom(too_deep())),
            _ if self.next > YAML_VALUES_MAX => Err(E::custom(too_many())),
            _ if self.bytes > FILE_BYTES_MAX => Err(E::custom(format_args!(
                "larger than {FILE_BYTES_MAX} bytes with its aliases expanded"
            ))),
            _ => Ok(self.kinds[number]),
        }
    }

    fn scalar<E: de::Error>(&mut self, kind: Kind, text: &str) -> Result<Value, E> {
        self.bytes += text.len();
        Ok(match self.enter::<E>(kind)? {
            Kind::Null if text.is_empty() => Value::Blank,
            Kind::Null => Value::Null,
            Kind::Scalar(_) | Kind::Collection => Value::Text(text.to_owned()),
        })
    }
}

impl<'de> DeserializeSeed<'de> for &mut Walk<'_> {
    type Value = Node;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Node, D::Error> {
        let number = self.next;
        self.depth += 1;
        let value = match self.kinds.get(number) {
            Some(Kind::Null | Kind::Scalar(_)) => parser.deserialize_str(&mut *self),
            Some(Kind::Collection) | None => parser.deserialize_any(&mut *self),
        }?;
        self.depth -= 1;
        let plain = match self.kinds[number] {
            Kind::Scalar(plain) => plain,
            Kind::Null | Kind::Collection => None,
        };
        Ok(Node {
            number,
            value,
            plain,
        })
    }
}

/// Values that the parser has converted. The second walk gets their text.
macro_rules! visit_converted {
    ($variant:ident: $($method:ident($type:ty)),*) => {
        $(fn $method<E: de::Error>(self, value: $type) -> Result<Value, E> {
            self.scalar(Kind::Scalar(Some(Plain::$variant(value.into()))), "")
        })*
    };
}

impl<'de> Visitor<'de> for &mut Walk<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text, a list or a mapping")
    }

    visit_converted!(Bool: visit_bool(bool));
    visit_converted!(Integer: visit_i64(i64), visit_u64(u64), visit_i128(i128));
    visit_converted!(Float: visit_f64(f64));

    fn visit_u128<E: de::Error>(self, value: u128) -> Result<Value, E> {
        self.visit_i128(value.try_into().unwrap_or(i128::MAX))
    }

    fn visit_borrowed_str<E: de::Error>(self, text: &'de str) -> Result<Value, E> {
        self.scalar(Kind::Scalar(None), text)
    }

    /// The parser lends `""` from the file. So an empty text here is `|` or `>` without any lines.
    fn visit_str<E: de::Error>(self, text: &str) -> Result<Value, E> {
        match text {
            "" => self.visit_unit(),
            text => self.scalar(Kind::Scalar(None), text),
        }
    }

    fn visit_unit<E: de::Error>(self) -> Result<Value, E> {
        self.scalar(Kind::Null, "")
    }

    fn visit_none<E: de::Error>(self) -> Result<Value, E> {
        self.visit_unit()
    }

    /// `- !shop/` is a tag before an empty text.
    fn visit_enum<A: EnumAccess<'de>>(self, _: A) -> Result<Value, A::Error> {
        Err(de::Error::custom(
            "a text that starts with `!` needs quotes",
        ))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        self.enter::<A::Error>(Kind::Collection)?;
        let mut items = Vec::new();
        while let Some(item) = list.next_element_seed(&mut *self)? {
            items.push(item);
        }
        Ok(Value::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        self.enter::<A::Error>(Kind::Collection)?;
        let mut entries = Vec::new();
        while let Some(key) = map.next_key_seed(&mut *self)? {
            entries.push((key, map.next_value_seed(&mut *self)?));
        }
        Ok(Value::Map(entries))
    }
}
