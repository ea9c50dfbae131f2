//! Completes a generated OpenAPI 3.1 document with what all operations of a server have in common: errors, credentials and
//! headers.

use serde_json::Value;
use utoipa::openapi::extensions::ExtensionsBuilder;
use utoipa::openapi::path::{Operation, Parameter};
use utoipa::openapi::schema::{AdditionalProperties, Components, SchemaType};
use utoipa::openapi::security::{SecurityRequirement, SecurityScheme};
use utoipa::openapi::{
    ContentBuilder, Header, HeaderBuilder, KnownFormat, ObjectBuilder, OpenApi, Ref, RefOr,
    Required, Response, ResponseBuilder, Schema, SchemaFormat, Type,
};

use sidelock_views::problem::{MEDIA_TYPE, ProblemCode, TYPE_BASE};

/// Further statuses of the operations with a request body.
const BODY_STATUSES: &[u16] = &[413, 415];

pub type Headers = Vec<(&'static str, Header)>;

/// What all operations of one server have in common. Operations are named by their ids.
pub struct Conventions {
    /// All codes that the server returns.
    pub codes: &'static [ProblemCode],
    /// Statuses of the problems that every operation can return.
    pub common_statuses: &'static [u16],
    /// Credentials with their name. Whether they are needed depends on how the server was started.
    pub security: (&'static str, SecurityScheme),
    /// Operations that need no credentials.
    pub public_operations: &'static [&'static str],
    /// Operations whose body may be absent. With an `Option` type, its schema would be a `oneOf` with null.
    pub optional_bodies: &'static [&'static str],
    /// The server's own headers, by operation and status.
    pub success_headers: fn(&str, u16) -> Headers,
    pub problem_headers: fn(u16) -> Headers,
}

impl Conventions {
    pub fn apply(&self, document: &mut OpenApi) {
        let credentials = SecurityRequirement::new(self.security.0, [""; 0]);
        document.security = Some(vec![SecurityRequirement::default(), credentials]);
        if let Some(components) = &mut document.components {
            self.complete_components(components);
        }
        for operation in operations(document) {
            self.complete_own_responses(operation);
            self.complete_operation(operation);
        }
    }

    fn complete_components(&self, components: &mut Components) {
        for status in self.common_statuses.iter().chain(BODY_STATUSES) {
            let codes = self.codes.iter().filter(|code| code.status() == *status);
            let codes: Vec<&str> = codes.map(|code| code.as_str()).collect();
            let response = self.problem_response(*status, &codes.join(", "));
            let name = problem_response_name(*status);
            components.responses.insert(name, response.into());
        }
        components.add_security_scheme(self.security.0, self.security.1.clone());
        // Request bodies must not have unknown fields.
        for (name, schema) in &mut components.schemas {
            if name.ends_with("Request")
                && let RefOr::T(Schema::Object(schema)) = schema
            {
                let none = AdditionalProperties::FreeForm(false);
                schema.additional_properties = Some(Box::new(none));
            }
        }
        if let Some(RefOr::T(Schema::Object(schema))) = components.schemas.get_mut("Problem") {
            let codes = self.codes.iter().map(|code| code.as_str());
            let types = codes.clone().map(|code| format!("{TYPE_BASE}{code}"));
            list_values(schema, "code", codes.map(Value::from).collect());
            list_values(schema, "type", types.map(Value::from).collect());
            // Extension members.
            let any = AdditionalProperties::FreeForm(true);
            schema.additional_properties = Some(Box::new(any));
        }
    }

    fn complete_operation(&self, operation: &mut Operation) {
        let mut statuses = self.common_statuses.to_vec();
        let id = operation.operation_id.as_deref().unwrap_or_default();
        if self.public_operations.contains(&id) {
            statuses.retain(|status| *status != 401);
            operation.security = Some(Vec::new());
        }
        if let Some(RefOr::T(body)) = &mut operation.request_body {
            statuses.extend(BODY_STATUSES);
            if self.optional_bodies.contains(&id) {
                body.required = Some(Required::False);
            }
        }
        for parameter in operation.parameters.iter_mut().flatten() {
            if let RefOr::T(parameter) = parameter {
                remove_null_type(parameter);
            }
        }
        let responses = &mut operation.responses.responses;
        for status in statuses {
            let reference = Ref::from_response_name(problem_response_name(status));
            responses
                .entry(status.to_string())
                .or_insert(reference.into());
        }
    }

    /// Completes the responses that the handler documents.
    fn complete_own_responses(&self, operation: &mut Operation) {
        let id = operation.operation_id.as_deref().unwrap_or_default();
        let mut parameters = operation.parameters.iter().flatten();
        let is_read = parameters.any(|it| matches!(it, RefOr::T(it) if it.name == "consistency"));
        for (status, response) in &mut operation.responses.responses {
            let (Ok(status), RefOr::T(response)) = (status.parse::<u16>(), response) else {
                continue;
            };
            if status >= 400 {
                *response = self.problem_response(status, &response.description);
                continue;
            }
            let mut headers = (self.success_headers)(id, status);
            if is_read {
                let values = "Open enum: linearizable, cached";
                headers.push(("Sidelock-Consistency", text_header(values)));
                let age = "Upper bound of the response's age, in seconds, rounded up";
                headers.push(("Age", number_header(age)));
            }
            for (name, header) in headers {
                response.headers.insert(name.to_owned(), header.into());
            }
        }
    }

    fn problem_response(&self, status: u16, description: &str) -> Response {
        let content = ContentBuilder::new()
            .schema(Some(Ref::from_schema_name("Problem")))
            .build();
        let mut response = ResponseBuilder::new()
            .description(description)
            .content(MEDIA_TYPE, content);
        for (name, header) in (self.problem_headers)(status) {
            response = response.header(name, header);
        }
        if matches!(status, 409 | 429 | 503) {
            let when = "When to try again, in seconds, rounded up";
            response = response.header("Retry-After", number_header(when));
        }
        response.build()
    }
}

pub fn operations(document: &mut OpenApi) -> impl Iterator<Item = &mut Operation> {
    let paths = document.paths.paths.values_mut();
    paths
        .flat_map(|it| [&mut it.get, &mut it.put, &mut it.post, &mut it.delete])
        .flatten()
}

/// The text of a file in `openapi/`.
pub fn document_text(document: &OpenApi) -> String {
    serde_json::to_string_pretty(document).expect("text and numbers always become JSON") + "\n"
}

/// Lists the values of an open enum.
fn list_values(schema: &mut utoipa::openapi::Object, field: &str, values: Vec<Value>) {
    if let Some(RefOr::T(Schema::Object(field))) = schema.properties.get_mut(field) {
        let values = ExtensionsBuilder::new().add("x-extensible-enum", values);
        field.extensions = Some(values.build());
    }
}

/// An optional parameter can be absent, but not null.
fn remove_null_type(parameter: &mut Parameter) {
    let Some(RefOr::T(Schema::Object(schema))) = &mut parameter.schema else {
        return;
    };
    if let SchemaType::Array(types) = &mut schema.schema_type {
        types.retain(|one| *one != Type::Null);
        if let [only] = types.as_slice() {
            schema.schema_type = SchemaType::Type(only.clone());
        }
    }
}

fn problem_response_name(status: u16) -> String {
    format!("Problem{status}")
}

pub fn text_header(description: &str) -> Header {
    header(ObjectBuilder::new().schema_type(Type::String), description)
}

pub fn number_header(description: &str) -> Header {
    let schema = ObjectBuilder::new().schema_type(Type::Integer);
    let format = SchemaFormat::KnownFormat(KnownFormat::Int64);
    header(schema.format(Some(format)), description)
}

fn header(schema: ObjectBuilder, description: &str) -> Header {
    HeaderBuilder::new()
        .schema(Some(Schema::from(schema.build())))
        .description(Some(description))
        .build()
}
