package repl

import (
	"context"
	"net/url"
	"slices"
	"time"
)

// A subscriber has the state of one subscription, which lasts over any number of loops and streams.
type subscriber struct {
	client   *Client
	topics   []string
	patterns []string

	cursor string // Where the next stream resumes. Empty until a stream has reached start.
	start  start
	gaps   gapFilter

	// What the client had published and delivered when Subscribe was called. A stream may begin a little before
	// start, and messages up to these positions are certainly from before it.
	acknowledged position
	delivered    position
}

func newSubscriber(c *Client, subscription Subscription) *subscriber {
	s := &subscriber{
		client:   c,
		topics:   slices.Clone(subscription.Topics),
		patterns: slices.Clone(subscription.Patterns),
		gaps:     gapFilter{client: c},
	}

	switch subscription.After {
	case "", "now":
		s.start.calledAt = time.Now()
		s.acknowledged = c.acknowledged.load()
		s.delivered = c.delivered.load()
	case Earliest:
		s.cursor = Earliest
		s.gaps.beginReplay()
	default:
		s.cursor = subscription.After
	}
	return s
}

// run serves one loop over the subscription. It returns nil if the loop or the subscription has ended.
func (s *subscriber) run(ctx context.Context, yield func(*Message, error) bool) error {
	o := s.client.newOperation(ctx, kindStream, time.Now())
	defer o.release()

	return o.run(func(a *attempt) error {
		response, err := s.open(a)
		if err != nil {
			return err
		}
		defer response.Close()

		opened := &stream{
			subscriber: s,
			operation:  o,
			attempt:    a,
			yield:      yield,
		}
		return opened.read(response)
	})
}

// open returns a stream that begins at the cursor or, without one, no later than start. The caller must close it.
func (s *subscriber) open(a *attempt) (*response, error) {
	for {
		target := s.target()
		sentAt := time.Now()
		response, err := a.openStream(target)
		if err != nil {
			return nil, err
		}

		if s.cursor != "" || s.start.accept(response.header.Get("Repl-Time"), time.Since(sentAt)) {
			return response, nil
		}
		response.Close()
	}
}

// target returns the path and the query of the next stream.
func (s *subscriber) target() string {
	after := s.cursor
	if after == "" {
		after = s.start.after()
	}

	query := url.Values{
		"topic": s.topics,
		"match": s.patterns,
		"after": {after},
	}
	return "/sse?" + query.Encode()
}

// noteReady records that a stream has sent all stored messages, and is live from here on.
func (s *subscriber) noteReady() {
	// This position has no time, so after a rollback of the cluster it would cover new messages too.
	s.acknowledged = position{}
	s.gaps.endReplay()
}

// isBeforeStart reports whether the client knew of a message before Subscribe was called.
func (s *subscriber) isBeforeStart(m *Message) bool {
	if s.delivered.covers(position{cursor: m.Cursor, createdAt: m.CreatedAt}) {
		return true
	}
	return s.acknowledged.covers(position{cursor: m.Cursor})
}

// hasSingleTopic reports whether the end of a topic is also that of the subscription.
func (s *subscriber) hasSingleTopic() bool {
	return len(s.topics) == 1 && len(s.patterns) == 0
}
