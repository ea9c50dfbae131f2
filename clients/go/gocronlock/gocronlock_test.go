package gocronlock

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"
	sidelock "sidelock.dev/go"
)

// run lets a new scheduler run the job once, now, and returns what became of it: "ran", or the code of the refusal.
func run(t *testing.T, job string, minHold time.Duration) string {
	t.Helper()
	scheduler, err := gocron.NewScheduler(gocron.WithDistributedLocker(New(sidelock.New(""), minHold)))
	if err != nil {
		t.Fatal(err)
	}
	result := make(chan string, 1)
	_, err = scheduler.NewJob(
		gocron.OneTimeJob(gocron.OneTimeJobStartImmediately()),
		gocron.NewTask(func() {}),
		gocron.WithName(job),
		gocron.WithEventListeners(
			gocron.AfterJobRuns(func(uuid.UUID, string) { result <- "ran" }),
			gocron.AfterLockError(func(_ uuid.UUID, _ string, err error) { result <- sidelock.CodeOf(err) }),
		),
	)
	if err != nil {
		t.Fatal(err)
	}
	scheduler.Start()
	found := <-result
	// Ends the run, and with it the hold.
	if err := scheduler.Shutdown(); err != nil {
		t.Fatal(err)
	}
	return found
}

func newName() string { return fmt.Sprintf("gocron/%s", uuid.New()) }

func TestSchedulersThatAreNotQuiteInStepRunAJobOnce(t *testing.T) {
	job := newName()
	if found := run(t, job, time.Minute); found != "ran" {
		t.Fatalf("the first scheduler: %s", found)
	}
	if found := run(t, job, time.Minute); found != "lock-held" {
		t.Fatalf("the second scheduler, after the run of the first: %s", found)
	}
}

// Only the cluster keeps a minimum hold of more than a day, so this one does not depend on the sidecar.
func TestTheClusterKeepsTheMinimumHold(t *testing.T) {
	job := newName()
	for _, expected := range []string{"ran", "lock-held"} {
		if found := run(t, job, 31*24*time.Hour); found != expected {
			t.Fatalf("%s, not %s", found, expected)
		}
	}
}

func TestTheLockIsRenewedWhileAJobWindsDown(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	job, err := NewWithLease(sidelock.New(""), 0, 10*time.Second).Lock(ctx, newName())
	if cancel(); err != nil {
		t.Fatal(err)
	}
	lock := job.(held).lock
	for first := lock.Deadline(); lock.Deadline().Equal(first) && lock.Check() == nil; {
		time.Sleep(20 * time.Millisecond)
	}
	if err := job.Unlock(ctx); err != nil {
		t.Fatal(err)
	}
}

func TestTheNextRunMayHappenElsewhere(t *testing.T) {
	job := newName()
	for scheduler := 1; scheduler <= 2; scheduler++ {
		if found := run(t, job, 0); found != "ran" {
			t.Fatalf("scheduler %d: %s", scheduler, found)
		}
	}
}

func TestWithoutASidecarNothingRuns(t *testing.T) {
	t.Setenv("SIDELOCK_URL", "unix:/nobody/there")
	if found := run(t, newName(), 0); found != "sidecar-unreachable" {
		t.Fatal(found)
	}
}
