//go:build ignore

// Three replicas elect a leader, and the first pod wins. Each step of the leader is a job.
//
// pods: 3
// seconds: 15
// events: pod-dies
package main

import (
	"context"
	"fmt"
	"time"

	"apps/jobs"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(jobs.Seconds)*time.Second)
	defer cancel()
	jobs.SleepUntil(0.3 * float64(jobs.Pod))
	election := jobs.Client.Election("leader")
	for ctx.Err() == nil {
		jobs.Do("", func(acquired func()) error {
			lock, err := election.Campaign(ctx, fmt.Sprint(jobs.Pod))
			if ctx.Err() != nil { // a standby to the end
				return nil
			} else if err != nil {
				time.Sleep(time.Second)
				return err
			}
			acquired()
			for lock.Context().Err() == nil {
				jobs.Do("", func(func()) error { time.Sleep(100 * time.Millisecond); return nil })
			}
			if ctx.Err() == nil {
				return context.Cause(lock.Context())
			}
			return nil
		})
	}
}
