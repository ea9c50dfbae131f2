//! Adds the examples in `openapi/examples.json` to the OpenAPI document. CI sends each example request to a real sidecar.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use utoipa::openapi::example::ExampleBuilder;
use utoipa::openapi::path::{Operation, Parameter, ParameterBuilder};
use utoipa::openapi::{Content, RefOr};

/// The content of the file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Examples {
    /// By the name of the parameter, or by operation and name, as in `getLockHistory.cursor`.
    parameters: BTreeMap<String, Value>,
    /// Request bodies, by schema and by name of the example.
    requests: BTreeMap<String, BTreeMap<String, RequestExample>>,
    /// Response bodies, by operation and status.
    answers: BTreeMap<String, BTreeMap<String, Value>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RequestExample {
    summary: String,
    body: Value,
}

impl Examples {
    pub(super) fn load() -> Self {
        let text = include_str!("../../openapi/examples.json");
        serde_json::from_str(text).expect("the file is compiled in, and tests read it")
    }

    pub(super) fn add_to_operation(&self, operation: &mut Operation) {
        let id = operation.operation_id.clone().unwrap_or_default();
        for parameter in operation.parameters.iter_mut().flatten() {
            if let RefOr::T(parameter) = parameter {
                self.add_to_parameter(&id, parameter);
            }
        }
        if let Some(RefOr::T(body)) = &mut operation.request_body {
            let contents = body.content.values_mut();
            contents.for_each(|content| self.add_to_request(content));
        }
        for (status, value) in self.answers.get(&id).into_iter().flatten() {
            let response = operation.responses.responses.get_mut(status);
            let Some(RefOr::T(response)) = response else {
                continue;
            };
            for content in response.content.values_mut() {
                if let RefOr::T(content) = content {
                    content.example = Some(value.clone());
                }
            }
        }
    }

    fn add_to_parameter(&self, operation: &str, parameter: &mut Parameter) {
        let specific = format!("{operation}.{}", parameter.name);
        let example = self.parameters.get(&specific);
        if let Some(example) = example.or_else(|| self.parameters.get(&parameter.name)) {
            let builder = ParameterBuilder::from(std::mem::take(parameter));
            *parameter = builder.example(Some(example.clone())).build();
        }
    }

    fn add_to_request(&self, content: &mut RefOr<Content>) {
        let RefOr::T(content) = content else {
            return;
        };
        let Some(RefOr::Ref(schema)) = &content.schema else {
            return;
        };
        let schema = schema.ref_location.rsplit('/').next().unwrap_or_default();
        for (name, request) in self.requests.get(schema).into_iter().flatten() {
            let example = ExampleBuilder::new()
                .summary(&request.summary)
                .value(Some(request.body.clone()))
                .build();
            content.examples.insert(name.clone(), example.into());
        }
    }
}
