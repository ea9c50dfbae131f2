package sidelock

import (
	"bytes"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"unicode"
)

// App is the code that made a claim. Each field may be empty.
type App struct {
	Service  string `json:"service,omitempty"` // from OTEL_SERVICE_NAME
	Program  string `json:"program,omitempty"`
	PID      int    `json:"pid,omitempty"`
	Thread   string `json:"thread,omitempty"`    // a thread, task or goroutine
	CallSite string `json:"call_site,omitempty"` // FILE:LINE
}

var thisProcess = sync.OnceValue(func() App {
	app := App{Service: os.Getenv("OTEL_SERVICE_NAME"), PID: os.Getpid()}
	if len(os.Args) > 0 {
		app.Program = filepath.Base(os.Args[0])
	}
	return app
})

func describeCaller(caller goroutineID) *App {
	app := thisProcess()
	app.Thread = "goroutine " + string(caller)
	var counters [3]uintptr
	// Skips Callers, this function, Client.lock, and Lock or WithLock.
	for _, counter := range counters[:runtime.Callers(4, counters[:])] {
		if app.CallSite = callSite(counter); app.CallSite != "" {
			break
		}
	}
	return &app
}

// callSites caches the results of callSite. The size of the program limits it.
var callSites sync.Map

// callSite is empty for a place in this package.
func callSite(counter uintptr) string {
	if site, ok := callSites.Load(counter); ok {
		return site.(string)
	}
	site := ""
	if frame, _ := runtime.CallersFrames([]uintptr{counter}).Next(); !strings.HasPrefix(frame.Function, "sidelock.dev/go.") {
		site = path.Base(frame.File) + ":" + strconv.Itoa(frame.Line)
	}
	callSites.Store(counter, site)
	return site
}

// goroutineID is the number that stack dumps show. The runtime never uses one twice.
type goroutineID string

// unknownGoroutine begins the random id of a goroutine whose number cannot be read.
const unknownGoroutine = "?"

func (id goroutineID) isKnown() bool { return !strings.HasPrefix(string(id), unknownGoroutine) }

// currentGoroutine reads the first line of a stack dump, because Go has no other way. If that line ever changes, each call
// counts as another goroutine, which shares no lock or owner by mistake.
func currentGoroutine() goroutineID {
	var dump [40]byte
	return goroutineOf(dump[:runtime.Stack(dump[:], false)])
}

func goroutineOf(dump []byte) goroutineID {
	rest, ok := bytes.CutPrefix(dump, []byte("goroutine "))
	number, _, _ := bytes.Cut(rest, []byte(" "))
	if _, err := strconv.ParseUint(string(number), 10, 64); !ok || err != nil {
		return goroutineID(unknownGoroutine + newID())
	}
	return goroutineID(number)
}

// traceHeaderBytesMax is the length of tracestate that W3C Trace Context asks everybody to pass on.
const traceHeaderBytesMax = 512

// copyTraceContext drops invalid values: a broken trace must not fail a claim.
func copyTraceContext(to, from http.Header) {
	for _, name := range [...]string{"Traceparent", "Tracestate"} {
		if value := from.Get(name); value != "" && len(value) <= traceHeaderBytesMax && !strings.ContainsFunc(value, unicode.IsControl) {
			to.Set(name, value)
		}
	}
}
