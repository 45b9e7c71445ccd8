package repl

import (
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// A silenceCase is a case that all clients share. tests/retries/README.md describes the fields.
type silenceCase struct {
	Name, Silent, Expect            string
	Calls, ValueBytes               int
	TimeoutMs, DeadlineMs, CancelMs int
}

// successesForRecovery is how many rounds of calls must succeed in a row.
const successesForRecovery = 20

func TestEachCaseOfSilenceEndsAsExpected(t *testing.T) {
	t.Parallel()
	var cases []silenceCase
	check(t, json.Unmarshal(must(os.ReadFile("../../tests/retries/silences.json")), &cases, json.MatchCaseInsensitiveNames(true)))
	if len(cases) == 0 {
		t.Fatal("there are no cases")
	}
	node := startNode(t, "--auto-create")

	// The cases mostly wait, so they all run at once, however few cores there are.
	var tests sync.WaitGroup
	for _, c := range cases {
		tests.Go(func() {
			t.Run(c.Name, func(t *testing.T) { c.check(t, node, nil) })
		})
		tests.Go(func() {
			t.Run(c.Name+" with the application's HTTP2", func(t *testing.T) { c.check(t, node, wrappedHTTP2(t)) })
		})
	}
	tests.Wait()
}

func (c silenceCase) check(t *testing.T, node *node, httpClient *http.Client) {
	link := startLink(t, node.URL)
	config := Config{URLs: []string{link.url}, HTTPClient: httpClient, Timeout: milliseconds(c.TimeoutMs)}
	if c.Silent == "node" {
		config.URLs = append(config.URLs, node.URL)
	}
	client := connect(t, config)
	publishValues(t, client, "before", 1)

	if c.Silent == "node" {
		link.freeze()
	} else {
		link.forget()
	}
	if c.Expect == "success" {
		check(t, c.publish(t, client))
		return
	}

	successes := 0
	hasRecovered := eventually(func() bool {
		successes++
		if c.publish(t, client) != nil {
			successes = 0
		}
		return successes == successesForRecovery
	})
	expect(t, hasRecovered, true)
}

// publish makes one round of calls.
func (c silenceCase) publish(t *testing.T, client *Client) error {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	if c.CancelMs > 0 {
		time.AfterFunc(milliseconds(c.CancelMs), cancel)
	} else {
		ctx, cancel = context.WithTimeout(ctx, milliseconds(c.DeadlineMs))
		defer cancel()
	}

	errs := make([]error, c.Calls)
	var calls sync.WaitGroup
	for i := range c.Calls {
		calls.Go(func() { _, errs[i] = client.Publish(ctx, fmt.Sprint("user:", i), strings.Repeat("x", c.ValueBytes)) })
	}
	calls.Wait()
	return errors.Join(errs...)
}

func TestRetirement(t *testing.T) {
	t.Parallel()

	t.Run("one timeout retires all idle connections of the application's client", func(t *testing.T) {
		t.Parallel()
		const connections = 8
		var arrivals sync.WaitGroup
		arrivals.Add(connections)
		link := startLink(t, startServer(t, "/own", func(http.ResponseWriter, *http.Request) {
			arrivals.Done()
			arrivals.Wait()
		}))

		httpClient := wrapped(t, &http.Transport{MaxIdleConnsPerHost: connections})
		var requests sync.WaitGroup
		for range connections {
			requests.Go(func() { must(httpClient.Get(link.url + "/own")).Body.Close() })
		}
		requests.Wait()
		link.forget()

		client := connect(t, Config{URLs: []string{link.url}, HTTPClient: httpClient, Timeout: waitMax})
		expect(t, errors.Is(publishWithin(t, client, time.Second, "a", 1), context.DeadlineExceeded), true)
		check(t, publishWithin(t, client, waitMax/2, "a", 2))
	})

	t.Run("timeouts in quick succession cause one retirement, and the application's requests go on", func(t *testing.T) {
		t.Parallel()
		finish := make(chan struct{})
		link := startLink(t, startServer(t, "/topics/slow", func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodGet {
				w.(http.Flusher).Flush()
			}
			select {
			case <-finish:
				io.WriteString(w, "whole")
			case <-r.Context().Done():
			}
		}))
		httpClient := wrappedHTTP2(t)
		own := must(httpClient.Get(link.url + "/topics/slow"))
		defer own.Body.Close()

		client := connect(t, Config{URLs: []string{link.url}, HTTPClient: httpClient, Timeout: waitMax})
		var accepted []int64
		for range 3 {
			expect(t, errors.Is(publishWithin(t, client, time.Second, "slow", 1), context.DeadlineExceeded), true)
			accepted = append(accepted, link.accepted.Load())
		}
		close(finish)
		expect(t, string(must(io.ReadAll(own.Body))), "whole")
		expect(t, accepted[1] > accepted[0] && accepted[2] == accepted[1], true)
	})

	t.Run("a connection whose send buffer stays full is closed", func(t *testing.T) {
		t.Parallel()
		var dials counter
		first := &cloggingConn{closed: make(chan struct{})}
		transport := http2Transport()
		transport.DialContext = func(ctx context.Context, network, hostPort string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, hostPort)
			if err != nil || dials.Add(1) > 1 {
				return conn, err
			}
			first.Conn = conn
			return first, nil
		}

		url := startServer(t, "/unused", http.NotFound)
		client := connect(t, Config{URLs: []string{url}, HTTPClient: wrapped(t, transport), Timeout: 2 * time.Second})
		publishValues(t, client, "a", 1)
		first.isClogged.Store(true)
		publishValues(t, client, "a", 2)
	})
}

// A cloggingConn is a connection whose writes can be made to block until it is closed.
type cloggingConn struct {
	net.Conn
	isClogged atomic.Bool
	closed    chan struct{}
	closeOnce sync.Once
}

func (c *cloggingConn) Write(data []byte) (int, error) {
	if c.isClogged.Load() {
		<-c.closed
		return 0, net.ErrClosed
	}
	return c.Conn.Write(data)
}

func (c *cloggingConn) Close() error {
	c.closeOnce.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

func publishWithin(t *testing.T, client *Client, deadline time.Duration, topic string, value any) error {
	ctx, cancel := context.WithTimeout(t.Context(), deadline)
	defer cancel()
	_, err := client.Publish(ctx, topic, value)
	return err
}

// startServer returns the URL of a server that has one route of its own, and acknowledges all other requests.
func startServer(t *testing.T, pattern string, handler http.HandlerFunc) string {
	routes := http.NewServeMux()
	routes.Handle(pattern, handler)
	routes.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, acknowledgement) })

	server := httptest.NewUnstartedServer(routes)
	server.Config.Protocols = &http.Protocols{}
	server.Config.Protocols.SetHTTP1(true)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	t.Cleanup(server.Close)
	return server.URL
}

// wrapped hides a transport behind a RoundTripper, as a library for tracing does.
func wrapped(t *testing.T, transport *http.Transport) *http.Client {
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: roundTrip(transport.RoundTrip)}
}

func wrappedHTTP2(t *testing.T) *http.Client {
	return wrapped(t, http2Transport())
}

func http2Transport() *http.Transport {
	transport := &http.Transport{Protocols: &http.Protocols{}}
	transport.Protocols.SetUnencryptedHTTP2(true)
	return transport
}

func milliseconds(count int) time.Duration {
	return time.Duration(count) * time.Millisecond
}

// A link is a TCP relay whose connections can go silent.
type link struct {
	url       string
	accepted  counter // Numbers the connections, from 1.
	forgotten counter // The connections up to this number carry nothing.
}

func startLink(t *testing.T, targetURL string) *link {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	context.AfterFunc(t.Context(), func() { listener.Close() })
	l := &link{url: "http://" + listener.Addr().String()}

	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			number := l.accepted.Add(1)
			context.AfterFunc(t.Context(), func() { near.Close() })

			if far, err := net.Dial("tcp", strings.TrimPrefix(targetURL, "http://")); err == nil {
				go l.copy(far, near, number)
				go l.copy(near, far, number)
			}
		}
	}()
	return l
}

// forget silences the connections that are open, as a NAT gateway does that has lost its state.
func (l *link) forget() { l.forgotten.Store(l.accepted.Load()) }

// freeze silences new connections too.
func (l *link) freeze() { l.forgotten.Store(math.MaxInt64) }

func (l *link) copy(to, from net.Conn, number int64) {
	defer to.Close()
	buffer := make([]byte, 4096)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		if number > l.forgotten.Load() {
			to.Write(buffer[:n])
		}
	}
}
