package sidelocktest_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/sidelocktest"
)

// block is a call of WithLock whose work returns what the test sends, and not before.
type block struct {
	lock   *sidelock.Lock
	finish chan error
	result chan error
}

func startBlock(client *sidelock.Client, request sidelock.Request) block {
	b, entered := block{finish: make(chan error), result: make(chan error, 1)}, make(chan *sidelock.Lock)
	go func() {
		b.result <- client.WithLock(background, request, func(_ context.Context, lock *sidelock.Lock) error {
			entered <- lock
			return <-b.finish
		})
	}()
	b.lock = <-entered
	return b
}

func inBackground(call func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- call() }()
	return result
}

func isFree(client *sidelock.Client, name string) bool {
	return must(client.Read(background, name)).State == "free"
}

// The work returns only after the release has, as work does that waits for the goroutine that releases.
func TestAReleaseFromElsewhereFreesTheLockOfWorkThatWaitsForIt(t *testing.T) {
	client := sidelocktest.Start(t).Client
	for _, durable := range []bool{false, true} {
		for way, release := range map[string]func(*sidelock.Lock) error{
			"by lock": (*sidelock.Lock).Release,
			"by id":   func(lock *sidelock.Lock) error { return client.Release(lock.ClaimID) },
		} {
			name := fmt.Sprint(way, ", durable ", durable)
			b := startBlock(client, sidelock.Request{Lock: name, Durable: durable, TTL: hour})
			next := inBackground(func() error {
				request := sidelock.Request{Lock: name, Wait: hour}
				return client.WithLock(background, request, func(context.Context, *sidelock.Lock) error {
					if b.lock.Context().Err() == nil || b.lock.Check() == nil {
						return errors.New("the work was not signalled")
					}
					return nil
				})
			})
			released := inBackground(func() error {
				began := time.Now()
				if err := release(b.lock); err != nil || time.Since(began) >= 5*time.Second {
					return err
				}
				return errors.New("it has not waited for the work")
			})
			t.Run(name, func(t *testing.T) {
				if err := <-released; err != nil {
					t.Fatalf("the release: %v", err)
				}
				if err := <-next; err != nil {
					t.Errorf("the next holder: %v", err)
				}
				b.finish <- b.lock.Context().Err()
				err, isLoss := <-b.result, way == "by id" && !durable
				if isLoss && sidelock.CodeOf(err) != sidelock.CodeClaimLost || !isLoss && err != nil {
					t.Errorf("the block: %v", err)
				}
				must(client.Lock(background, sidelock.Request{Lock: name, Wait: hour})).Release()
			})
		}
	}
}

func TestAReleaseByIDRenewsAShortLeaseWhileItWaitsForTheWork(t *testing.T) {
	client := sidelocktest.Start(t).Client
	b := startBlock(client, sidelock.Request{Lock: "a", TTL: 3 * time.Second})
	before := b.lock.Deadline()
	must(0, client.Release(b.lock.ClaimID))
	if !b.lock.Deadline().After(before) {
		t.Error("the lease has run out while the work ran")
	}
	b.finish <- nil
	if err := <-b.result; sidelock.CodeOf(err) != sidelock.CodeClaimLost {
		t.Errorf("the block: %v", err)
	}
}

func TestALossThatTheSidecarAnswersHasTheTraceID(t *testing.T) {
	_, err := sidelocktest.Start(t).Client.Renew(background, "unknown", 0)
	var lost *sidelock.LockError
	if !errors.As(err, &lost) || err.Error() != "sidelock: claim-lost: not-found (trace "+lost.TraceID+")" {
		t.Error(err)
	}
}

func TestAStoppedBlockFailsOnlyWithErrorsOfItsOwn(t *testing.T) {
	client := sidelocktest.Start(t).Client
	joined := errors.Join(context.Canceled, errors.New("disk full"))
	for returned, expected := range map[error]error{
		nil:                                      nil,
		sidelock.ErrReleased:                     nil,
		fmt.Errorf("save: %w", context.Canceled): nil,
		joined:                                   joined,
	} {
		b := startBlock(client, sidelock.Request{Lock: "a", TTL: hour})
		released := inBackground(b.lock.Release)
		<-b.lock.Context().Done()
		b.finish <- returned
		if err := <-released; err != nil || !isFree(client, "a") {
			t.Fatalf("the release has not freed the lock: %v", err)
		}
		if err := <-b.result; err != expected || context.Cause(b.lock.Context()) != sidelock.ErrReleased {
			t.Errorf("the block returns %v for %v", err, returned)
		}
	}
}

func TestWorkCanReleaseItsOwnLock(t *testing.T) {
	client := sidelocktest.Start(t).Client
	must(0, client.WithLock(background, sidelock.Request{Lock: "a"}, func(_ context.Context, lock *sidelock.Lock) error {
		err := lock.Release()
		if !isFree(client, "a") {
			t.Error("the lock is still held")
		}
		return err
	}))
}
