//! Converts between replies and the values of Lua.

use bytes::Bytes;
use mlua::{Error, Lua, Table, Value};

use crate::protocol::reply::Reply;

/// Values in the result of a script, in all its tables together. A table can contain another one many times.
const ELEMENTS_MAX: usize = 8_192;
const RESULT_BYTES_MAX: usize = 4 << 20;
/// Tables in tables that a script returns.
const DEPTH_MAX: usize = 16;

/// Converts a reply as Redis does.
pub fn to_lua(lua: &Lua, reply: &Reply) -> Result<Value, Error> {
    let table = |key: &str, text: &str| {
        let table = lua.create_table()?;
        table.raw_set(key, text)?;
        Ok::<_, Error>(Value::Table(table))
    };
    Ok(match reply {
        Reply::Status(text) => table("ok", text)?,
        Reply::Error(text) => table("err", text)?,
        // Lua 5.1 has only floating-point numbers.
        Reply::Integer(number) => Value::Number(*number as f64),
        Reply::Bulk(text) => Value::String(lua.create_string(text)?),
        Reply::Array(items) => {
            let items = items.iter().map(|item| to_lua(lua, item));
            let items = items.collect::<Result<Vec<_>, _>>()?;
            Value::Table(lua.create_sequence_from(items)?)
        }
        // Commands of scripts have no other replies.
        _null => Value::Boolean(false),
    })
}

/// Converts the result of a script as Redis does.
pub fn from_lua(value: &Value) -> Result<Reply, Error> {
    ResultSize::default().convert(value, 0)
}

#[derive(Default)]
struct ResultSize {
    elements: usize,
    bytes: usize,
}

impl ResultSize {
    fn convert(&mut self, value: &Value, depth: usize) -> Result<Reply, Error> {
        self.elements += usize::from(depth > 0);
        if self.elements > ELEMENTS_MAX || depth > DEPTH_MAX {
            return Err(Error::runtime(format!(
                "the result has too many elements: at most {ELEMENTS_MAX}, on {DEPTH_MAX} levels"
            )));
        }
        Ok(match value {
            Value::String(text) => Reply::Bulk(self.copy(&text.as_bytes())?),
            Value::Integer(number) => Reply::Integer(*number),
            Value::Number(number) if number.abs() < i64::MAX as f64 => {
                Reply::Integer(*number as i64)
            }
            // As Redis on x86.
            Value::Number(_) => Reply::Integer(i64::MIN),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(table) => self.convert_table(table, depth + 1)?,
            _ => Reply::Null,
        })
    }

    fn convert_table(&mut self, table: &Table, depth: usize) -> Result<Reply, Error> {
        for field in [
            "err",
            "ok",
            "double",
            "map",
            "set",
            "big_number",
            "verbatim_string",
        ] {
            return Ok(match (field, table.raw_get::<Value>(field)?) {
                ("err" | "ok", Value::String(text)) => {
                    let text = String::from_utf8_lossy(&self.copy(&text.as_bytes())?).into_owned();
                    if field == "ok" {
                        Reply::Status(text.into())
                    } else {
                        Reply::Error(text)
                    }
                }
                ("double", Value::Number(number)) => Reply::Double(number),
                ("double", Value::Integer(number)) => Reply::Double(number as f64),
                ("map", Value::Table(map)) => {
                    let mut pairs = Vec::new();
                    for pair in map.pairs::<Value, Value>() {
                        let (key, value) = pair?;
                        pairs.push((self.convert(&key, depth)?, self.convert(&value, depth)?));
                    }
                    Reply::Map(pairs)
                }
                ("set" | "verbatim_string", Value::Table(_)) | ("big_number", Value::String(_)) => {
                    Reply::unsupported(format_args!("a script cannot return a {field}"))
                }
                _ => continue,
            });
        }
        let items = table
            .sequence_values::<Value>()
            .map(|item| self.convert(&item?, depth));
        Ok(Reply::Array(items.collect::<Result<_, _>>()?))
    }

    fn copy(&mut self, text: &[u8]) -> Result<Bytes, Error> {
        self.bytes += text.len();
        match self.bytes > RESULT_BYTES_MAX {
            true => Err(Error::runtime(format!(
                "the result has more than {RESULT_BYTES_MAX} bytes"
            ))),
            false => Ok(Bytes::copy_from_slice(text)),
        }
    }
}
