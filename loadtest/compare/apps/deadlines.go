//go:build ignore

// One pod runs short jobs under one lock, each with a deadline in its context. Another pod holds that lock once, for a second.
//
// pods: 2
package main

import (
	"context"
	"time"

	"apps/jobs"
	sidelock "sidelock.dev/go"
)

func main() {
	request := sidelock.Request{Lock: "ledger", Wait: sidelock.Forever}
	if jobs.Pod == 1 {
		jobs.SleepUntil(2)
		jobs.Hold(context.Background(), request, time.Second)
		return
	}
	jobs.Arrive(150, func(int) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		jobs.Hold(ctx, request, 0)
	})
}
