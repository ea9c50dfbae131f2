//! Reads the body of a response.

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::error::ClientError;

pub fn parse<T: DeserializeOwned>(answer: &Value) -> Result<T, ClientError> {
    T::deserialize(answer)
        .map_err(|error| ClientError::WrongServer(format!("unexpected response: {error}")))
}
