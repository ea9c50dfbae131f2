package shop

import (
	"context"

	sidelock "sidelock.dev/go"
)

var client = sidelock.New("")

func Checkout(ctx context.Context, order string, charge func()) (string, error) {
	lock, err := client.TryLock(ctx, sidelock.Request{Lock: "orders/" + order})
	if err != nil {
		return "", err
	}
	if lock == nil {
		return "busy", nil
	}
	defer lock.Release()
	charge()
	if lock.Check() != nil {
		return "lost", nil
	}
	return "shipped", nil
}
