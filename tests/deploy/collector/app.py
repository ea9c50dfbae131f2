"""An app with the OpenTelemetry SDK and the client package. Takes a lock, prints its trace id, and releases when stdin ends.

    app.py LOCK session|durable
"""

import sys

from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from sidelock import Client

provider = TracerProvider()
provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
with (
    provider.get_tracer("app").start_as_current_span("work") as span,
    Client().lock(sys.argv[1], durable=sys.argv[2] == "durable", wait=60, ttl=60) as lock,
):
    print(f"{span.get_span_context().trace_id:032x}", flush=True)
    sys.stdin.read()
    lock.release()
provider.shutdown()
