package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/internal/lease"
)

var kept []lease.Lease

// keep takes locks that the package renews, as it does for its integrations.
func keep(s step) (err error) {
	client, results := s.client(), make(chan error)
	kept = make([]lease.Lease, s.Count)
	for number := range kept {
		go func() {
			var err error
			kept[number], err = takeLease(client, sidelock.Request{Lock: fmt.Sprintf("%s/%d", s.Lock, number), TTL: s.ttl()})
			results <- err
		}()
	}
	for range kept {
		err = cmp.Or(err, <-results)
	}
	return err
}

func takeLease(client *sidelock.Client, request sidelock.Request) (lease.Lease, error) {
	for ; ; time.Sleep(50 * time.Millisecond) {
		taken, err := lease.Take(context.Background(), client, request, 0)
		if failed := (*sidelock.LockError)(nil); !errors.As(err, &failed) || !failed.Retryable {
			return taken, err
		}
	}
}

func countLost() (lost int) {
	for _, each := range kept {
		if each.Check() != nil {
			lost++
		}
	}
	return lost
}
