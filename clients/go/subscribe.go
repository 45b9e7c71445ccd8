package repl

import (
	"context"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"iter"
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

// lenient accepts duplicate names and unpaired surrogates. The broker keeps them, and they must not stop a subscription.
var lenient = json.JoinOptions(
	jsontext.AllowDuplicateNames(true),
	jsontext.AllowInvalidUTF8(true),
)

// Decode unmarshals the message's value. As in encoding/json, names match fields in any case.
func (m *Message) Decode(into any) error {
	return json.Unmarshal(m.Value, into,
		lenient,
		json.MatchCaseInsensitiveNames(true),
		jsonv1.MatchCaseSensitiveDelimiter(true),
	)
}

// Subscribe returns the messages of a subscription, once and in order. It connects when the loop begins, resumes on
// any node for as long as ctx lasts, and disconnects when the loop ends. A further loop continues where the last ended.
//
// If messages were missed, it yields a [*GapError], after which the loop may continue. Any other error is the last
// item. The loop ends without an error only if the subscription has a single topic, and that topic has ended.
func (c *Client) Subscribe(ctx context.Context, subscription Subscription) iter.Seq2[*Message, error] {
	s := newSubscriber(c, subscription)
	return func(yield func(*Message, error) bool) {
		if err := s.run(ctx, yield); err != nil {
			yield(nil, err)
		}
	}
}
