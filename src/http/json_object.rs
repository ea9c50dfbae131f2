//! Strict parsing of JSON objects.
//!
//! serde's derive is not strict enough, even with `serde_ignored` and `serde_path_to_error`: it accepts an array for an
//! object, and it reports only the first repeated field.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::{
    self, Deserialize, DeserializeOwned, Deserializer, IgnoredAny, MapAccess, Visitor,
};
use serde_json::Value;

use sidelock_views::problem::Problem;

/// An object that can be parsed. Each field may be absent or null, which mean the same.
pub trait JsonObject: Default {
    /// The names of the fields, for error texts.
    const FIELDS: &'static [&'static str];

    /// Reads the value of a field, unless the field is unknown or repeated.
    fn read_field<'de, A: MapAccess<'de>>(
        &mut self,
        name: &str,
        map: &mut A,
    ) -> Result<FieldStatus, A::Error>;
}

/// The result of `JsonObject::read_field`.
pub enum FieldStatus {
    Read,
    Unknown,
    Repeated,
}

/// Implements `JsonObject` for a struct, and `Serialize` for clients, which leaves out absent fields. Every field is an
/// `Option` and has the name of its JSON field. A list that lacks a field does not compile.
#[macro_export]
macro_rules! json_object {
    ($object:ty { $($field:ident),* }) => {
        impl serde::Serialize for $object {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeMap;
                let Self { $($field),* } = self;
                let mut map = serializer.serialize_map(None)?;
                $(if let Some(value) = $field {
                    map.serialize_entry(stringify!($field), value)?;
                })*
                map.end()
            }
        }

        impl $crate::json_object::JsonObject for $object {
            const FIELDS: &'static [&'static str] = &[$(stringify!($field)),*];

            fn read_field<'de, A: serde::de::MapAccess<'de>>(
                &mut self,
                name: &str,
                map: &mut A,
            ) -> Result<$crate::json_object::FieldStatus, A::Error> {
                use $crate::json_object::{FieldStatus, read_value};
                $(if name == stringify!($field) {
                    if self.$field.is_some() {
                        return Ok(FieldStatus::Repeated);
                    }
                    self.$field = read_value(name, map)?;
                    return Ok(FieldStatus::Read);
                })*
                Ok(FieldStatus::Unknown)
            }
        }
    };
}

/// Reads the value of a field. An error names the field.
pub fn read_value<'de, V: Deserialize<'de>, A: MapAccess<'de>>(
    name: &str,
    map: &mut A,
) -> Result<V, A::Error> {
    // serde_json appends the line and the column.
    map.next_value()
        .map_err(|error| de::Error::custom(format_args!("`{name}`: {error}")))
}

/// An object, and the fields that it must not have.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub struct ParsedObject<T> {
    pub value: T,
    #[serde(skip)]
    unknown: Vec<String>,
    #[serde(skip)]
    repeated: Vec<String>,
}

impl<T> From<T> for ParsedObject<T> {
    fn from(value: T) -> Self {
        Self {
            value,
            unknown: Vec::new(),
            repeated: Vec::new(),
        }
    }
}

/// Parses a body that contains no other objects.
pub fn parse_object<T: JsonObject>(bytes: &[u8]) -> Result<T, Problem> {
    ParsedObject::parse(bytes)?.into_valid()
}

/// Parses a body whose type derives `Deserialize`, because files or responses contain it too. The type must deny unknown
/// fields. As in those files, null stands for an absent field; an array never stands for an object.
pub fn parse_document<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, Problem> {
    let document = serde_json::from_slice(bytes).map_err(invalid_body)?;
    let sent = serde_json::from_slice(bytes).map_err(invalid_body)?;
    let understood = serde_json::to_value(&document).map_err(invalid_body)?;
    match array_for_object("", &sent, &understood) {
        None => Ok(document),
        Some("") => Err(invalid_body("expected a JSON object")),
        Some(field) => Err(invalid_body(format!("`{field}`: expected a JSON object"))),
    }
}

/// The name of a field in which serde has taken an array for an object.
fn array_for_object<'a>(name: &'a str, sent: &'a Value, understood: &Value) -> Option<&'a str> {
    match sent {
        Value::Array(_) if understood.is_object() => Some(name),
        Value::Array(items) => {
            let mut items = items.iter().enumerate();
            items.find_map(|(index, item)| array_for_object(name, item, &understood[index]))
        }
        Value::Object(fields) => {
            let mut fields = fields.iter();
            fields.find_map(|(name, field)| array_for_object(name, field, &understood[name]))
        }
        _ => None,
    }
}

fn invalid_body(error: impl fmt::Display) -> Problem {
    Problem::invalid(format!("the body is invalid: {error}"))
}

impl<T: JsonObject> ParsedObject<T> {
    /// Parses a whole body.
    pub fn parse(bytes: &[u8]) -> Result<Self, Problem> {
        serde_json::from_slice(bytes).map_err(invalid_body)
    }

    /// Adds the errors of an object in this one. `path` is its place.
    pub fn add_errors<U>(&mut self, path: &str, inner: &mut ParsedObject<U>) {
        let add_path = |name: String| format!("{path}.{name}");
        self.unknown.extend(inner.unknown.drain(..).map(add_path));
        self.repeated.extend(inner.repeated.drain(..).map(add_path));
    }

    /// Fails if a field is unknown or repeated.
    pub fn into_valid(self) -> Result<T, Problem> {
        if !self.unknown.is_empty() {
            let known = match T::FIELDS {
                [] => "no fields".to_owned(),
                fields => fields.join(", "),
            };
            let unknown = self.unknown.join(", ");
            let detail = format!("unknown fields: {unknown}; this request can have {known}");
            return Err(Problem::invalid(detail).with_extension("unknown_fields", self.unknown));
        }
        if !self.repeated.is_empty() {
            let detail = format!("repeated fields: {}", self.repeated.join(", "));
            return Err(Problem::invalid(detail).with_extension("repeated_fields", self.repeated));
        }
        Ok(self.value)
    }
}

impl<'de, T: JsonObject> Deserialize<'de> for ParsedObject<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor(PhantomData))
    }
}

/// Borrowed from the body, unless it has escapes.
#[derive(serde::Deserialize)]
struct FieldName<'a>(#[serde(borrow)] Cow<'a, str>);

struct ObjectVisitor<T>(PhantomData<T>);

impl<'de, T: JsonObject> Visitor<'de> for ObjectVisitor<T> {
    type Value = ParsedObject<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<ParsedObject<T>, A::Error> {
        let mut object = ParsedObject::from(T::default());
        while let Some(FieldName(name)) = map.next_key()? {
            let errors = match object.value.read_field(&name, &mut map)? {
                FieldStatus::Read => continue,
                FieldStatus::Unknown => &mut object.unknown,
                FieldStatus::Repeated => &mut object.repeated,
            };
            map.next_value::<IgnoredAny>()?;
            errors.push(name.into_owned());
        }
        Ok(object)
    }
}

/// An object without fields.
impl JsonObject for () {
    const FIELDS: &'static [&'static str] = &[];

    fn read_field<'de, A: MapAccess<'de>>(
        &mut self,
        _name: &str,
        _map: &mut A,
    ) -> Result<FieldStatus, A::Error> {
        Ok(FieldStatus::Unknown)
    }
}

/// An object with any fields, whose values are strings.
#[derive(Debug, Default, Serialize)]
pub struct StringMap(pub BTreeMap<String, String>);

impl JsonObject for StringMap {
    const FIELDS: &'static [&'static str] = &[];

    fn read_field<'de, A: MapAccess<'de>>(
        &mut self,
        name: &str,
        map: &mut A,
    ) -> Result<FieldStatus, A::Error> {
        if self.0.contains_key(name) {
            return Ok(FieldStatus::Repeated);
        }
        self.0.insert(name.to_owned(), read_value(name, map)?);
        Ok(FieldStatus::Read)
    }
}

/// A whole number that is not negative. In JSON Schema, `1e4` and `10000.0` are whole numbers too.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct WholeNumber(pub u64);

impl<'de> Deserialize<'de> for WholeNumber {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Above 2^53, neighbouring numbers have the same floating-point value.
        let is_exact =
            |value: &f64| value.fract() == 0.0 && (0.0..=9_007_199_254_740_992.0).contains(value);
        let number = serde_json::Number::deserialize(deserializer)?;
        let whole = number.as_u64();
        let whole = whole.or_else(|| Some(number.as_f64().filter(is_exact)? as u64));
        whole.map(Self).ok_or_else(|| {
            de::Error::custom(format_args!(
                "{number} is not a whole number, or it is negative"
            ))
        })
    }
}
