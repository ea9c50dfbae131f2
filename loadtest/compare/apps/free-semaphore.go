//go:build ignore

// While 600 tasks wait for one lock, 200 others each need one of 1,000 free permits.
package main

import (
	"context"
	"time"

	"apps/jobs"
	sidelock "sidelock.dev/go"
)

func main() {
	ctx := context.Background()
	hot := sidelock.Request{Lock: "hot", Wait: 30 * time.Second}
	jobs.Together(1+600+200, func(number int) {
		switch {
		case number == 0:
			jobs.Hold(ctx, hot, 2500*time.Millisecond)
		case number <= 600:
			jobs.SleepUntil(0.2)
			jobs.Hold(ctx, hot, 0)
		default:
			jobs.SleepUntil(1.2)
			jobs.Hold(ctx, sidelock.Request{Lock: "pool", Limit: 1000, Wait: 500 * time.Millisecond}, time.Second)
		}
	})
}
