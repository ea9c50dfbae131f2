package shop

import (
	"context"
	"testing"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/sidelocktest"
)

func expectCheckout(t *testing.T, want string, wantCharges int, prepare func()) {
	t.Helper()
	charges := 0
	got, err := Checkout(context.Background(), "42", prepare, func() { charges++ })
	if got != want || charges != wantCharges {
		t.Fatalf("got %q (%v) with %d charges, want %q with %d", got, err, charges, want, wantCharges)
	}
}

func TestFree(t *testing.T) {
	server := sidelocktest.StartAsDefault(t)
	expectCheckout(t, "shipped", 1, func() {})
	server.AssertNothingHeld(t)
}

func TestBusy(t *testing.T) {
	sidelocktest.StartAsDefault(t).Hold(t, sidelock.Request{Lock: "orders/42"})
	expectCheckout(t, "busy", 0, func() {})
}

func TestLost(t *testing.T) {
	server := sidelocktest.StartAsDefault(t)
	expectCheckout(t, "lost", 0, func() { server.Lose(t, "orders/42") })
}
