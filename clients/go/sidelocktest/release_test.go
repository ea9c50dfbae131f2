package sidelocktest_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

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
func TestAReleaseFromElsewhereLeavesTheLockToTheWork(t *testing.T) {
	client := sidelocktest.Start(t).Client
	for _, durable := range []bool{false, true} {
		for way, release := range map[string]func(*sidelock.Lock) error{
			"by lock": (*sidelock.Lock).Release,
			"by id":   func(lock *sidelock.Lock) error { return client.Release(lock.ClaimID) },
		} {
			name := fmt.Sprint(way, ", durable ", durable)
			b := startBlock(client, sidelock.Request{Lock: name, Durable: durable, TTL: hour})
			released := inBackground(func() error { return release(b.lock) })
			t.Run(name, func(t *testing.T) {
				if err := <-released; sidelock.CodeOf(err) != sidelock.CodeWaitTimeout {
					t.Errorf("the release has not waited: %v", err)
				}
				if b.lock.Context().Err() == nil || b.lock.Check() == nil {
					t.Error("the work was not signalled")
				}
				if must(client.TryLock(background, sidelock.Request{Lock: name})) != nil {
					t.Fatal("other work begins beside this one")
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
