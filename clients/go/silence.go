package repl

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"
	"time"
)

// retiredConnectionsMax ends a retirement whose transport keeps offering used connections.
const retiredConnectionsMax = 256

// noteSilence records that nobody waits any longer for a request that the address has not answered. The request has
// timed out, unless the caller's context has ended.
func (c *Client) noteSilence(caller context.Context, to *address, sentAt time.Time) {
	// A cancellation may come at any moment. But if all callers cancel before the timeout, their waits must add up.
	if errors.Is(caller.Err(), context.Canceled) {
		to.silentSince.CompareAndSwap(nil, new(sentAt))
		since := to.silentSince.Load()
		if since == nil || time.Since(*since) < c.config.Timeout {
			return
		}
	}

	// At its deadline, a call may have had only a moment left for this address.
	if !errors.Is(caller.Err(), context.DeadlineExceeded) {
		c.addresses.failOver(to)
	}
	to.silentSince.Store(nil)
	c.retireConnections(to)
}

// retireConnections keeps further requests off the connections that the address has now.
func (c *Client) retireConnections(to *address) {
	to.pool.retire(c.config.Timeout, func() bool { return c.retireNextConnection(to) })
}

// A pool stands for the connections that the HTTP client keeps for one address. It is safe for concurrent use.
//
// net/http keeps an HTTP/2 connection after a timeout, and idle HTTP/1.1 connections too. If a NAT gateway has forgotten
// them, each further request times out as well. Closing them would break the application's own requests on a connection
// that is merely slow. So they are retired instead: they finish their requests, but take no new ones.
type pool struct {
	isUsed     atomic.Bool // Whether a request has got a connection since the latest retirement.
	retirement atomic.Pointer[retirement]
}

// A retirement takes the connections of a pool out of use, in the background.
type retirement struct {
	startedAt time.Time
	done      chan struct{}
}

// enter waits until no retirement is running, and returns the context for a request.
func (p *pool) enter(ctx context.Context) (context.Context, error) {
	if latest := p.retirement.Load(); latest != nil {
		select {
		case <-latest.done:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}

	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GotConn: func(httptrace.GotConnInfo) { p.isUsed.Store(true) },
	}), nil
}

// retire starts a retirement, which calls retireNext until that returns false. There is at most one in each interval,
// or calls whose deadlines are too short for a handshake would keep retiring each other's new connections.
func (p *pool) retire(interval time.Duration, retireNext func() bool) {
	latest := p.retirement.Load()
	isTooSoon := latest != nil && time.Since(latest.startedAt) < interval
	if isTooSoon || !p.isUsed.Load() {
		return
	}

	next := &retirement{startedAt: time.Now(), done: make(chan struct{})}
	if !p.retirement.CompareAndSwap(latest, next) {
		return
	}
	p.isUsed.Store(false)

	go func() {
		defer close(next.done)
		for range retiredConnectionsMax {
			if !retireNext() {
				return
			}
		}
	}()
}

// retireNextConnection retires the connection that the next request would get, and reports whether it was an old one.
//
// Behind any RoundTripper, the only way to do so is to send a request with Close on it. Nobody waits for its response.
func (c *Client) retireNextConnection(to *address) bool {
	ctx, cancel := context.WithTimeout(c.lifetime, c.config.Timeout)
	defer cancel()

	var old atomic.Pointer[net.Conn]
	trace := &httptrace.ClientTrace{
		// If the transport dials, it has no old connection left. The dial goes on, and serves a later request.
		DNSStart:     func(httptrace.DNSStartInfo) { cancel() },
		ConnectStart: func(string, string) { cancel() },
		GotConn: func(info httptrace.GotConnInfo) {
			if info.Reused {
				old.Store(&info.Conn)
			}
		},
		WroteHeaders: cancel,
	}

	outgoing, err := http.NewRequestWithContext(httptrace.WithClientTrace(ctx, trace), http.MethodGet, to.base+"/livez", nil)
	if err != nil {
		return false
	}
	outgoing.Close = true
	if response, err := c.transport.http.Do(outgoing); err == nil {
		response.Body.Close()
	}

	conn := old.Load()
	if conn == nil {
		return false
	}

	// A connection whose send buffer stays full takes no request, not even this one, so it serves nobody any more.
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		(*conn).Close()
	}
	return true
}
