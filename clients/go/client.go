// Package repl is the Go client of the repl message broker, for backends and workers.
// A [Client] stores each message once, however often it has to retry, and resumes subscriptions on any node.
package repl

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"time"
)

const (
	defaultTimeout   = 10 * time.Second
	defaultKeepAlive = 15 * time.Second

	// requestsMax bounds a client's concurrent requests other than streams, and so its connections.
	requestsMax = 64
)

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
	config    Config
	addresses *addressRing
	transport *transport
	tokens    *tokenCache
	combiner  *combiner
	permits   semaphore // Each request other than a stream holds one.

	lifetime    context.Context // Ends with ErrClosed.
	endLifetime context.CancelCauseFunc

	// The newest messages that this client has published and delivered. A subscription that starts now skips them.
	acknowledged highWaterMark
	delivered    highWaterMark
}

// New returns a client, which connects when it is first used.
func New(config Config) (*Client, error) {
	if len(config.URLs) == 0 || config.Timeout < 0 || config.KeepAlive < 0 {
		return nil, errors.New("repl: Config needs URLs, and durations that aren't negative")
	}
	config.Timeout = cmp.Or(config.Timeout, defaultTimeout)
	config.KeepAlive = cmp.Or(config.KeepAlive, defaultKeepAlive)

	addresses, err := newAddressRing(config.URLs)
	if err != nil {
		return nil, err
	}

	lifetime, endLifetime := context.WithCancelCause(context.Background())
	c := &Client{
		config:      config,
		addresses:   addresses,
		transport:   newTransport(lifetime, config),
		tokens:      newTokenCache(config.Token, config.Timeout),
		permits:     newSemaphore(requestsMax),
		lifetime:    lifetime,
		endLifetime: endLifetime,
	}
	c.combiner = &combiner{send: c.postCombined}
	return c, nil
}

// Close ends all calls and subscriptions with [ErrClosed], and closes the client's connections.
func (c *Client) Close() {
	c.endLifetime(ErrClosed)
	c.transport.closeIdleConnections()
}

// logger looks the default up each time, since a program may set it after it has created the client.
func (c *Client) logger() *slog.Logger {
	if c.config.Logger != nil {
		return c.config.Logger
	}
	return slog.Default()
}
