package shop

import (
	"context"

	sidelock "sidelock.dev/go"
)

var client = sidelock.New("")

func Checkout(ctx context.Context, order string, prepare, charge func()) (string, error) {
	lock, err := client.TryLock(ctx, sidelock.Request{Lock: "orders/" + order})
	if err != nil {
		return "", err
	}
	if lock == nil {
		return "busy", nil
	}
	defer lock.Release()
	prepare()
	if lock.Check() != nil { // just before the step that cannot be undone
		return "lost", nil
	}
	charge()
	return "shipped", nil
}
