package sidelock

import (
	"context"
	"fmt"
	"net/url"
)

// LockState is a lock as everybody can read it.
type LockState struct {
	Name        string   `json:"name"`
	State       string   `json:"state"` // free, held, or closed during a lock-delay
	Holders     []Holder `json:"holders"`
	QueueLength int      `json:"queue_length"`
}

// Holder is a claim that holds a lock.
type Holder struct {
	Token    int64             `json:"token"`
	Mode     string            `json:"mode"`
	Value    string            `json:"value"`
	Owner    string            `json:"owner"`
	Identity string            `json:"identity"` // of its sidecar: a host or pod name
	Metadata map[string]string `json:"metadata"`
	App      App               `json:"app"`
}

func lockPath(name string) (string, error) {
	if name == "" {
		return "", &LockError{Code: CodeInvalidRequest, Detail: "the name of a lock must not be empty"}
	}
	return "/v1/locks/" + url.PathEscape(name), nil
}

// Read returns who holds a lock. The read is linearizable, so it fails while the cluster cannot be reached.
func (c *Client) Read(ctx context.Context, name string) (LockState, error) {
	var state LockState
	path, err := lockPath(name)
	if err == nil {
		err = c.Get(ctx, path+"?consistency=linearizable", &state)
	}
	return state, err
}

// Verify reports whether the claim with this fencing token holds the lock now. It is linearizable.
func (c *Client) Verify(ctx context.Context, name string, token int64) (bool, error) {
	var status struct{ Current, Held bool }
	path, err := lockPath(name)
	if err == nil {
		err = c.keeper().sidecar.ask(ctx, "POST", path+"/verify", fmt.Appendf(nil, `{"token":%d}`, token), &status)
	}
	return status.Current && status.Held, err
}
