//go:build ignore

// A block wraps the refusal of a nested lock in an error of its own, which its caller recognises by type.
package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"apps/jobs"
	sidelock "sidelock.dev/go"
)

type outOfStock struct{ error }

func (e *outOfStock) Unwrap() error { return e.error }

func main() {
	ctx := context.Background()
	jobs.Together(21, func(number int) {
		if number == 0 {
			jobs.Hold(ctx, sidelock.Request{Lock: "stock"}, 2*time.Second)
			return
		}
		jobs.SleepUntil(0.3 + 0.05*float64(number))
		jobs.Do("", func(acquired func()) error {
			order := sidelock.Request{Lock: fmt.Sprint("orders/", number)}
			err := jobs.Client.WithLock(ctx, order, func(ctx context.Context, _ *sidelock.Lock) error {
				acquired()
				_, err := jobs.Client.Lock(ctx, sidelock.Request{Lock: "stock"})
				return &outOfStock{err}
			})
			if _, isOwn := err.(*outOfStock); !isOwn {
				return errors.New("wrong-error-type")
			}
			return nil
		})
	})
}
