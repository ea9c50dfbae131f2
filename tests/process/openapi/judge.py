"""Rules for the document itself, in addition to the style rules in openapi/*.yaml. Each function yields its findings."""

import json
import re

import document as d


def every_parameter_and_body_has_an_example(document, _files):
    for operation in document.operations.values():
        for parameter in operation.parameters:
            if "example" not in parameter:
                yield f"{operation.id}: the parameter {parameter['name']} has no example"
            elif wrong := document.schema_errors(parameter["schema"], parameter["example"]):
                yield f"{operation.id}: {parameter['name']}: {wrong}"
        if operation.body_schema and not operation.bodies:
            yield f"{operation.id}: its body has no example"
        for name, body in operation.bodies.items():
            if wrong := document.schema_errors(operation.body_schema, body):
                yield f"{operation.id}: {name}: {wrong}"


def every_successful_response_has_an_example(document, _files):
    for operation in document.operations.values():
        for status, answer in operation.own.items():
            for kind, content in answer.get("content", {}).items():
                if "example" not in content:
                    if status.startswith("2"):
                        yield f"{operation.id}: {status} has no example"
                elif wrong := document.schema_errors(content["schema"], content["example"]):
                    yield f"{operation.id}: {status} {kind}: {wrong}"


def every_example_of_the_file_is_in_the_document(document, files):
    examples = json.loads(files["openapi/examples.json"])
    text = json.dumps(document.all["paths"])
    for bodies in examples["requests"].values():
        yield from (f"the document lacks the request {name}" for name, one in bodies.items() if json.dumps(one["summary"]) not in text)
    for of, answers in examples["answers"].items():
        operation = document.operations.get(of)
        for status, value in answers.items():
            contents = operation.responses.get(status, {}).get("content", {}).values() if operation else ()
            if value not in [content.get("example") for content in contents]:
                yield f"the document lacks the response {status} of {of}"
    names = {name for operation in document.operations.values() for each in operation.parameters
             for name in (each["name"], f"{operation.id}.{each['name']}")}
    yield from (f"there is no parameter {name}" for name in examples["parameters"].keys() - names)


def every_code_is_listed_and_explained(document, files):
    # The errors of a node do not match, because their table begins with the status.
    rows = re.findall(r"^\| (`[^|]*) \| ([0-9, ]+) \|", files["docs/reference/errors.md"], re.MULTILINE)
    explained = {code for codes, _ in rows for code in re.findall(r"`([a-z-]+)`", codes)}
    listed = set(document.codes())
    yield from (f"{code} is not in docs/reference/errors.md" for code in listed - explained)
    yield from (f"{code} of docs/reference/errors.md is not in the document" for code in explained - listed)
    types = document.all["components"]["schemas"]["Problem"]["properties"]["type"]["x-extensible-enum"]
    if [one.rsplit("/", 1) for one in types] != [["https://sidelock.dev/problems", code] for code in document.codes()]:
        yield f"the types are not those of the codes: {types}"


def every_error_is_a_problem_with_known_codes(document, _files):
    for operation in document.operations.values():
        for status, answer in operation.responses.items():
            if status < "400":
                continue
            if list(answer["content"]) != [d.PROBLEM]:
                yield f"{operation.id}: {status} is {list(answer['content'])}"
            if not any(re.search(rf"\b{code}\b", answer["description"]) for code in document.codes()):
                yield f"{operation.id}: {status} names no code: {answer['description']}"


RULES = [
    every_parameter_and_body_has_an_example, every_successful_response_has_an_example, every_example_of_the_file_is_in_the_document,
    every_code_is_listed_and_explained, every_error_is_a_problem_with_known_codes,
]
