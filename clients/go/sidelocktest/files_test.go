//go:build linux || darwin

package sidelocktest_test

import (
	"context"
	"os"
	"syscall"
	"testing"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/sidelocktest"
)

func limitFiles(t *testing.T, limit uint64) {
	var before syscall.Rlimit
	must(0, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &before))
	must(0, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: limit, Max: before.Max}))
	t.Cleanup(func() { must(0, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &before)) })
}

func TestMoreWaitersThanFilesAllFinish(t *testing.T) {
	server := sidelocktest.Start(t)
	client, other := server.Client, server.Hold(t, sidelock.Request{Lock: "a"})
	limitFiles(t, 256)
	var results []<-chan error
	for range 300 {
		results = append(results, inBackground(func() error { return client.WithLock(background, sidelock.Request{Lock: "a", Wait: hour}, noWork) }))
	}
	untilQueueHas(client, "a", 128)
	expectError(t, client.WithLock(background, sidelock.Request{Lock: "a", Wait: time.Millisecond}, noWork), "open files (256)")
	must(0, client.WithLock(background, sidelock.Request{Lock: "b", Wait: hour}, noWork))
	must(0, other.Release())
	for _, result := range results {
		must(0, <-result)
	}
}

func TestRenewalsNeedNoFurtherFile(t *testing.T) {
	client := *sidelocktest.Start(t).Client
	client.TokenFile = os.DevNull
	defer client.Close()
	must(0, client.WithLock(background, sidelock.Request{Lock: "a"}, func(_ context.Context, lock *sidelock.Lock) error {
		awaitRenewal(lock)
		t.Run("without files", func(t *testing.T) {
			limitFiles(t, 0)
			client.CloseIdleConnections()
			expectError(t, errorOf(client.Read(background, "a")), "raise the limit on open files")
			awaitRenewal(lock)
		})
		return nil
	}))
}
