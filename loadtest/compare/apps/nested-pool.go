//go:build ignore

// Each of 700 tasks locks its own account, loads it, and then waits for one of 20 permits.
package main

import (
	"context"
	"fmt"
	"time"

	"apps/jobs"
	sidelock "sidelock.dev/go"
)

func main() {
	pool := sidelock.Request{Lock: "pool", Limit: 20, Wait: 30 * time.Second}
	jobs.Together(700, func(number int) {
		account := sidelock.Request{Lock: fmt.Sprint("accounts/", number), Wait: 30 * time.Second}
		jobs.Do(pool.Lock, func(acquired func()) error {
			return jobs.Client.WithLock(context.Background(), account, func(ctx context.Context, _ *sidelock.Lock) error {
				time.Sleep(200 * time.Millisecond)
				return jobs.Client.WithLock(ctx, pool, func(context.Context, *sidelock.Lock) error {
					acquired()
					time.Sleep(100 * time.Millisecond)
					return nil
				})
			})
		})
	})
}
