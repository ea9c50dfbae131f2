// Leads, for as long as it has the lock, and stands by otherwise: leader ADDRESS [STEPS]
//
// Start it twice: the second one takes over when you stop the first.
package main

import (
	"context"
	"fmt"
	"math"
	"os"
	"strconv"
	"time"

	sidelock "sidelock.dev/go"
)

func main() {
	address, steps := "localhost:8080", math.MaxInt
	if len(os.Args) > 1 {
		address = os.Args[1]
	}
	if len(os.Args) > 2 {
		steps, _ = strconv.Atoi(os.Args[2])
	}
	for steps > 0 {
		if err := lead(address, &steps); err != nil {
			fmt.Println(address, "does not lead:", err)
			time.Sleep(time.Second)
		}
	}
}

func lead(address string, steps *int) error {
	// Everybody can read the leader's address, with Leader or Observe.
	election := sidelock.New("").Election("leader/example")
	lock, err := election.Campaign(context.Background(), address)
	if err != nil {
		return err
	}
	fmt.Println(address, "leads with token", lock.Token)
	for *steps > 0 && lock.Check() == nil {
		time.Sleep(100 * time.Millisecond) // one step of the work; send the token with all that it writes
		*steps--
	}
	return election.Resign()
}
