// Begins an order, and leaves the rest to a worker.
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	sidelock "sidelock.dev/go"
)

func main() {
	request := sidelock.Request{Lock: "orders/42", Durable: true, TTL: 10 * time.Minute}
	lock, err := sidelock.New("").Lock(context.Background(), request)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("claim", lock.ClaimID) // instead of a message to the worker
}
