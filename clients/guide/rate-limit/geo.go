package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"time"

	sidelock "sidelock.dev/go"
)

func main() {
	if err := run(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	permit, err := sidelock.New("").Lock(ctx, sidelock.Request{
		Lock:    "calls/geo",
		Limit:   3,
		Wait:    time.Minute,
		MinHold: time.Second,
	})
	if err != nil {
		return err
	}
	defer permit.Release()
	// The context ends with the permit, and the call with it.
	request, err := http.NewRequestWithContext(permit.Context(), "GET", os.Getenv("GEO_URL"), nil)
	if err != nil {
		return err
	}
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	fmt.Println(answer.StatusCode)
	return nil
}
