//go:build ignore

// Requests behind a load balancer: any pod locks any of 100 orders.
//
// pods: 4
// events: none failover sidecar-restarts outage
package main

import (
	"context"
	"fmt"
	"time"

	"apps/jobs"
	sidelock "sidelock.dev/go"
)

func main() {
	jobs.Arrive(50, func(key int) {
		request := sidelock.Request{Lock: fmt.Sprint("orders/", key%100), Wait: time.Second}
		jobs.Hold(context.Background(), request, 2*time.Millisecond)
	})
}
