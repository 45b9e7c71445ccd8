package repl

import (
	"context"
	"net"
	"net/http"
	"time"
)

const idleConnectionTimeout = time.Minute

// A transport sends a client's requests, with Config.HTTPClient or with connections of its own.
type transport struct {
	http       http.Client
	isBorrowed bool // Whether the connections are the application's, and so must stay open.
}

// newTransport returns a transport whose own connections are closed when lifetime ends.
func newTransport(lifetime context.Context, config Config) *transport {
	t := &transport{isBorrowed: config.HTTPClient != nil}
	if t.isBorrowed {
		t.http = *config.HTTPClient
	} else {
		t.http.Transport = newHTTPTransport(lifetime, config.Timeout)
	}

	// Each attempt has its own timeout, and a stream must outlast any.
	t.http.Timeout = 0

	// A redirect could turn a POST into a GET.
	t.http.CheckRedirect = func(*http.Request, []*http.Request) error {
		return http.ErrUseLastResponse
	}
	return t
}

func (t *transport) closeIdleConnections() {
	if !t.isBorrowed {
		t.http.CloseIdleConnections()
	}
}

func newHTTPTransport(lifetime context.Context, timeout time.Duration) *http.Transport {
	dialer := &net.Dialer{Timeout: timeout}
	dial := func(ctx context.Context, network, hostPort string) (net.Conn, error) {
		conn, err := dialer.DialContext(ctx, network, hostPort)
		if err != nil {
			return nil, err
		}
		return newOwnedConn(lifetime, conn), nil
	}

	return &http.Transport{
		DialContext:         dial,
		Proxy:               http.ProxyFromEnvironment,
		TLSHandshakeTimeout: timeout,
		ForceAttemptHTTP2:   true,
		HTTP2: &http.HTTP2Config{
			SendPingTimeout: timeout,
			PingTimeout:     timeout,
		},
		MaxIdleConnsPerHost: requestsMax,
		IdleConnTimeout:     idleConnectionTimeout,
		DisableCompression:  true, // A proxy that compresses a stream also buffers it.
	}
}

// An ownedConn is a connection that is closed with the client, even if it is in use then.
type ownedConn struct {
	net.Conn
	stopWatching func() bool
}

func newOwnedConn(lifetime context.Context, conn net.Conn) *ownedConn {
	return &ownedConn{
		Conn:         conn,
		stopWatching: context.AfterFunc(lifetime, func() { conn.Close() }),
	}
}

func (c *ownedConn) Close() error {
	c.stopWatching()
	return c.Conn.Close()
}
