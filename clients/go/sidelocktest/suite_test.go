package sidelocktest_test

import (
	"testing"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/sidelocktest"
)

// testOneApp runs two tests that each leave a hold and an outage behind.
func testOneApp(t *testing.T, app *sidelock.Client) {
	lead := must(app.Election("leader").Campaign(background, "me"))
	for _, name := range []string{"first", "second"} {
		t.Run(name, func(t *testing.T) {
			server, request := sidelocktest.StartAsDefault(t), sidelock.Request{Lock: "a"}
			server.Hold(t, request)
			expectError(t, app.WithLock(background, request, noWork), sidelock.CodeLockHeld)
			server.BeginOutage(t)
		})
	}
	must(0, lead.Release())
}

func TestSubtestsShareTheDefaultServerOfTheirParent(t *testing.T) {
	app := appClient(t)
	sidelocktest.StartAsDefault(t)
	testOneApp(t, app)
}

func TestTestsShareTheServerOfTheSuite(t *testing.T) {
	app := appClient(t)
	running(t)
	_, stop := sidelocktest.StartForSuite()
	defer stop()
	testOneApp(t, app)
	expectStartToFail(t, "while TestMain uses the first")
	stop()
	expectError(t, errorOf(app.Read(background, "a")), "test server has stopped")
}
