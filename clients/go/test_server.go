package sidelock

import "sidelock.dev/go/internal/testhook"

func init() { testhook.ReportBreak = reportBreak }

// endpoint returns where the next call goes. Clients without an address follow sidelocktest.StartAsDefault.
func (c *Client) endpoint() endpoint {
	if c.hasUsedTestServer != nil {
		switch urls, isOwnRunning := testhook.Defaults(c.address); {
		case isOwnRunning: // the client stays there
		case len(urls) == 1:
			c.hasUsedTestServer.Store(true)
			return endpoint{address: urls[0]}
		case len(urls) > 1:
			c.hasUsedTestServer.Store(true)
			return endpoint{whyNone: "several test servers run: give the app Server.Client or Server.URL, or do not call t.Parallel"}
		case c.hasUsedTestServer.Load():
			return endpoint{whyNone: "its test server has stopped: call sidelocktest.StartAsDefault in each test that takes locks"}
		}
	}
	return endpoint{address: c.address, caFile: c.CAFile, credential: c.credential()}
}

// reportBreak does not wait for the sidecar's event, which comes a moment later, and for a durable claim not at all.
func reportBreak(url string, isBroken func(tokens map[string]int64) bool) {
	keepers.Range(func(_, found any) bool {
		if k := found.(*keeper); k.sidecar.url == url { // with any token file
			k.reportBreak(isBroken)
		}
		return true
	})
}

func (k *keeper) reportBreak(isBroken func(tokens map[string]int64) bool) {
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
		if len(c.locks) > 0 && isBroken(c.locks[0].Tokens) {
			c.lose(lost("broken"))
		}
	}
}
