// Finishes an order that another service began: worker CLAIM_ID
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	sidelock "sidelock.dev/go"
)

func main() {
	lock, err := sidelock.New("").Renew(context.Background(), os.Args[1], time.Minute)
	if sidelock.CodeOf(err) == "claim-lost" {
		fmt.Println("too late")
		return
	}
	if err == nil {
		err = finish(lock.Context(), lock.Token)
	}
	if err == nil {
		err = lock.Release()
	}
	if err != nil {
		log.Fatal(err)
	}
}

// finish must stop when ctx ends, because the lock is then lost. lock.Renew gives it more time.
func finish(ctx context.Context, token int64) error {
	fmt.Println("finished with token", token)
	return ctx.Err()
}
