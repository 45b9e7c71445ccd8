package repl

import (
	"cmp"
	"context"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"io"
	"iter"
	"net/url"
	"slices"
	"strings"
	"time"
)

// Earliest is the [Subscription.After] that starts with the oldest message that is kept.
const Earliest = "earliest"

// A Subscription selects up to 256 topics and patterns, and where to start.
type Subscription struct {
	Topics   []string // They need not exist yet.
	Patterns []string // A * stands for one level of a name, and a final ** for all remaining levels.
	After    string   // The Cursor of a message, or [Earliest]. Default: the messages after the call of Subscribe.
}

// A Message is a stored message.
type Message struct {
	Cursor    string            `json:"id"` // A subscription to any topics can start after it, on any node.
	Topic     string            `json:"topic"`
	Seq       int64             `json:"seq"` // Numbers the messages of a topic, from 1.
	Value     jsontext.Value    `json:"value"`
	Type      string            `json:"type,omitzero"`
	Headers   map[string]string `json:"headers"`
	CreatedAt time.Time         `json:"createdAt"`
	End       bool              `json:"end,omitzero"` // Marks the last message of its topic.
}

// The broker keeps duplicate names and unpaired surrogates, and such a value must not stop a subscription.
var lenient = json.JoinOptions(jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))

// Decode unmarshals the message's value. As in encoding/json, names match fields in any case.
func (m *Message) Decode(into any) error {
	return json.Unmarshal(m.Value, into, lenient, json.MatchCaseInsensitiveNames(true), jsonv1.MatchCaseSensitiveDelimiter(true))
}

// Subscribe returns the messages of a subscription, once and in order. It connects when the loop begins, resumes on
// any node for as long as ctx lasts, and disconnects when the loop ends. A further loop continues where the last ended.
//
// If messages were missed, it yields a [*GapError], after which the loop may continue. Any other error is the last
// item. The loop ends without an error only if the subscription has a single topic, and that topic has ended.
func (c *Client) Subscribe(ctx context.Context, subscription Subscription) iter.Seq2[*Message, error] {
	s := &subscriber{query: url.Values{"topic": slices.Clone(subscription.Topics), "match": slices.Clone(subscription.Patterns)}}
	if s.cursor = subscription.After; s.cursor == "" || s.cursor == "now" {
		s.cursor, s.start.calledAt = "", time.Now()
		s.acknowledged, s.delivered = c.acknowledged.load(), c.delivered.load()
	} else if s.cursor == Earliest {
		s.begunTopics = map[string]bool{}
	}
	return func(yield func(*Message, error) bool) {
		s.yield = yield
		if err := c.run(ctx, time.Time{}, s.stream); err != nil {
			yield(nil, err)
		}
	}
}

// A subscriber reads one subscription over any number of streams.
type subscriber struct {
	query                   url.Values
	yield                   func(*Message, error) bool
	cursor                  string // Empty until a stream has reached start.
	start                   start
	acknowledged, delivered position        // Messages up to these are from before start.
	begunTopics             map[string]bool // Those with a message so far, during the replay from Earliest.
}

var errFinished = errors.New("the loop has ended")

// stream reads one stream, and returns nil if the subscription is finished.
func (s *subscriber) stream(o *operation) *Error {
	s.query.Set("after", cmp.Or(s.cursor, s.start.after()))
	sentAt := time.Now()
	response, failure := o.send(request{method: "GET", target: "/sse?" + s.query.Encode()}, 2*o.config.KeepAlive)
	if failure != nil {
		return failure
	}
	defer response.Close()
	if !strings.HasPrefix(response.Header.Get("Content-Type"), "text/event-stream") {
		return o.unexpected(response)
	}
	o.hasMetBroker.Store(true)
	if s.cursor == "" && !s.start.accept(response.Header.Get("Repl-Time"), time.Since(sentAt)) {
		response.Close()
		return s.stream(o)
	}

	events := newEventReader(response)
	var err error
	for err == nil {
		var next event
		next, err = events.next()
		if err = cmp.Or(err, o.interruption()); err == nil {
			err = s.handle(o, next)
		}
	}
	if err == errFinished {
		return nil
	}
	if failure = o.unexpected(response); err == io.EOF {
		failure = &Error{Code: codeEnded, Detail: o.host() + ": the stream has ended"}
	}
	failure.retryAfter = events.retry
	return failure
}

// handle delivers an event and advances the cursor. It returns an error if the stream must be closed.
func (s *subscriber) handle(o *operation, event event) (err error) {
	var message *Message
	var gap *GapError
	if event.name == "repl.gap" {
		err = json.Unmarshal(event.data, &gap)
	} else if !strings.HasPrefix(event.name, "repl.") {
		err = json.Unmarshal(event.data, &message, lenient)
	}
	if err != nil {
		return err
	}

	s.cursor = cmp.Or(event.id, s.cursor)
	switch event.name {
	case "repl.auth":
		o.renewToken()
		return io.EOF
	case "repl.move":
		return io.EOF
	case "repl.ready":
		s.acknowledged, s.begunTopics = position{}, nil
	}
	o.failure, o.failures, o.timeouts, o.rejections, o.renewals = nil, 0, 0, 0, 0

	hasEnded := event.name == "repl.end" || message != nil && message.End
	if gap != nil && s.isLoss(o, gap) && !s.yield(nil, gap) || message != nil && !s.deliver(o, message) {
		return errFinished
	}
	if hasEnded && len(s.query["topic"]) == 1 && len(s.query["match"]) == 0 {
		return errFinished
	}
	return nil
}

// deliver yields a message unless it is from before the start, and reports whether the loop goes on.
func (s *subscriber) deliver(o *operation, m *Message) bool {
	if s.delivered.covers(position{m.Cursor, m.CreatedAt}) || s.acknowledged.covers(position{cursor: m.Cursor}) {
		return true
	}
	if s.begunTopics != nil {
		s.begunTopics[m.Topic] = true
	}
	o.delivered.advance(position{m.Cursor, m.CreatedAt})
	return s.yield(m, nil)
}

// isLoss reports whether the application must hear of a gap: not if it has asked for the oldest message that is kept,
// or if the broker confirms that the topics keep none.
func (s *subscriber) isLoss(o *operation, gap *GapError) bool {
	namesAll := len(gap.Topics) > 0 && len(gap.Topics) < 100
	hasBegun := !namesAll && len(s.begunTopics) > 0 || slices.ContainsFunc(gap.Topics, func(t string) bool { return s.begunTopics[t] })
	if gap.Reason == "retention" && s.begunTopics != nil && !hasBegun {
		return false
	}
	return !namesAll || gap.Reason == "epoch" || slices.ContainsFunc(gap.Topics, func(name string) bool {
		topic, err := o.fetchTopic(o.ctx, request{method: "GET", target: topicPath(name)})
		return err != nil || *topic.Retention.MaxMessages > 0
	})
}
