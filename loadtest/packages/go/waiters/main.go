// Command waiters measures what waiting calls cost. It uses only the API of release 0.6.0.
//
//	waiters crowd TASKS flat|block|guard    a leader whose tasks all wait for a semaphore; prints how they end
//	waiters rest WAITERS SECONDS            prints the median microseconds of an acquire beside resting waiters
//	waiters holds WORKERS SECONDS HOLD_MS   prints the holds per second of one contended lock
package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	sidelock "sidelock.dev/go"
)

const longWait = 10 * time.Minute

var (
	client = sidelock.New("")
	ctx    = context.Background()
)

func noWork(context.Context, *sidelock.Lock) error { return nil }

func takePermit(context.Context, *sidelock.Lock) error {
	return client.WithLock(ctx, sidelock.Request{Lock: "crowd/permits", Limit: 20, Wait: longWait}, noWork)
}

// forms are the ways in which a task of the crowd holds its account.
var forms = map[string]func(account sidelock.Request) error{
	"flat":  func(sidelock.Request) error { return takePermit(ctx, nil) },
	"block": func(account sidelock.Request) error { return client.WithLock(ctx, account, takePermit) },
	"guard": func(account sidelock.Request) error {
		lock, err := client.Lock(ctx, account)
		if err != nil {
			return err
		}
		err = takePermit(ctx, nil)
		return cmp.Or(err, lock.Release())
	},
}

func crowd(tasks int, task func(account sidelock.Request) error) {
	lead := must(client.Election("crowd/leader").Campaign(ctx, "crowd"))
	results := make(chan error, tasks)
	for number := range tasks {
		go func() { results <- task(sidelock.Request{Lock: fmt.Sprint("crowd/account/", number), Wait: longWait}) }()
	}
	fmt.Println("started")
	finished, codes := 0, map[string]int{}
	for range tasks {
		if err := <-results; err == nil {
			finished++
		} else {
			codes[cmp.Or(sidelock.CodeOf(err), err.Error())]++
		}
	}
	json.NewEncoder(os.Stdout).Encode(map[string]any{"finished": finished, "errors": codes, "leads": lead.Check() == nil})
}

func rest(waiters int, length time.Duration) {
	for range waiters {
		go func() {
			_, err := client.Lock(ctx, sidelock.Request{Lock: "rest/hot", Wait: longWait})
			log.Fatal("a waiter has stopped resting: ", err)
		}()
	}
	fmt.Println("started")
	bufio.NewReader(os.Stdin).ReadString('\n')
	medianAcquire(length / 2) // warms up
	fmt.Printf("%.1f\n", medianAcquire(length).Seconds()*1e6)
}

func medianAcquire(length time.Duration) time.Duration {
	var times []time.Duration
	for began := time.Now(); time.Since(began) < length; {
		asked := time.Now()
		lock := must(client.Lock(ctx, sidelock.Request{Lock: "rest/free", Wait: 5 * time.Second}))
		times = append(times, time.Since(asked))
		must(0, lock.Release())
	}
	slices.Sort(times)
	return times[len(times)/2]
}

func holds(workers int, length, hold time.Duration) {
	var count atomic.Int64
	work := func(context.Context, *sidelock.Lock) error {
		time.Sleep(hold)
		return nil
	}
	for range workers {
		go func() {
			for {
				must(0, client.WithLock(ctx, sidelock.Request{Lock: "holds", Wait: time.Minute}, work))
				count.Add(1)
			}
		}()
	}
	time.Sleep(length / 2) // warms up
	before, began := count.Load(), time.Now()
	time.Sleep(length)
	fmt.Printf("%.1f\n", float64(count.Load()-before)/time.Since(began).Seconds())
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	number := func(text string) int { return must(strconv.Atoi(text)) }
	seconds := func(text string) time.Duration { return must(time.ParseDuration(text + "s")) }
	switch args := os.Args[1:]; {
	case len(args) == 3 && args[0] == "crowd" && forms[args[2]] != nil:
		crowd(number(args[1]), forms[args[2]])
	case len(args) == 3 && args[0] == "rest":
		rest(number(args[1]), seconds(args[2]))
	case len(args) == 4 && args[0] == "holds":
		holds(number(args[1]), seconds(args[2]), time.Duration(number(args[3]))*time.Millisecond)
	default:
		log.Fatal("usage: waiters crowd TASKS flat|block|guard | rest WAITERS SECONDS | holds WORKERS SECONDS HOLD_MS")
	}
}
