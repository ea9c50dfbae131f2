"""Decodes the spans that the collector has received."""

from collections.abc import Iterable
from typing import Any, NamedTuple

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from record import Json


class Span(NamedTuple):
    name: str
    trace_id: str
    span_id: str
    seconds: float
    attributes: Json
    links: list[tuple[str, str]]  # trace and span


def traces(bodies: Iterable[bytes]) -> dict[str, list[Span]]:
    """By trace id."""
    found: dict[str, list[Span]] = {}
    for body in set(bodies):  # an exporter repeats a batch whose response was late
        for resource in ExportTraceServiceRequest.FromString(body).resource_spans:
            for span in (_decode(span) for scope in resource.scope_spans for span in scope.spans):
                found.setdefault(span.trace_id, []).append(span)
    return found


def _decode(span: Any) -> Span:
    return Span(
        span.name, span.trace_id.hex(), span.span_id.hex(), (span.end_time_unix_nano - span.start_time_unix_nano) / 1e9,
        {it.key: getattr(it.value, it.value.WhichOneof("value")) for it in span.attributes},
        [(it.trace_id.hex(), it.span_id.hex()) for it in span.links])
