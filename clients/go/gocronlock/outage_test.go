package gocronlock

import (
	"context"
	"testing"
	"time"

	"github.com/go-co-op/gocron/v2"
	sidelock "sidelock.dev/go"
	"sidelock.dev/go/internal/relay"
	"sidelock.dev/go/sidelocktest"
)

// startJob returns when a scheduler runs the job, which goes on until finish is closed.
func startJob(t *testing.T, locker gocron.Locker, job string, finish <-chan struct{}) {
	scheduler, err := gocron.NewScheduler(gocron.WithDistributedLocker(locker))
	if err != nil {
		t.Fatal(err)
	}
	began := make(chan struct{})
	task := gocron.NewTask(func() {
		close(began)
		<-finish
	})
	if _, err := scheduler.NewJob(gocron.OneTimeJob(gocron.OneTimeJobStartImmediately()), task, gocron.WithName(job)); err != nil {
		t.Fatal(err)
	}
	scheduler.Start()
	t.Cleanup(func() { scheduler.Shutdown() })
	<-began
}

func mustLock(t *testing.T, client *sidelock.Client, request sidelock.Request) {
	t.Helper()
	if _, err := client.Lock(context.Background(), request); err != nil {
		t.Fatal(err)
	}
}

func TestNoSecondRunBeginsDuringAnOutage(t *testing.T) {
	server := sidelocktest.Start(t)
	t.Setenv("SIDELOCK_URL", server.URL)
	way, finish := relay.Start(t, server.URL, nil), make(chan struct{})
	defer close(finish)
	defer way.Restore()
	jobs := map[string]time.Duration{"plain": 0, "with a minimum hold": time.Millisecond}
	for job, minHold := range jobs {
		startJob(t, New(sidelock.New(way.URL), minHold), job, finish)
	}
	way.Cut()
	// The outage lasts until a later lock has expired, whose lease is longer than the default of 10 s.
	mustLock(t, server.Client, sidelock.Request{Lock: "clock", Durable: true, TTL: 14 * time.Second})
	mustLock(t, server.Client, sidelock.Request{Lock: "clock", Wait: time.Minute})
	for job := range jobs {
		if found := run(t, job, 0); found != sidelock.CodeLockHeld {
			t.Errorf("the second scheduler of %q: %s", job, found)
		}
	}
}

func TestARunThatEndsDuringAnOutageFreesItsLockAfterwards(t *testing.T) {
	server := sidelocktest.Start(t)
	way := relay.Start(t, server.URL, nil)
	job, err := NewWithLease(sidelock.New(way.URL), 0, time.Hour).Lock(context.Background(), "job")
	if err != nil {
		t.Fatal(err)
	}
	way.Cut()
	if err := job.Unlock(context.Background()); err != nil {
		t.Fatal("the finished run fails:", err)
	}
	if state, err := server.Client.Read(context.Background(), "job"); state.State != "held" {
		t.Fatal("the release has reached the sidecar", err)
	}
	way.Restore()
	mustLock(t, server.Client, sidelock.Request{Lock: "job", Wait: time.Minute})
}
