// Package sidelocktest gives a test a real Sidelock of its own.
//
//	func TestOrders(t *testing.T) {
//		client := sidelocktest.Start(t).Client
//		...
//	}
package sidelocktest

import (
	"bufio"
	"cmp"
	"context"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/internal/testhook"
)

const (
	startMax = time.Minute
	stopMax  = 10 * time.Second // then the process is killed
)

// Server is a running `sidelock dev`.
type Server struct {
	URL    string // for sidelock.New or SIDELOCK_URL
	Client *sidelock.Client
}

// Start runs `sidelock dev` on a free port until the test and its subtests have ended. The program is SIDELOCK_BIN, or else
// sidelock in PATH. If it does not start, the test fails. Parallel tests can each have their own.
//
// At the end, calls that still wait for a lock at this server fail with CodeDraining.
//
// With SIDELOCK_TEST_URL, Start returns the running `sidelock dev` at that address instead. It first waits until no other
// test uses that server, and breaks all locks there. A test and its subtests can then call Start only once. Call t.Parallel
// before Start, and not in the subtests: a paused test would keep the others waiting.
func Start(t testing.TB) *Server {
	t.Helper()
	return start(t, false)
}

// StartAsDefault is like Start, and makes each client from sidelock.New("") use the server. Such a client fails while several
// of these servers run, so parallel tests call Start instead. Locks that the app still holds at the end are lost.
//
// If StartForSuite or a parent test has started the default server, the test gets that one. The end of the test then undoes only
// its own Hold and BeginOutage, and the app keeps its locks.
func StartAsDefault(t testing.TB) *Server {
	t.Helper()
	if server := borrow(t); server != nil {
		return server
	}
	return start(t, true)
}

func start(t scope, isDefault bool) *Server {
	t.Helper()
	server := findOrStart(t)
	remove := testhook.Add(server.URL, isDefault)
	if isDefault {
		defaultServers.Store(server, t.Name())
	}
	t.Cleanup(func() {
		remove(&sidelock.LockError{Code: sidelock.CodeDraining, Detail: "the test has ended while this call waited"})
		if isDefault {
			defaultServers.Delete(server)
			testhook.ReportBreak(server.URL, func(held map[string]int64) bool { return held[turnLock] == 0 })
		}
	})
	return server
}

func findOrStart(t scope) *Server {
	t.Helper()
	url := strings.TrimRight(os.Getenv("SIDELOCK_TEST_URL"), "/")
	if url == "" {
		return startPrivate(t)
	}
	if !strings.HasPrefix(url, "http://") {
		t.Fatalf("SIDELOCK_TEST_URL=%s: the address must be http://HOST:PORT", url)
	}
	server := serverAt(url)
	if err := takeTurn(t, server); err != nil {
		t.Fatalf("SIDELOCK_TEST_URL=%s: %v", url, err)
	}
	return server
}

func serverAt(url string) *Server {
	client := sidelock.New(url)
	client.TokenFile, client.APIToken, client.CAFile = "", "", ""
	return &Server{URL: url, Client: client}
}

func startPrivate(t scope) *Server {
	t.Helper()
	ctx, stop := context.WithCancel(context.Background())
	t.Cleanup(stop)
	program := cmp.Or(os.Getenv("SIDELOCK_BIN"), "sidelock")
	command := exec.CommandContext(ctx, program, "dev", "--http", "127.0.0.1:0")
	command.Env = slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "SIDELOCK_") })
	command.Env = append(command.Env, "SIDELOCK_STOP_WITH_STDIN=true") // not the flag, which earlier releases refuse

	command.Cancel = func() error { return command.Process.Signal(os.Interrupt) } // SIGTERM would wait for holders
	command.WaitDelay = stopMax
	var log strings.Builder
	command.Stderr = &log
	output, err := command.StdoutPipe()
	if err == nil {
		_, err = command.StdinPipe() // open until Wait
	}
	if err == nil {
		err = command.Start()
	}
	if err != nil {
		t.Fatalf("cannot start `sidelock dev`: %v. Put sidelock into PATH, or set SIDELOCK_BIN or SIDELOCK_TEST_URL", err)
	}

	tooLate := time.AfterFunc(startMax, stop)
	line, _ := bufio.NewReader(output).ReadString('\n')
	tooLate.Stop()
	url, isReady := strings.CutPrefix(strings.TrimSpace(line), "Sidelock is ready on ")
	if !isReady {
		stop()
		err := command.Wait()
		t.Fatalf("`%s dev` did not get ready (%v):\n%s%s", program, err, line, log.String())
	}
	go io.Copy(io.Discard, output)

	server := serverAt(url)
	t.Cleanup(func() {
		server.Client.Close()
		stop()
		command.Wait()
	})
	return server
}
