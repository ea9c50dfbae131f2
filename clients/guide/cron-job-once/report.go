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
	lock, err := sidelock.New("").Lock(context.Background(), sidelock.Request{
		Lock:    "cron/report",
		MinHold: 30 * time.Second,
	})
	if sidelock.CodeOf(err) == "lock-held" {
		fmt.Println("skipped")
		return
	}
	if err == nil {
		err = errors.Join(report(lock), lock.Release())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "failed:", err)
		os.Exit(1)
	}
	fmt.Println("ran")
}

func report(lock *sidelock.Lock) error {
	file, err := os.OpenFile("report.txt", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer file.Close()
	if lost := lock.Check(); lost != nil {
		return lost // the lock may be lost
	}
	_, err = fmt.Fprintln(file, "report, token", lock.Token)
	return err
}
