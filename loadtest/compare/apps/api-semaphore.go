//go:build ignore

// A semaphore allows ten calls of an API at once. Each request gives up when its context ends.
//
// pods: 3
package main

import (
	"context"
	"time"

	"apps/jobs"
	sidelock "sidelock.dev/go"
)

func main() {
	jobs.Arrive(40, func(int) {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		jobs.Hold(ctx, sidelock.Request{Lock: "api", Limit: 10, Wait: sidelock.Forever}, 40*time.Millisecond)
	})
}
