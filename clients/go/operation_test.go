package repl

// These tests have a mock in place of the network, and a simulated clock. Each also fails if it leaks a goroutine.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const acknowledgement = `{"messages": [{"id": "e-1", "seq": 1}]}`

type counter = atomic.Int64

func mock(t testing.TB, config Config, answer roundTrip) *Client {
	if config.URLs == nil {
		config.URLs = []string{"http://a.invalid"}
	}
	config.HTTPClient = &http.Client{Transport: answer}
	return connect(t, config)
}

func respond(status int, body string) (*http.Response, error) {
	return &http.Response{StatusCode: status, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(body))}, nil
}

func problem(status int, code, detail string) (*http.Response, error) {
	return respond(status, fmt.Sprintf(`{"type": "urn:repl:problem:%s", "code": "%[1]s", "detail": %q}`, code, detail))
}

func silence(r *http.Request) (*http.Response, error) {
	<-r.Context().Done()
	return nil, r.Context().Err()
}

func simulate(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

func TestRetries(t *testing.T) {
	simulate(t, "a call gives up after 30 seconds, and names the last failure", func(t *testing.T) {
		began := time.Now()
		client := mock(t, Config{}, func(*http.Request) (*http.Response, error) { return problem(503, "no-leader", "") })
		_, err := client.Publish(t.Context(), "a", 1)
		expect(t, []any{time.Since(began), errors.Is(err, context.DeadlineExceeded), errors.Is(err, Code("no-leader")), errors.Is(err, ErrRejected)}, "[30s true true false]")
	})

	simulate(t, "a cancelled call doesn't take another call's error from its context", func(t *testing.T) {
		client := mock(t, Config{}, silence)
		ctx, cancel := context.WithCancelCause(t.Context())
		time.AfterFunc(time.Second, func() { cancel(ErrRejected) }) // As an errgroup does.
		var calls sync.WaitGroup
		for range 3 { // One is sent alone, and two are combined.
			calls.Go(func() {
				_, err := client.Publish(ctx, "a", 1)
				expect(t, err, context.Canceled)
			})
		}
		expect(t, take(client.Subscribe(ctx, fromEarliest("a")), 2), []error{context.Canceled})
		calls.Wait()
	})

	simulate(t, "a wait for the rate limit doesn't count, and its retry has no age", func(t *testing.T) {
		began := time.Now()
		client := mock(t, Config{}, func(r *http.Request) (*http.Response, error) {
			if time.Since(began) > 0 {
				expect(t, r.URL.RawQuery, "")
				return respond(201, acknowledgement)
			}
			response, _ := problem(429, "publish-rate", "")
			response.Header.Set("Retry-After", "90")
			return response, nil
		})
		must(client.Publish(t.Context(), "a", 1))
		expect(t, time.Since(began), 90*time.Second)
	})

	simulate(t, "a silent node leaves time for the next, which gets the same body with its age", func(t *testing.T) {
		var targets, bodies []string
		client := mock(t, Config{URLs: []string{"http://a.invalid", "http://b.invalid/base/"}}, func(r *http.Request) (*http.Response, error) {
			targets, bodies = append(targets, r.URL.String()), append(bodies, string(must(io.ReadAll(r.Body))))
			if r.URL.Host == "a.invalid" {
				return silence(r)
			}
			return respond(201, acknowledgement)
		})
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		must(client.Publish(ctx, "a", 1))
		must(client.Publish(ctx, "a", 2))
		expect(t, targets, "[http://a.invalid/topics/a http://b.invalid/base/topics/a?ageMs=1001 http://b.invalid/base/topics/a]")
		expect(t, bodies[1], bodies[0])
	})

	simulate(t, "a firewall's rejection is final after three attempts", func(t *testing.T) {
		var paths []string
		client := mock(t, Config{}, func(r *http.Request) (*http.Response, error) {
			if paths = append(paths, r.URL.Path); r.URL.Path == "/cursor" {
				return respond(200, `{"cursor": "e-1"}`)
			}
			return respond(403, "<html>")
		})
		_, err := client.Publish(t.Context(), "a", 1)
		expect(t, err, "repl: rejected: not-a-broker: a.invalid: status 403, not from a broker")
		expect(t, paths, "[/topics/a /cursor /topics/a /cursor /topics/a /cursor /cursor]")
	})

	simulate(t, "a deletion whose response was lost succeeds", func(t *testing.T) {
		var requests counter
		client := mock(t, Config{}, func(r *http.Request) (*http.Response, error) {
			if requests.Add(1) == 1 {
				return silence(r)
			}
			return problem(404, "topic-not-found", "")
		})
		check(t, client.DeleteTopic(t.Context(), "a"))
	})

	simulate(t, "Close ends calls, combined requests and subscriptions at once", func(t *testing.T) {
		client := mock(t, Config{}, silence)
		var calls sync.WaitGroup
		for range 200 {
			calls.Go(func() { _, err := client.Publish(t.Context(), "a", 1); expect(t, errors.Is(err, ErrClosed), true) })
		}
		calls.Go(func() { expect(t, take(client.Subscribe(t.Context(), fromEarliest("a")), 2), []error{ErrClosed}) })
		time.Sleep(time.Second)
		closedAt := time.Now()
		client.Close()
		calls.Wait()
		expect(t, time.Since(closedAt), "0s")
		expect(t, client.DeleteTopic(t.Context(), "a"), ErrClosed)
	})

	simulate(t, "a silent stream is resumed, but a slow loop keeps its stream", func(t *testing.T) {
		var streams counter
		routes := http.NewServeMux()
		routes.HandleFunc("/sse", func(w http.ResponseWriter, r *http.Request) {
			n := streams.Add(1)
			w.Header().Set("Content-Type", "text/event-stream")
			fmt.Fprintf(w, "id: e-%d\ndata: {\"value\": %q}\n\n", n, r.FormValue("after"))
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		})
		server := httptest.NewTestServer(t, routes)
		began := time.Now()
		client := connect(t, Config{URLs: []string{"http://a.invalid"}, HTTPClient: server.Client()})
		for message := range client.Subscribe(t.Context(), fromEarliest("a")) {
			if streams.Load() > 1 {
				expect(t, []any{message.Value, time.Since(began)}, `["e-1" 1h0m30s]`)
				break
			}
			time.Sleep(time.Hour)
		}
	})
}

func TestDeadlinesInCombinedRequests(t *testing.T) {
	twoURLs := Config{URLs: []string{"http://a.invalid", "http://b.invalid"}}

	// acknowledge answers a request in which each topic has one message.
	acknowledge := func(r *http.Request) (*http.Response, error) {
		if r.URL.Path != "/publishes" {
			return respond(201, acknowledgement)
		}
		lines := strings.Count(string(must(io.ReadAll(r.Body))), "\n")
		return respond(200, `{"results": [`+strings.Repeat(acknowledgement+",", lines-1)+acknowledgement+"]}")
	}

	// publishAfterLone makes a lone call, and then calls that share a request. It returns the errors of the latter.
	publishAfterLone := func(t *testing.T, client *Client, deadlines ...time.Duration) []error {
		var calls sync.WaitGroup
		calls.Go(func() { publishWithin(t, client, time.Minute, "lone", 1) })
		synctest.Wait()

		errs := make([]error, len(deadlines))
		for i, deadline := range deadlines {
			calls.Go(func() { errs[i] = publishWithin(t, client, deadline, fmt.Sprint("user:", i), 1) })
		}
		calls.Wait()
		return errs
	}

	simulate(t, "each call leaves a silent node in time for a slow one, and sends its age", func(t *testing.T) {
		client := mock(t, twoURLs, func(r *http.Request) (*http.Response, error) {
			if r.URL.Host == "a.invalid" {
				return silence(r)
			}
			expect(t, r.URL.Query().Has("ageMs"), true)
			if sleep(r.Context(), 900*time.Millisecond); r.Context().Err() != nil {
				return silence(r)
			}
			return acknowledge(r)
		})
		expect(t, publishAfterLone(t, client, 2*time.Second, 8*time.Second, time.Hour), "[<nil> <nil> <nil>]")
	})

	simulate(t, "a response that comes during the calls' retries still counts", func(t *testing.T) {
		client := mock(t, twoURLs, func(r *http.Request) (*http.Response, error) {
			if sleep(r.Context(), 1200*time.Millisecond); r.Context().Err() != nil {
				return silence(r)
			}
			return acknowledge(r)
		})
		expect(t, publishAfterLone(t, client, 2*time.Second, 2*time.Second), "[<nil> <nil>]")
	})

	simulate(t, "a short deadline doesn't end the request of the other calls", func(t *testing.T) {
		var resent counter
		client := mock(t, twoURLs, func(r *http.Request) (*http.Response, error) {
			if r.URL.Path == "/topics/user:1" {
				resent.Add(1)
			}
			if sleep(r.Context(), time.Second); r.Context().Err() != nil {
				return silence(r)
			}
			return acknowledge(r)
		})
		errs := publishAfterLone(t, client, 100*time.Millisecond, time.Minute)
		expect(t, []any{errors.Is(errs[0], context.DeadlineExceeded), errs[1], resent.Load()}, "[true <nil> 0]")
	})

	simulate(t, "a gateway's slow error costs a call only one wait", func(t *testing.T) {
		client := mock(t, twoURLs, func(r *http.Request) (*http.Response, error) {
			if r.URL.Path == "/topics/lone" {
				return silence(r)
			}
			if r.URL.Host == "a.invalid" {
				sleep(r.Context(), 3500*time.Millisecond)
				return respond(504, "<html>")
			}
			if sleep(r.Context(), 2*time.Second); r.Context().Err() != nil {
				return silence(r)
			}
			return acknowledge(r)
		})
		expect(t, publishAfterLone(t, client, 8*time.Second, 8*time.Second), "[<nil> <nil>]")
	})

	simulate(t, "requests that their calls have left don't use up the permits", func(t *testing.T) {
		client := mock(t, twoURLs, func(r *http.Request) (*http.Response, error) {
			if r.URL.Host == "a.invalid" {
				return silence(r)
			}
			return acknowledge(r)
		})
		var failures counter
		var calls sync.WaitGroup
		for i := range 20 * requestsMax {
			calls.Go(func() {
				if publishWithin(t, client, 2*time.Second, fmt.Sprint("user:", i), 1) != nil {
					failures.Add(1)
				}
			})
			time.Sleep(time.Millisecond)
		}
		calls.Wait()
		expect(t, failures.Load(), 0)
	})
}

func TestTokenFetches(t *testing.T) {
	counting := func(fetches *counter, err error) Config {
		return Config{Token: func(context.Context) (string, error) { return fmt.Sprint("token", fetches.Add(1)), err }}
	}

	simulate(t, "a failing function is called at the pace of the backoff, however many calls wait", func(t *testing.T) {
		var fetches counter
		failure := errors.New("the vault is down")
		client := mock(t, counting(&fetches, failure), nil)
		var calls sync.WaitGroup
		for range 300 {
			calls.Go(func() { _, err := client.Publish(t.Context(), "a", 1); expect(t, errors.Is(err, failure), true) })
			time.Sleep(time.Millisecond)
		}
		calls.Wait()
		if fetches.Load() > 25 {
			t.Error(fetches.Load(), "fetches")
		}
	})

	simulate(t, "forbidden calls fail at once, and fetch few tokens", func(t *testing.T) {
		var fetches counter
		began := time.Now()
		client := mock(t, counting(&fetches, nil), func(*http.Request) (*http.Response, error) { return problem(403, "forbidden", "") })
		for range 100 {
			_, err := client.Publish(t.Context(), "a", 1)
			expect(t, errors.Is(err, ErrForbidden), true)
		}
		expect(t, []any{time.Since(began), fetches.Load()}, "[0s 4]")
	})

	for _, c := range []struct{ name, members, detail, want string }{
		{
			name:    "a subscription asks for 15 seconds while its tokens are expired",
			members: `"reason": "expired",`,
			detail:  "Any text.",
			want:    "[15s 19]",
		},
		{
			name:   "a subscription asks for 15 seconds while its tokens are rejected without a reason",
			detail: "Any text.",
			want:   "[15s 19]",
		},
		{
			name:    "a subscription fails at once if its tokens are rejected for another reason",
			members: `"reason": "revoked",`,
			detail:  "It has expired.",
			want:    "[0s 3]",
		},
	} {
		simulate(t, c.name, func(t *testing.T) {
			const document = `{"type": "urn:repl:problem:invalid-token", "code": "invalid-token", %s "detail": %q}`
			var fetches counter
			began := time.Now()
			client := mock(t, counting(&fetches, nil), func(*http.Request) (*http.Response, error) {
				return respond(401, fmt.Sprintf(document, c.members, c.detail))
			})
			expect(t, take(client.Subscribe(t.Context(), fromEarliest("a")), 2), "[repl: rejected: invalid-token: "+c.detail+"]")
			expect(t, []any{time.Since(began), fetches.Load()}, c.want)
		})
	}

	simulate(t, "an error page is never sent, and the function sees no caller's values", func(t *testing.T) {
		type user struct{}
		answers := []string{"<html>", "", `{"token":"a"}`, "no such route", " eyJa.b.c\n"}
		config := Config{Token: func(ctx context.Context) (answer string, _ error) {
			expect(t, ctx.Value(user{}), nil)
			answer, answers = answers[0], answers[1:]
			return answer, nil
		}}
		client := mock(t, config, func(r *http.Request) (*http.Response, error) {
			expect(t, r.Header.Get("Authorization"), "Bearer eyJa.b.c")
			return respond(201, acknowledgement)
		})
		ctx, cancel := context.WithTimeout(context.WithValue(t.Context(), user{}, "ada"), time.Hour)
		defer cancel()
		must(client.Publish(ctx, "a", 1))
	})
}

func TestAMistakenURLIsRejectedWithoutItsPassword(t *testing.T) {
	for _, text := range []string{"", "127.0.0.1:7375", "localhost:7375", "ws://a", "http://", "http://ada:password@a/?b"} {
		_, err := New(Config{URLs: []string{text}})
		expect(t, err, "repl: Config.URLs[0] must have the form http://host:port or https://host/path")
	}
}
