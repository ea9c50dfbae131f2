"""Reads the OpenAPI document: makes requests from its examples, and checks responses against its schemas.

A response must not have fields that are not documented, except a Problem, whose further members depend on its code.
"""

import dataclasses
import json
import urllib.parse

import jsonschema

JSON, PROBLEM, STREAM = "application/json", "application/problem+json", "text/event-stream"
OPEN = {"#/components/schemas/Problem"}
# The schema of the events' data, by the first part of the path.
EVENTS = {"claims": {"$ref": "#/components/schemas/Claim"}, "locks": {"$ref": "#/components/schemas/Lock"},
          "clients": {"properties": {"client_id": {"type": "string"}}, "required": ["client_id"]}}
# Headers that are not in every response: Retry-After only if the time is known, the token only if a single lock is held.
SOMETIMES = {"Retry-After", "Sidelock-Token"}
BOUNDS = {"int32": 1 << 31, "int64": 1 << 63}

FORMATS = jsonschema.FormatChecker(formats=())
for _name, _bound in BOUNDS.items():
    FORMATS.checks(_name)(lambda value, bound=_bound: not isinstance(value, int) or -bound <= value < bound)


def closed(schema, within=False):
    """Forbids further fields in a schema. The parts of an `allOf` stay open, and the whole is closed."""
    if not isinstance(schema, dict):
        return schema
    schema = dict(schema)
    if "properties" in schema:
        schema["properties"] = {name: closed(field) for name, field in schema["properties"].items()}
    for word in ("items", "additionalProperties"):
        if word in schema:
            schema[word] = closed(schema[word])
    if "allOf" in schema:
        schema["allOf"] = [closed(part, within=True) for part in schema["allOf"]]
    if not within and schema.get("$ref") not in OPEN and {"properties", "allOf", "$ref"} & schema.keys():
        schema.setdefault("unevaluatedProperties", False)
    return schema


@dataclasses.dataclass
class Request:
    method: str
    path: str
    headers: dict
    body: str | None

    def __str__(self):
        return f"{self.method} {self.path} {self.body or ''}".strip()


class Operation:
    """One method of one path."""

    def __init__(self, document, path, method, spec):
        self.document, self.path, self.method, self.id = document, path, method.upper(), spec["operationId"]
        self.parameters = spec.get("parameters", [])
        content = spec.get("requestBody", {}).get("content", {}).get(JSON, {})
        self.body_schema = content.get("schema")
        self.body_required = spec.get("requestBody", {}).get("required", False)
        self.bodies = {name: example["value"] for name, example in content.get("examples", {}).items()}
        # Responses of this operation only, by status. The common ones are references.
        self.own = {status: answer for status, answer in spec["responses"].items() if "$ref" not in answer}
        self.responses = {status: document.resolve(answer) for status, answer in spec["responses"].items()}

    def request(self, example=None, given=None, optional=False):
        """Makes a request from the examples. `given` replaces parameters, `optional` adds those that are not required."""
        given, path, query, headers = given or {}, self.path, {}, {"Accept": f"{JSON}, {STREAM};q=0.5"}
        for parameter in self.parameters:
            name = parameter["name"]
            if not (parameter["required"] or optional or name in given):
                continue
            value = given.get(name, parameter.get("example"))
            text = json.dumps(value) if isinstance(value, bool) else str(value)
            match parameter["in"]:
                case "path":
                    path = path.replace(f"{{{name}}}", urllib.parse.quote(text, safe=""))
                case "query":
                    query[name] = text
                case "header":
                    headers[name] = text
        body = None if example is None else json.dumps(self.bodies[example])
        if body is not None:
            headers["Content-Type"] = JSON
        return Request(self.method, path + ("?" + urllib.parse.urlencode(query) if query else ""), headers, body)

    def check(self, answer):
        """Returns what is wrong with a response, or None."""
        spec = self.responses.get(str(answer.status))
        if spec is None:
            return f"status {answer.status} is not documented: {answer.text}"
        missing = [name for name in spec.get("headers", {}) if name not in SOMETIMES and name not in answer.headers]
        if missing:
            return f"the headers {missing} are missing"
        content = spec.get("content", {})
        if not content:
            return f"the response has a body, but none is documented: {answer.text}" if answer.text else None
        kind = answer.headers.get("Content-Type", "").split(";")[0]
        if kind not in content:
            return f"the media type {kind!r} is not documented"
        if kind == STREAM:
            return self.document.schema_errors(EVENTS[self.path.split("/")[2]], answer.event())
        value = json.loads(answer.text) if kind.endswith("json") else answer.text
        if "Sidelock-Token" in spec.get("headers", {}) and answer.headers.get("Sidelock-Token") != text_of(value.get("token")):
            return f"the header and the body have different tokens: {answer.headers.get('Sidelock-Token')}, {value.get('token')}"
        return self.document.schema_errors(content[kind]["schema"], value)


def text_of(value):
    return None if value is None else str(value)


class Document:
    def __init__(self, path):
        with open(path) as file:
            self.all = json.load(file)
        self.schemas = {name: closed(schema, within=True) for name, schema in self.all["components"]["schemas"].items()}
        self.operations = {
            spec["operationId"]: Operation(self, path, method, spec)
            for path, item in self.all["paths"].items()
            for method, spec in item.items()
        }

    def resolve(self, spec):
        """Follows references."""
        while "$ref" in spec:
            found = self.all
            for part in spec["$ref"].removeprefix("#/").split("/"):
                found = found[part]
            spec = found
        return spec

    def schema_errors(self, schema, value):
        """Returns where and why a value does not match a schema, or None."""
        whole = {**closed(schema), "components": {"schemas": self.schemas}}
        errors = jsonschema.Draft202012Validator(whole, format_checker=FORMATS).iter_errors(value)
        return "; ".join(f"{error.json_path}: {error.message}" for error in errors) or None

    def codes(self):
        """The codes of problems that the document lists."""
        return self.all["components"]["schemas"]["Problem"]["properties"]["code"]["x-extensible-enum"]
