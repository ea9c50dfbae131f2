// Command worker calls the Go libraries. `../worker_process.py` describes the protocol.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/bsm/redislock"
	"github.com/go-redsync/redsync/v4"
	redsyncredis "github.com/go-redsync/redsync/v4/redis"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

const ttl = 10 * time.Minute

// A take returns the function that releases the lock, or nil if the lock is held.
type take func(addresses string, name string, wait bool) (release func() error, err error)

var (
	kinds    = map[string]take{"redsync": withRedsync, "redislock": withRedislock}
	clients  = map[string]*redis.Client{}
	releases = map[string]func() error{}
)

func client(address string) *redis.Client {
	if clients[address] == nil {
		// A take that is repeated after a timeout would wait for its own key.
		clients[address] = redis.NewClient(&redis.Options{Addr: address, ReadTimeout: time.Minute})
	}
	return clients[address]
}

func withRedsync(addresses string, name string, wait bool) (func() error, error) {
	tries := 1
	if wait {
		tries = 10_000
	}
	var pools []redsyncredis.Pool
	for _, address := range strings.Split(addresses, ",") {
		pools = append(pools, goredis.NewPool(client(address)))
	}
	mutex := redsync.New(pools...).NewMutex(name, redsync.WithExpiry(ttl), redsync.WithTries(tries))
	err := mutex.Lock()
	if errors.As(err, new(*redsync.ErrTaken)) || errors.As(err, new(*redsync.ErrNodeTaken)) {
		return nil, nil
	}
	return func() error {
		released, err := mutex.Unlock()
		if err == nil && !released {
			return errors.New("the lock was not held")
		}
		return err
	}, err
}

func withRedislock(address string, name string, wait bool) (func() error, error) {
	retries := redislock.NoRetry()
	if wait {
		retries = redislock.LinearBackoff(50 * time.Millisecond)
	}
	lock, err := redislock.Obtain(context.Background(), client(address), name, ttl, &redislock.Options{RetryStrategy: retries})
	if errors.Is(err, redislock.ErrNotObtained) {
		return nil, nil
	}
	return func() error { return lock.Release(context.Background()) }, err
}

func run(kind, address, action, name string) (bool, error) {
	if action == "unlock" {
		return true, releases[name]()
	}
	release, err := kinds[kind](address, name, action == "lock")
	releases[name] = release
	return release != nil, err
}

func main() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		if result, err := run(words[0], words[1], words[2], words[3]); err != nil {
			fmt.Printf("error %q\n", err)
		} else {
			fmt.Println(result)
		}
	}
}
