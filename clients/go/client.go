// Package repl is the Go client of the repl message broker, for backends and workers.
// A [Client] stores each message once, however often it has to retry, and resumes subscriptions on any node.
package repl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"
)

// requestsMax bounds a client's concurrent requests other than streams, and so its connections.
const requestsMax = 64

// Config has the settings of a [Client]. Only URLs is required.
type Config struct {
	// URLs are those of nodes or proxies. The client uses the first until it fails, and then the next.
	URLs []string
	// Token returns the token for all requests, and is called again when the broker rejects it.
	// It must return when its context ends. If it fails, it is called again after a backoff.
	Token func(context.Context) (string, error)
	// HTTPClient sends the requests, without its Timeout and without following redirects. Close leaves it open.
	HTTPClient *http.Client
	// Logger reports retries: a call's first at the level Debug, and later ones at Warn. Default: [slog.Default].
	Logger *slog.Logger
	// Timeout is how long to wait for a node that sends nothing, before trying the next. Default: 10 seconds.
	Timeout time.Duration
	// KeepAlive is the nodes' --keep-alive. A stream that is silent for twice as long is reopened. Default: 15 seconds.
	KeepAlive time.Duration
}

// A Client talks to one cluster, as one user or backend. It is safe for concurrent use.
//
// Its methods retry temporary failures until their context ends. If the context has no deadline, all but
// [Client.Subscribe] give up after 30 seconds, not counting waits for the broker's rate limit.
type Client struct {
	config   Config
	urls     []*url.URL
	http     http.Client
	tokens   tokenCache
	combiner combiner
	permits  chan struct{}
	lifetime context.Context
	close    context.CancelCauseFunc

	node                    atomic.Int64 // The index of the URL in use.
	hasMetBroker            atomic.Bool  // Once the broker has answered, the URLs are known to be right.
	acknowledged, delivered highWaterMark
}

// New returns a client, which connects when it is first used.
func New(config Config) (*Client, error) {
	if len(config.URLs) == 0 || config.Timeout < 0 || config.KeepAlive < 0 {
		return nil, errors.New("repl: Config needs URLs, and durations that aren't negative")
	}
	config.Timeout = cmp.Or(config.Timeout, 10*time.Second)
	config.KeepAlive = cmp.Or(config.KeepAlive, 15*time.Second)

	c := &Client{config: config, permits: make(chan struct{}, requestsMax)}
	for i, text := range config.URLs {
		base, err := url.Parse(strings.TrimRight(strings.TrimSpace(text), "/"))
		if err != nil || base.Scheme != "http" && base.Scheme != "https" || base.Host == "" || strings.ContainsAny(text, "?#") {
			return nil, fmt.Errorf("repl: Config.URLs[%d] must have the form http://host:port or https://host/path", i)
		}
		c.urls = append(c.urls, base)
	}

	c.lifetime, c.close = context.WithCancelCause(context.Background())
	c.tokens = tokenCache{source: config.Token, timeout: config.Timeout, fetchLock: make(chan struct{}, 1)}
	c.http = *cmp.Or(config.HTTPClient, &http.Client{Transport: &http.Transport{
		DialContext:         c.dial,
		Proxy:               http.ProxyFromEnvironment,
		TLSHandshakeTimeout: config.Timeout,
		ForceAttemptHTTP2:   true,
		HTTP2:               &http.HTTP2Config{SendPingTimeout: config.Timeout, PingTimeout: config.Timeout},
		MaxIdleConnsPerHost: requestsMax,
		IdleConnTimeout:     time.Minute,
		DisableCompression:  true, // A proxy that compresses a stream also buffers it.
	}})
	c.http.Timeout = 0
	c.http.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return c, nil
}

// Close ends all calls and subscriptions with [ErrClosed], and closes the client's connections.
func (c *Client) Close() {
	c.close(ErrClosed)
	c.closeIdleConnections()
}

func (c *Client) closeIdleConnections() {
	if c.config.HTTPClient == nil {
		c.http.CloseIdleConnections()
	}
}

// dial returns a connection that ends with the client, even if it is in use then.
func (c *Client) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := (&net.Dialer{Timeout: c.config.Timeout}).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &ownedConn{conn, context.AfterFunc(c.lifetime, func() { conn.Close() })}, nil
}

type ownedConn struct {
	net.Conn
	disown func() bool
}

func (c *ownedConn) Close() error {
	c.disown()
	return c.Conn.Close()
}
