//! Moves the fields of an encoded protobuf message to other numbers, or into embedded messages.
//!
//! Each field that moves into an embedded message gets an occurrence of that message for itself. Protobuf decoders merge
//! the occurrences of a field that is not repeated.

use prost::DecodeError;
use prost::encoding::{
    DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint, skip_field,
};

/// The fields of a message that change, by their old numbers. All others stay as they are.
pub(super) type Layout = &'static [(u32, FieldChange)];

#[derive(Clone, Copy)]
pub(super) enum FieldChange {
    /// The new number, after those of the messages that embed the field.
    To(&'static [u32]),
    /// The field is a message whose own fields change.
    Inside(Layout),
    /// A new number, and changes inside.
    Both(u32, Layout),
}

pub(super) fn renumber(mut message: &[u8], layout: Layout) -> Result<Vec<u8>, DecodeError> {
    let mut output = Vec::with_capacity(message.len());
    while !message.is_empty() {
        let (number, kind) = decode_key(&mut message)?;
        let start = message;
        skip_field(kind, number, &mut message, DecodeContext::default())?;
        let mut value = &start[..start.len() - message.len()];
        if kind == WireType::LengthDelimited {
            decode_varint(&mut value)?;
        }
        let change = layout.iter().find(|(old, _)| *old == number);
        output.extend(match change.map(|(_, change)| *change) {
            None => encode_field(&[number], kind, value),
            Some(FieldChange::To(path)) => encode_field(path, kind, value),
            Some(FieldChange::Inside(inner)) => {
                encode_field(&[number], kind, &renumber(value, inner)?)
            }
            Some(FieldChange::Both(new, inner)) => {
                encode_field(&[new], kind, &renumber(value, inner)?)
            }
        });
    }
    Ok(output)
}

fn encode_field(path: &[u32], kind: WireType, value: &[u8]) -> Vec<u8> {
    let Some((number, outer)) = path.split_last() else {
        return value.to_vec();
    };
    let mut field = Vec::new();
    encode_key(*number, kind, &mut field);
    if kind == WireType::LengthDelimited {
        encode_varint(value.len() as u64, &mut field);
    }
    field.extend_from_slice(value);
    encode_field(outer, WireType::LengthDelimited, &field)
}
