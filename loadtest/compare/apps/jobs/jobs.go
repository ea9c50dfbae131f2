// Package jobs has the clock of the Go apps, and the log of their jobs. results.py describes that log.
package jobs

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	sidelock "sidelock.dev/go"
)

var (
	Pod     = int(setting("COMPARE_POD"))
	Seconds = setting("COMPARE_SECONDS")
	Client  = sidelock.New("")
	start   = time.UnixMicro(int64(setting("COMPARE_START") * 1e6))
	numbers atomic.Int64
)

func init() { SleepUntil(0) }

func setting(name string) float64 {
	value, err := strconv.ParseFloat(os.Getenv(name), 64)
	if err != nil {
		log.Fatalf("%s: %v", name, err)
	}
	return value
}

// now returns the seconds since the common start of all pods.
func now() float64 { return time.Since(start).Seconds() }

func SleepUntil(second float64) { time.Sleep(time.Duration((second - now()) * 1e9)) }

func IsRunning() bool { return now() < Seconds }

// Together runs count tasks at once, and waits for them.
func Together(count int, task func(number int)) {
	var tasks sync.WaitGroup
	tasks.Add(count)
	for number := range count {
		go func() { defer tasks.Done(); task(number) }()
	}
	tasks.Wait()
}

// Arrive starts jobs at irregular times, whether or not earlier ones have ended. Each run has the same times and keys.
func Arrive(perSecond float64, job func(key int)) {
	var tasks sync.WaitGroup
	random := rand.New(rand.NewSource(int64(Pod)))
	for due := random.ExpFloat64() / perSecond; due < Seconds; due += random.ExpFloat64() / perSecond {
		SleepUntil(due)
		key := random.Int()
		tasks.Add(1)
		go func() { defer tasks.Done(); job(key) }()
	}
	tasks.Wait()
}

// Do logs a job, which counts as done unless it returns an error. If lock is not empty, the views are checked for its wait.
func Do(lock string, job func(acquired func()) error) {
	number := numbers.Add(1)
	write := func(step, detail string) { fmt.Printf("%d %.6f %s %s\n", number, now(), step, detail) }
	write("begin", cmp.Or(lock, "-"))
	outcome := "done"
	if err := job(func() { write("acquired", "-") }); err != nil {
		outcome = cmp.Or(sidelock.CodeOf(err), strings.Join(strings.Fields(err.Error()), "-"))
	}
	write("end", outcome)
}

// Hold is the most common job: it works under one lock.
func Hold(ctx context.Context, request sidelock.Request, work time.Duration) {
	Do(request.Lock, func(acquired func()) error {
		return Client.WithLock(ctx, request, func(context.Context, *sidelock.Lock) error {
			acquired()
			time.Sleep(work)
			return nil
		})
	})
}
