// An app with the OpenTelemetry SDK and the client package, like ../../app.py. It shares the Collector's module, which
// compiles the SDK anyway.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"time"

	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/trace"
	sidelock "sidelock.dev/go"
)

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	exporter, err := otlptracehttp.New(context.Background())
	must(err)
	provider := trace.NewTracerProvider(trace.WithBatcher(exporter))
	ctx, span := provider.Tracer("app").Start(context.Background(), "work")
	client := sidelock.New("")
	client.InjectTrace = func(ctx context.Context, header http.Header) {
		propagation.TraceContext{}.Inject(ctx, propagation.HeaderCarrier(header))
	}
	lock, err := client.Lock(ctx, sidelock.Request{Lock: os.Args[1], Durable: os.Args[2] == "durable", Wait: time.Minute, TTL: time.Minute})
	must(err)
	fmt.Println(span.SpanContext().TraceID())
	_, err = io.ReadAll(os.Stdin)
	must(err)
	must(lock.Release())
	span.End()
	must(provider.Shutdown(ctx))
}
