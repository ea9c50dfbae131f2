//go:build linux || darwin

package sidelocktest_test

import (
	"context"
	"errors"
	"fmt"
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

func TestMoreWaitersThanFilesAllWaitAtTheSidecarAndDelayNoHolder(t *testing.T) {
	const waiters = 600
	limitFiles(t, 256)
	client := sidelocktest.Start(t).Client
	hot := sidelock.Request{Lock: "hot", Wait: hour}
	holder := must(client.Lock(background, hot))
	var results []<-chan error
	for number := range waiters {
		results = append(results, inBackground(func() error {
			return client.WithLock(background, sidelock.Request{Lock: fmt.Sprint("accounts/", number)}, func(ctx context.Context, _ *sidelock.Lock) error {
				return client.WithLock(ctx, hot, noWork)
			})
		}))
	}
	untilQueueHas(client, "hot", waiters)
	must(0, client.WithLock(background, sidelock.Request{Lock: "free", Wait: hour}, noWork))
	var refused *sidelock.LockError
	if err := errorOf(client.Lock(background, sidelock.Request{Lock: "hot", Wait: time.Second / 5})); !errors.As(err, &refused) || refused.TraceID == "" {
		t.Errorf("the sidecar must refuse the call, not the package: %v", err)
	}
	must(0, holder.Release())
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
