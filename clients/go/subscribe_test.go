package repl

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

func TestAStalledLoopHoldsUpNoOtherSubscription(t *testing.T) {
	t.Parallel()
	node := startNode(t, "--auto-create", "--max-bytes=100MB")

	var http2 http.Protocols
	http2.SetUnencryptedHTTP2(true)
	shared := &http.Transport{Protocols: &http2}
	t.Cleanup(shared.CloseIdleConnections)

	for topic, httpClient := range map[string]*http.Client{"own-connections": nil, "one-connection": {Transport: shared}} {
		t.Run(topic, func(t *testing.T) {
			client := connect(t, Config{URLs: []string{node.URL}, HTTPClient: httpClient})
			stalled, stopStalled := iter.Pull2(client.Subscribe(limited(t), fromEarliest(topic)))
			defer stopStalled()
			other, stopOther := iter.Pull2(client.Subscribe(limited(t), fromEarliest(topic)))
			defer stopOther()

			expectNext := func(next func() (*Message, error, bool), seq int) {
				message, err, _ := next()
				check(t, err)
				expect(t, message.Seq, seq)
			}

			publishValues(t, client, topic, "first")
			expectNext(stalled, 1)
			expectNext(other, 1)

			// 10 MB are more than the buffers of a socket, and than the flow control window of a stream.
			const count = 200
			for i := range count {
				publishValues(t, client, topic, strings.Repeat("x", 50_000))
				expectNext(other, 2+i)
			}
			for i := range count {
				expectNext(stalled, 2+i)
			}
		})
	}
}

func TestSubscribe(t *testing.T) {
	t.Parallel()
	node := startNode(t, "--auto-create")
	client, ctx := node.connect(t), limited(t)

	t.Run("it starts at the call, without what the client has published or delivered", func(t *testing.T) {
		hiding := node.through(t, func(r *http.Request, forward roundTrip) (*http.Response, error) {
			response, err := forward(r)
			if err == nil {
				response.Header.Del("Repl-Time")
			}
			return response, err
		})
		for i, reader := range []*Client{node.connect(t), hiding} {
			topic := fmt.Sprint("now:", i)
			publishValues(t, reader, topic, 1)
			publishValues(t, client, topic, 2)
			expect(t, take(reader.Subscribe(ctx, fromEarliest(topic)), 2), "[1 2]")
			first := reader.Subscribe(ctx, Subscription{Topics: []string{topic}})
			publishValues(t, reader, topic, 3)
			second := reader.Subscribe(ctx, Subscription{Topics: []string{topic}})
			publishValues(t, client, topic, 4)
			expect(t, []any{take(first, 2), take(second, 1)}, "[[3 4] [4]]")
		}
	})

	t.Run("it resumes from a saved cursor, and in a further loop", func(t *testing.T) {
		saved := publishValues(t, client, "resume", 1, 2).Cursor
		publishValues(t, client, "resume", 3, 4, 5)
		messages := client.Subscribe(ctx, Subscription{Topics: []string{"resume"}, After: saved})
		expect(t, []any{take(messages, 1), take(messages, 2)}, "[[3] [4 5]]")
	})

	t.Run("a gap is reported, unless it asked for what is kept", func(t *testing.T) {
		check(t, client.CreateTopic(ctx, "trimmed", TopicConfig{MaxMessages: new(2)}))
		saved := publishValues(t, client, "trimmed", 1).Cursor
		publishValues(t, client, "trimmed", 2, 3, 4)
		for after, want := range map[string]string{saved: "[gap:retention 3]", Earliest: "[3 4]", "00000000-1": "[gap:epoch 3]"} {
			expect(t, take(client.Subscribe(ctx, Subscription{Topics: []string{"trimmed"}, After: after}), 2), want)
		}
	})

	t.Run("a topic that keeps nothing has no gaps", func(t *testing.T) {
		check(t, client.CreateTopic(ctx, "typing", TopicConfig{MaxMessages: new(0)}))
		saved := publishValues(t, client, "typing", 1).Cursor
		publishValues(t, client, "typing", 2)
		publishValues(t, client, "kept", 3)
		expect(t, take(client.Subscribe(ctx, Subscription{Topics: []string{"typing", "kept"}, After: saved}), 1), "[3]")
	})

	t.Run("any value that the broker stores is delivered", func(t *testing.T) {
		value := `{"a":"\ud800","a":"` + strings.Repeat("ü", 32_000) + `"}`
		b := &batch{topic: "odd", messages: [][]byte{[]byte(`{"value":` + value + `}`)}, calledAt: time.Now()}
		must(client.post(ctx, b, combinedOutcome{}))
		expect(t, take(client.Subscribe(ctx, fromEarliest("odd")), 1)[0] == value, true)
	})

	t.Run("it works over HTTP/2 with your HTTP client, whose timeout it ignores", func(t *testing.T) {
		proxy := httputil.NewSingleHostReverseProxy(must(url.Parse(node.URL)))
		proxy.Transport = &http.Transport{DisableKeepAlives: true}
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			expect(t, r.ProtoMajor, 2)
			proxy.ServeHTTP(w, r)
		}))
		server.EnableHTTP2 = true
		server.StartTLS()
		defer server.Close()

		server.Client().Timeout = time.Nanosecond
		secure := connect(t, Config{URLs: []string{server.URL}, HTTPClient: server.Client()})
		messages := secure.Subscribe(ctx, Subscription{Topics: []string{"h2"}})
		publishValues(t, secure, "h2", 1, 2)
		expect(t, take(messages, 2), "[1 2]")
	})

	t.Run("a mistake or a cancellation is the last item", func(t *testing.T) {
		for _, mistaken := range []Subscription{{}, {Topics: []string{""}}, {Patterns: []string{"**:a"}}, {Topics: []string{"a"}, After: "?"}} {
			items := take(client.Subscribe(ctx, mistaken), 2)
			expect(t, len(items) == 1 && strings.HasPrefix(items[0], "repl: rejected: invalid-"), true)
		}

		cancellable, cancel := context.WithCancel(ctx)
		defer cancel()
		var errs []error
		for _, err := range client.Subscribe(cancellable, fromEarliest("resume")) {
			cancel()
			errs = append(errs, err)
		}
		expect(t, errs, []error{nil, context.Canceled})
	})
}

func TestDecodeIgnoresCaseButNotUnderscores(t *testing.T) {
	var order struct{ ID int }
	check(t, (&Message{Value: []byte(`{"id": 1, "_id": 2}`)}).Decode(&order))
	expect(t, order.ID, 1)
}

func TestMessagesArriveOnceAndInOrderWhenTheLeaderIsKilled(t *testing.T) {
	t.Parallel()
	leader := startNode(t, "--bootstrap", "--auto-create")
	urls := []string{leader.URL}
	for range 2 {
		urls = append(urls, startNode(t, "--join", leader.Peer, "--auto-create").URL)
	}
	client, ctx := connect(t, Config{URLs: urls}), limited(t)
	hasThreeVoters := func() bool {
		type clusterReply struct {
			Nodes []struct {
				Role string `json:"role"`
			} `json:"nodes"`
		}
		var cluster clusterReply
		check(t, client.call(ctx, func(a *attempt) (err error) {
			cluster, err = a.fetch(request{method: "GET", target: "/cluster"}, func(clusterReply) bool { return true })
			return err
		}))
		return fmt.Sprint(cluster.Nodes) == "[{leader} {follower} {follower}]"
	}
	if !eventually(hasThreeVoters) {
		t.Fatal("the cluster has not formed")
	}

	const writers, count = 20, 30
	messages := client.Subscribe(ctx, Subscription{Patterns: []string{"orders:*"}})
	var calls sync.WaitGroup
	defer calls.Wait()
	for writer := range writers {
		calls.Go(func() {
			for n := range int64(count) {
				ack, err := client.Publish(ctx, fmt.Sprint("orders:", writer), n+1)
				expect(t, []any{ack.Seq, err}, []any{n + 1, nil})
			}
		})
	}

	last, received := map[string]int{}, 0
	for m, err := range messages {
		check(t, err)
		last[m.Topic]++
		expect(t, m.Value, last[m.Topic])
		if received++; received == 2*writers {
			leader.kill()
		} else if received == writers*count {
			break
		}
	}
}

// The test is not parallel, since it counts the sockets of the process.
func TestCloseLeavesNoConnectionEvenIfALoopIsBusy(t *testing.T) {
	sockets := func() (count int) {
		for _, path := range must(filepath.Glob("/proc/self/fd/*")) {
			if target, _ := os.Readlink(path); strings.HasPrefix(target, "socket:") {
				count++
			}
		}
		return count
	}
	client, before := startNode(t, "--auto-create").connect(t), sockets()
	publishValues(t, client, "a", 1, 2)

	var last error
	for _, last = range client.Subscribe(limited(t), fromEarliest("a")) {
		if last == nil {
			publishValues(t, client, "a", 3)
			expect(t, sockets()-before, 2)
			client.Close()
			expect(t, eventually(func() bool { return sockets() == before }), true)
		}
	}
	expect(t, errors.Is(last, ErrClosed), true)
}
