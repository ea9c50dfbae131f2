package sidelock

import (
	"slices"

	"sidelock.dev/go/internal/testhook"
)

func init() { testhook.ReportBreak = reportBreak }

// endpoint returns where the next call goes. While a test server runs, clients without an address go there.
func (c *Client) endpoint() endpoint {
	if c.hasUsedTestServer != nil {
		switch urls := testhook.URLs(); {
		case len(urls) == 1:
			c.hasUsedTestServer.Store(true)
			return endpoint{address: urls[0]}
		case len(urls) > 1:
			c.hasUsedTestServer.Store(true)
			return endpoint{whyNone: "several test servers run: give the app Server.Client or Server.URL, or do not call t.Parallel"}
		case c.hasUsedTestServer.Load():
			return endpoint{whyNone: "its test server has stopped: call sidelocktest.Start in each test that takes locks"}
		}
	}
	return endpoint{address: c.address, tokenFile: c.TokenFile}
}

// reportBreak does not wait for the sidecar's event, which comes a moment later, and for a durable claim not at all.
func reportBreak(url, name string, tokens []int64) {
	k := sharedKeeper(endpoint{address: url})
	k.mutex.Lock()
	defer k.mutex.Unlock()
	var claims []*claim
	for _, c := range k.claims {
		claims = append(claims, c)
	}
	for _, durable := range k.durable {
		claims = append(claims, durable...)
	}
	for _, c := range claims {
		if len(c.locks) > 0 && slices.Contains(tokens, c.locks[0].Tokens[name]) {
			c.lose(lost("broken"))
		}
	}
}
