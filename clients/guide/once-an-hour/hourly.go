package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	sidelock "sidelock.dev/go"
)

func main() {
	request := sidelock.Request{Lock: "hourly/report", Durable: true, TTL: time.Hour}
	hour, err := sidelock.New("").Lock(context.Background(), request)
	if sidelock.CodeOf(err) == "lock-held" {
		fmt.Println("skipped")
		return
	}
	if err != nil {
		log.Fatal(err)
	}
	if err := report(); err != nil {
		log.Fatal(errors.Join(err, hour.Release())) // another machine can try now
	}
	fmt.Println("ran")
}

func report() error {
	file, err := os.OpenFile("report.txt", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer file.Close()
	_, err = fmt.Fprintln(file, "report")
	return err
}
