//! Limits the number and the length of attributes. The SDK does not limit lengths, and never sees the log records.

use opentelemetry_proto::tonic::common::v1::AnyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::logs::v1::LogRecord;

use super::variables::read_valid;

const COUNT_DEFAULT: u32 = 128;

#[derive(Debug, Clone, Copy)]
pub struct AttributeLimits {
    pub(crate) count: u32,
    characters: Option<usize>,
}

impl AttributeLimits {
    pub(crate) fn of_spans() -> Self {
        Self::from_environment("SPAN")
    }

    pub fn of_log_records() -> Self {
        Self::from_environment("LOGRECORD")
    }

    fn from_environment(model: &str) -> Self {
        let read = |limit: &str| {
            read_valid::<u32>(&format!("OTEL_{model}_ATTRIBUTE_{limit}_LIMIT"))
                .or_else(|| read_valid(&format!("OTEL_ATTRIBUTE_{limit}_LIMIT")))
        };
        Self {
            count: read("COUNT").unwrap_or(COUNT_DEFAULT),
            characters: read("VALUE_LENGTH").map(|limit| limit as usize),
        }
    }

    /// `None` if the text fits.
    pub(crate) fn shortened(self, text: &str) -> Option<String> {
        let (end, _) = text.char_indices().nth(self.characters?)?;
        Some(text[..end].to_owned())
    }

    pub fn apply(self, mut record: LogRecord) -> LogRecord {
        let count = u32::try_from(record.attributes.len()).unwrap_or(u32::MAX);
        record.dropped_attributes_count = count.saturating_sub(self.count);
        record.attributes.truncate(self.count as usize);
        for value in record.attributes.iter_mut().flat_map(|it| &mut it.value) {
            self.shorten(value);
        }
        record
    }

    fn shorten(self, value: &mut AnyValue) {
        if let Some(Value::ArrayValue(array)) = &mut value.value {
            array.values.iter_mut().for_each(|item| self.shorten(item));
        } else if let Some(Value::StringValue(text)) = &mut value.value
            && let Some(short) = self.shortened(text)
        {
            *text = short;
        }
    }
}
