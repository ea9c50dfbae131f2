package shop

import (
	"context"
	"testing"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/sidelocktest"
)

func expectCheckout(t *testing.T, want string, charge func()) {
	t.Helper()
	if got, err := Checkout(context.Background(), "42", charge); got != want {
		t.Fatalf("got %q (%v), want %q", got, err, want)
	}
}

func TestFree(t *testing.T) {
	server := sidelocktest.StartAsDefault(t)
	expectCheckout(t, "shipped", func() {})
	server.AssertNothingHeld(t)
}

func TestBusy(t *testing.T) {
	sidelocktest.StartAsDefault(t).Hold(t, sidelock.Request{Lock: "orders/42"})
	expectCheckout(t, "busy", func() {})
}

func TestLost(t *testing.T) {
	server := sidelocktest.StartAsDefault(t)
	expectCheckout(t, "lost", func() { server.Lose(t, "orders/42") })
}
