// Command pairs takes and releases one lock in a loop, and prints the pairs per second: pairs WAY SECONDS LOCK
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	sidelock "sidelock.dev/go"
)

var ways = map[string]func(lock string) func() error{"package": withPackage, "plain": withRequests, "redis": withRedsync}

func withPackage(lock string) func() error {
	client, request := sidelock.New(""), sidelock.Request{Lock: lock, Wait: 5 * time.Second}
	return func() error {
		return client.WithLock(context.Background(), request, func(context.Context, *sidelock.Lock) error { return nil })
	}
}

func withRequests(lock string) func() error {
	claims := os.Getenv("SIDELOCK_URL") + "/v1/claims"
	body, _ := json.Marshal(map[string]any{"lock": lock, "wait_ms": 5000})
	return func() error {
		var claim struct {
			ID string `json:"claim_id"`
		}
		answer, err := send("POST", claims, body)
		if err == nil {
			err = json.Unmarshal(answer, &claim)
		}
		if err == nil {
			_, err = send("DELETE", claims+"/"+claim.ID, nil)
		}
		return err
	}
}

func send(method, url string, body []byte) ([]byte, error) {
	request, err := http.NewRequest(method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if answer.StatusCode >= 300 {
		return nil, errors.New(string(text))
	}
	return text, err
}

func withRedsync(lock string) func() error {
	client := redis.NewClient(&redis.Options{Addr: os.Getenv("REDIS_ADDRESS")})
	mutex := redsync.New(goredis.NewPool(client)).NewMutex(lock)
	return func() error {
		if err := mutex.Lock(); err != nil {
			return err
		}
		_, err := mutex.Unlock()
		return err
	}
}

func rate(pair func() error, length time.Duration) float64 {
	pairs, began := 0.0, time.Now()
	for ; time.Since(began) < length; pairs++ {
		if err := pair(); err != nil {
			log.Fatal(err)
		}
	}
	return pairs / time.Since(began).Seconds()
}

func main() {
	if len(os.Args) != 4 || ways[os.Args[1]] == nil {
		log.Fatal("usage: pairs package|plain|redis SECONDS LOCK")
	}
	length, err := time.ParseDuration(os.Args[2] + "s")
	if err != nil {
		log.Fatal(err)
	}
	pair := ways[os.Args[1]](os.Args[3])
	rate(pair, length/2) // warms up
	fmt.Printf("%.1f\n", rate(pair, length))
}
