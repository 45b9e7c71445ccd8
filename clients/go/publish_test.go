package repl

import (
	"context"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

func TestPublish(t *testing.T) {
	t.Parallel()
	client, ctx := startNode(t, "--auto-create").connect(t), limited(t)

	t.Run("a message arrives with all its fields, and a key stores it once", func(t *testing.T) {
		value := map[string]int{"total": 12, "a": 1, "b": 2, "c": 3, "d": 4}
		sent := NewMessage{Topic: "fields", Value: value, Key: "k", Type: "paid", Headers: map[string]string{"by": "ada"}, End: true}
		ack := must(client.PublishMessage(ctx, sent))
		expect(t, must(client.PublishMessage(ctx, sent)), Ack{ack.Cursor, 1, true})

		var got []any
		for m, err := range client.Subscribe(ctx, fromEarliest("fields")) {
			check(t, err)
			var order struct{ Total int }
			check(t, m.Decode(&order))
			got = append(got, m.Cursor, m.Topic, m.Seq, order, m.Type, m.Headers, m.End, time.Since(m.CreatedAt).Abs() < waitMax)
		}
		expect(t, got, []any{ack.Cursor, "fields 1 {12} paid map[by:ada] true true"})
	})

	t.Run("a batch is stored whole or not at all", func(t *testing.T) {
		_, err := client.PublishAll(ctx, NewMessage{Topic: "all:1", Value: 0}, NewMessage{Topic: "fields", Value: 0})
		failure, _ := errors.AsType[*Error](err)
		expect(t, []any{errors.Is(err, ErrRejected), errors.Is(err, ErrTopicEnded), failure.Status, failure.Line}, "[true true 409 2]")

		must(client.PublishAll(ctx, NewMessage{Topic: "all:1", Value: 1}, NewMessage{Topic: "all:1", Value: nil}))
		acks := must(client.PublishAll(ctx, NewMessage{Topic: "all:2", Value: 3}, NewMessage{Topic: "all:1", Value: jsontext.Value("[4,\n1e999]")}))
		expect(t, []int64{acks[0].Seq, acks[1].Seq}, "[1 3]")
		expect(t, take(client.Subscribe(ctx, Subscription{Patterns: []string{"all:*"}, After: Earliest}), 4), "[1 null 3 [4,1e999]]")
	})

	t.Run("nothing is sent that would be stored as something else, or after a cancellation", func(t *testing.T) {
		for _, value := range []any{math.NaN(), "\xff", errors.New("no fields"), make(chan int), NewMessage{}, jsontext.Value("{")} {
			if _, err := client.Publish(ctx, "values", value); !errors.Is(err, ErrRejected) {
				t.Errorf("%#v is not rejected: %v", value, err)
			}
		}
		cancelled, cancel := context.WithCancel(ctx)
		cancel()
		_, err := client.Publish(cancelled, "values", 1)
		expect(t, err, context.Canceled)
		expect(t, publishValues(t, client, "values", 1).Seq, 1)
	})

	t.Run("any name reaches its topic", func(t *testing.T) {
		for _, name := range []string{"a/b", "a b+c", "Zoë?#&=;,", "a%2Fb", `"\`, "../x", TopicName("user", "a:*")} {
			check(t, client.CreateTopic(ctx, name, TopicConfig{}))
			publishValues(t, client, name, 1)
			expect(t, take(client.Subscribe(ctx, fromEarliest(name)), 1), "[1]")
			check(t, client.DeleteTopic(ctx, name))
		}
		for _, name := range []string{"", "..", "\xff", "repl.x"} {
			_, err := client.Publish(ctx, name, 1)
			expect(t, errors.Is(err, Code("invalid-topic-name")) && errors.Is(err, ErrRejected), true)
			expect(t, errors.Is(client.CreateTopic(ctx, name, TopicConfig{}), ErrRejected), true)
		}
	})

	t.Run("a topic is created with its settings, and deleted", func(t *testing.T) {
		config := TopicConfig{MaxMessages: new(5), MaxBytes: 1 << 30, MaxAge: 36500 * 24 * time.Hour, ExpireAfter: 1500 * time.Hour}
		check(t, client.CreateTopic(ctx, "set", config))
		check(t, client.CreateTopic(ctx, "set", config))
		topic := must(client.getTopic(ctx, "set"))
		expect(t, []int{*topic.Retention.MaxMessages, int(topic.Retention.MaxBytes), int(topic.Retention.MaxAgeSeconds), int(topic.ExpireAfterSeconds)}, "[5 1073741824 3153600000 5400000]")
		expect(t, errors.Is(client.CreateTopic(ctx, "set", TopicConfig{MaxMessages: new(6)}), ErrTopicExists), true)
		check(t, client.DeleteTopic(ctx, "set"))
		expect(t, errors.Is(client.DeleteTopic(ctx, "set"), ErrTopicNotFound), true)
	})
}

// publishTogether sends the messages as one combined request, and returns each one's seq or code.
func publishTogether(t *testing.T, client *Client, messages ...NewMessage) []string {
	c := client.combiner
	isSlotFree := func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return !c.isSlotTaken
	}
	if !eventually(isSlotFree) {
		t.Fatal("the slot is not passed on")
	}
	c.join(&batch{calledAt: time.Now()})

	results := make([]string, len(messages))
	var calls sync.WaitGroup
	for i, message := range messages {
		calls.Go(func() {
			ack, err := client.PublishMessage(limited(t), message)
			if results[i] = fmt.Sprint(ack.Seq); err != nil {
				failure, _ := errors.AsType[*Error](err)
				results[i] = string(failure.Code)
			}
		})
		eventually(func() bool {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.waiting != nil && c.waiting.messageCount > i
		})
	}
	c.passSlot()
	calls.Wait()
	return results
}

func TestCombinedRequests(t *testing.T) {
	t.Parallel()
	node := startNode(t, "--auto-create", "--max-creation-rate=1000000")

	t.Run("concurrent calls are combined, and each gets its own acknowledgement", func(t *testing.T) {
		var requests counter
		client := node.through(t, func(r *http.Request, forward roundTrip) (*http.Response, error) {
			requests.Add(1)
			return forward(r)
		})
		const count = 2500
		cursors := make([]string, count)
		var calls sync.WaitGroup
		for i := range count {
			calls.Go(func() { cursors[i] = must(client.Publish(limited(t), fmt.Sprint("many:", i%50), i)).Cursor })
		}
		calls.Wait()
		if requests.Load() > count/5 {
			t.Error(requests.Load(), "requests")
		}

		left := count
		for m, err := range client.Subscribe(limited(t), Subscription{Patterns: []string{"many:*"}, After: Earliest}) {
			var i int
			check(t, errors.Join(err, m.Decode(&i)))
			expect(t, m.Cursor, cursors[i])
			if left--; left == 0 {
				break
			}
		}
	})

	t.Run("no body has more than 1,000,000 bytes, even if JSON doubles the names", func(t *testing.T) {
		combined := newCombinedRequest()
		for i := 0; ; i++ {
			topic := fmt.Sprint(strings.Repeat(`"`, 250), i)
			b := must(newBatch([]NewMessage{{Topic: topic, Value: strings.Repeat("x", 1000)}}))
			if !combined.hasRoomFor(b) {
				break
			}
			combined.add(b)
		}
		if size := len(combined.request().body); size < 990_000 || size > 1_000_000 {
			t.Error(size, "bytes")
		}
	})

	t.Run("a call fails alone", func(t *testing.T) {
		client := node.connect(t)
		must(client.PublishMessage(limited(t), NewMessage{Topic: "ended", End: true}))
		results := publishTogether(t, client,
			NewMessage{Topic: "ended"}, NewMessage{Topic: "fine"},
			NewMessage{Topic: "mixed"}, NewMessage{Topic: "mixed", Value: strings.Repeat("x", 70_000)},
			NewMessage{Topic: "twice", Key: "k"}, NewMessage{Topic: "twice", Key: "k"})
		expect(t, results, "[topic-ended 1 1 too-large 1 1]")
		expect(t, client.combiner.pause, "0s")
	})

	t.Run("a lost response stores nothing twice, and pauses combining", func(t *testing.T) {
		var ages counter
		client := node.through(t, func(r *http.Request, forward roundTrip) (*http.Response, error) {
			response, err := forward(r)
			if r.URL.Query().Has("ageMs") {
				ages.Add(1)
			} else if err == nil {
				response.Body.Close()
				return nil, io.ErrUnexpectedEOF
			}
			return response, err
		})
		results := publishTogether(t, client, NewMessage{Topic: "lost:1"}, NewMessage{Topic: "lost:2"}, NewMessage{Topic: "lost:2"})
		slices.Sort(results)
		expect(t, []any{results, ages.Load(), client.combiner.pause}, "[[1 1 2] 3 5s]")
	})
}
