// Prints who leads, now and after each change.
package main

import (
	"context"
	"fmt"
	"log"

	sidelock "sidelock.dev/go"
)

func main() {
	election := sidelock.New("").Election("leader/scheduler")
	log.Fatal(election.Observe(context.Background(), func(leader *sidelock.Holder) {
		if leader == nil {
			fmt.Println("leader: nobody")
		} else {
			fmt.Println("leader:", leader.Value)
		}
	}))
}
