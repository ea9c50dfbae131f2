//go:build ignore

// Eight workers in each pod take one lock, as often as they can.
//
// pods: 4
package main

import (
	"context"
	"time"

	"apps/jobs"
	sidelock "sidelock.dev/go"
)

func main() {
	jobs.Together(8, func(int) {
		for jobs.IsRunning() {
			jobs.Hold(context.Background(), sidelock.Request{Lock: "stock", Wait: 5 * time.Second}, time.Millisecond)
		}
	})
}
