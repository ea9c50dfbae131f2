// Ten goroutines share three permits, also with copies of this program on other machines.
package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	sidelock "sidelock.dev/go"
)

func main() {
	client := sidelock.New("")
	var calls sync.WaitGroup
	for number := range 10 {
		calls.Add(1)
		go func() {
			defer calls.Done()
			if err := call(client, number); err != nil {
				fmt.Println("call", number, "failed:", err)
			}
		}()
	}
	calls.Wait()
}

func call(client *sidelock.Client, number int) error {
	request := sidelock.Request{Lock: "calls/example", Limit: 3, Wait: time.Minute}
	return client.WithLock(context.Background(), request, func(_ context.Context, lock *sidelock.Lock) error {
		fmt.Println("call", number, "runs with token", lock.Token)
		time.Sleep(100 * time.Millisecond)
		return nil
	})
}
