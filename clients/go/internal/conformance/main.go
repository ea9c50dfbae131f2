// Command conformance drives the client by steps: a line of JSON in, a line out.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"time"

	sidelock "sidelock.dev/go"
)

type step struct {
	Do        string
	As        string
	Of        string
	URL       string
	TokenFile string `json:"token_file"`
	Lock      string
	Locks     []string
	WaitMs    int64 `json:"wait_ms"`
	TTLMs     int64 `json:"ttl_ms"`
	Fields    json.RawMessage

	Forever, Reentrant, Parallel bool
	HolderInfo                   *bool `json:"holder_info"`
	AsyncRelease                 bool  `json:"async_release"`
	Traceparent, Inner, Value    string
	Count                        int
	Ms                           int64
	FencingToken                 int64 `json:"fencing_token"`

	Form, Way, By string
	Waits         bool
	WindDownMs    int64 `json:"wind_down_ms"`
}

type answer = map[string]any

var (
	locks   = map[string]*sidelock.Lock{}
	cancels = map[string]func(){}
	many    = map[string][]*sidelock.Lock{}
	begun   = map[string]chan func() (answer, error){}
)

func (s step) client() *sidelock.Client {
	client := sidelock.New(s.URL)
	client.TokenFile = s.TokenFile
	client.NoHolderInfo = s.HolderInfo != nil && !*s.HolderInfo
	client.InjectTrace = func(_ context.Context, header http.Header) { header.Set("traceparent", s.Traceparent) }
	return client
}

func (s step) ttl() time.Duration { return time.Duration(s.TTLMs) * time.Millisecond }

func (s step) request() sidelock.Request {
	request := sidelock.Request{Lock: s.Lock, Wait: time.Duration(s.WaitMs) * time.Millisecond, TTL: s.ttl()}
	request.ReentrantByContext, request.AsyncRelease = s.Reentrant, s.AsyncRelease
	if s.Forever {
		request.Wait = sidelock.Forever
	}
	if s.Fields != nil {
		fields := struct {
			*sidelock.Request
			MaxHoldMs int64 `json:"max_hold_ms"`
		}{Request: &request}
		if err := json.Unmarshal(s.Fields, &fields); err != nil {
			panic(err)
		}
		request.MaxHold = time.Duration(fields.MaxHoldMs) * time.Millisecond
	}
	for _, name := range s.Locks {
		request.Locks = append(request.Locks, sidelock.LockSpec{Name: name})
	}
	return request
}

func (s step) lock(ctx context.Context) (*sidelock.Lock, error) {
	return s.client().Lock(ctx, s.request())
}

func begin(s step, take func(context.Context) (*sidelock.Lock, error)) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan func() (answer, error), 1)
	begun[s.As], cancels[s.As] = done, cancel
	go func() { done <- s.hold(take(ctx)) }()
}

func (s step) hold(lock *sidelock.Lock, err error) func() (answer, error) {
	return func() (answer, error) {
		if err != nil {
			return nil, err
		}
		if lock == nil {
			return answer{"ok": true, "none": true}, nil
		}
		locks[s.As] = lock
		watch(s.As, lock)
		names := []string{}
		for name := range lock.Tokens {
			names = append(names, name)
		}
		return answer{"ok": true, "token": lock.Token, "names": names}, nil
	}
}

func play(s step) (answer, error) {
	ok := answer{"ok": true}
	switch s.Do {
	case "lock":
		return s.hold(s.lock(context.Background()))()
	case "try":
		return s.hold(s.client().TryLock(context.Background(), s.request()))()
	case "begin":
		begin(s, s.lock)
	case "cancel":
		cancels[s.As]()
		if _, err := (<-begun[s.As])(); err == nil {
			return ok, locks[s.As].Release()
		}
	case "nest":
		return nest(s)
	case "go-on":
		paused[s.As] <- struct{}{}
	case "work":
		return startWork(s)
	case "stop", "stopped", "progress", "worked", "finished":
		return works[s.As].play(s)
	case "many":
		for number := range s.Count {
			request := s.request()
			request.Lock = fmt.Sprintf("%s/%d", s.Lock, number)
			lock, err := s.client().Lock(context.Background(), request)
			if err != nil {
				return nil, err
			}
			many[s.As] = append(many[s.As], lock)
		}
	case "release-many":
		for _, lock := range many[s.As] {
			if err := lock.Release(); err != nil {
				return nil, err
			}
		}
	case "tasks":
		tasks.start(s)
	case "tally":
		return tasks.read(), nil
	case "keep":
		return ok, keep(s)
	case "kept":
		return answer{"ok": true, "lost": countLost()}, nil
	case "join":
		return (<-begun[s.As])()
	case "busy":
		time.Sleep(time.Duration(s.Ms) * time.Millisecond)
		return ok, locks[s.As].Check()
	case "check":
		left := float64(time.Until(locks[s.As].Deadline()).Microseconds()) / 1000
		var token int64
		for _, each := range locks[s.As].Tokens {
			token = max(token, each)
		}
		return answer{"ok": true, "safe_for_ms": left, "token": token}, locks[s.As].Check()
	case "release":
		return ok, locks[s.As].Release()
	case "lost":
		return <-losses[s.As], nil
	case "renew":
		return ok, locks[s.As].Renew(context.Background(), s.ttl())
	case "take-over":
		id := locks[s.Of].ClaimID
		return s.hold(s.client().Renew(context.Background(), id, s.ttl()))()
	case "leave": // a lock has no end of its own
	case "release-by-id":
		return ok, s.client().Release(locks[s.As].ClaimID)
	case "spawn":
		command := exec.Command("sleep", "600")
		err := command.Start()
		return answer{"pid": command.Process.Pid}, err
	default:
		return playLeaders(s)
	}
	return ok, nil
}

// losses are timed when the client reports them, not when the scenario asks.
var losses = map[string]chan answer{}

func watch(name string, lock *sidelock.Lock) {
	reported := make(chan answer, 1)
	losses[name] = reported
	context.AfterFunc(lock.Context(), func() {
		late := float64(time.Since(lock.Deadline()).Microseconds()) / 1000
		var lost *sidelock.LockError
		if errors.As(context.Cause(lock.Context()), &lost) {
			reported <- answer{"code": lost.Code, "reason": lost.Reason, "late_ms": late}
		}
	})
}

func describeError(refused *sidelock.LockError) answer {
	said := answer{"code": refused.Code, "retryable": refused.Retryable, "detail": refused.Detail, "message": refused.Error()}
	if refused.TraceID != "" {
		said["trace_id"] = refused.TraceID
	}
	if holder := refused.Holder; holder != nil {
		said["holder_owner"], said["holder_identity"], said["holder_program"] = holder.Owner, holder.Identity, holder.Program
	}
	return said
}

func main() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var s step
		if err := json.Unmarshal(lines.Bytes(), &s); err != nil {
			panic(err)
		}
		said, err := play(s)
		var refused *sidelock.LockError
		if errors.As(err, &refused) {
			said = describeError(refused)
		} else if err != nil {
			said = answer{"code": err.Error()}
		}
		line, _ := json.Marshal(said)
		fmt.Println(string(line))
	}
}
