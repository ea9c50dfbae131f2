// Does the work of a scheduler while it leads: leader ADDRESS
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	sidelock "sidelock.dev/go"
)

func main() {
	election := sidelock.New("").Election("leader/scheduler")
	for {
		lock, err := election.Campaign(context.Background(), os.Args[1])
		if sidelock.CodeOf(err) == sidelock.CodeCampaignWithdrawn {
			return
		}
		if refused := (*sidelock.LockError)(nil); errors.As(err, &refused) && refused.Retryable {
			// There is no sidecar or no quorum.
			time.Sleep(max(refused.RetryAfter, time.Second))
			continue
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		fmt.Println("leading with token", lock.Token)
		lead(lock.Context(), lock.Token)
		cause := context.Cause(lock.Context())
		fmt.Println("stopped:", cause)
		lock.Release()
		if cause == sidelock.ErrReleased { // after election.Resign()
			return
		}
	}
}

// lead works until ctx ends, which happens at a loss or a resignation.
func lead(ctx context.Context, token int64) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
			// One step per second. Send the token with every write, and pass ctx to every call.
			_ = token
		}
	}
}
