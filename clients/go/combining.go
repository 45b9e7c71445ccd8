package repl

import (
	"context"
	"encoding/json/jsontext"
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	slotHoldMax      = 5 * time.Millisecond
	groupMessagesMax = 1000    // The broker's limit.
	groupBytesMax    = 1000000 // Below nginx's default limit.
	pauseMin         = 5 * time.Second
	pauseMax         = 5 * time.Minute
)

// A combiner combines concurrent publishes, like a group commit. A lone publish is sent at once, and has the slot until
// its response arrives, or for slotHoldMax. The publishes that come meanwhile form a group, which has the slot next.
type combiner struct {
	sync.Mutex
	isSlotTaken bool
	waiting     *group
	pausedUntil time.Time // Combining pauses when it fails where the topics' own routes work.
	pause       time.Duration
}

// A group has the batches of one POST /publishes: a line for each topic, which succeeds or fails separately.
type group struct {
	lines           map[string][]*batch
	messages, bytes int
	done            chan struct{}
}

// publish combines at most the first attempt, so that no call fails because of another, or waits for another's retries.
func (c *Client) publish(ctx context.Context, b *batch) error {
	if b.topic == "" || ctx.Err() != nil {
		return c.post(ctx, b)
	}
	if g, hasSlot := c.join(b); hasSlot {
		defer c.holdSlot()()
	} else if g != nil {
		select {
		case <-g.done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if b.acks != nil {
		return nil
	}

	// A gateway may know only the topics' routes, and a permission check may read the topic from the URL.
	err := c.post(ctx, b)
	if err == nil && b.miss != nil && (!b.miss.isFromBroker || b.miss.isAboutToken() || b.miss.Status == 404) {
		c.combiner.beginPause()
	}
	return err
}

// join returns the group that will send the batch, or nil if the caller has to.
func (c *Client) join(b *batch) (g *group, hasSlot bool) {
	s := &c.combiner
	s.Lock()
	defer s.Unlock()
	if b.calledAt.Before(s.pausedUntil) {
		return nil, false
	}
	if !s.isSlotTaken {
		s.isSlotTaken = true
		return nil, true
	}

	size := len(`{"topic":"","messages":[]}`) + len(b.topic)
	for _, line := range b.lines {
		size += len(line) + 1
	}
	if g = s.waiting; g != nil && (g.messages+len(b.lines) > groupMessagesMax || g.bytes+size > groupBytesMax) {
		go c.sendGroup(g)
		g = nil
	}
	if g == nil {
		g = &group{lines: map[string][]*batch{}, done: make(chan struct{})}
	}
	s.waiting, g.lines[b.topic] = g, append(g.lines[b.topic], b)
	g.messages, g.bytes = g.messages+len(b.lines), g.bytes+size
	return g, false
}

// holdSlot passes the slot on after slotHoldMax, or when the returned function is called.
func (c *Client) holdSlot() func() {
	pass := sync.OnceFunc(func() {
		c.combiner.Lock()
		defer c.combiner.Unlock()
		g := c.combiner.waiting
		c.combiner.waiting, c.combiner.isSlotTaken = nil, g != nil
		if g != nil {
			go func() {
				defer c.holdSlot()()
				c.sendGroup(g)
			}()
		}
	})
	timer := time.AfterFunc(slotHoldMax, pass)
	return func() { timer.Stop(); pass() }
}

// beginPause doubles the pause, unless combining has worked for long.
func (s *combiner) beginPause() {
	s.Lock()
	defer s.Unlock()
	if worked := time.Since(s.pausedUntil); worked > 0 {
		s.pause = min(2*s.pause, pauseMax)
		if worked > pauseMax {
			s.pause = pauseMin
		}
		s.pausedUntil = time.Now().Add(s.pause)
	}
}

// sendGroup makes one attempt, and gives each batch its acks or its miss. With neither, its caller sends it.
func (c *Client) sendGroup(g *group) {
	defer close(g.done)
	lines := slices.Collect(maps.Values(g.lines))
	if len(lines) == 1 && len(lines[0]) == 1 {
		return
	}

	// The request has no caller's context, since it serves them all. The batches' own attempts report any error.
	ctx, cancel := context.WithTimeout(c.lifetime, 2*c.config.Timeout)
	defer cancel()
	_ = c.run(ctx, time.Now(), func(o *operation) *Error {
		var reply struct {
			Results []result `json:"results"`
		}
		sentAt, body := time.Now(), encodeLines(lines, g.bytes)
		failure := o.fetch(request{"POST", "/publishes", ndjson, body}, &reply, func() bool { return len(reply.Results) == len(lines) })
		if failure != nil && failure.Code == "invalid-token" {
			return failure // Tokens expire routinely, which is no reason to send a request for each call.
		}
		if failure != nil && failure.Status == 0 {
			o.failOver()
		}

		for i, line := range lines {
			r := result{Problem: failure}
			if failure == nil {
				if r = reply.Results[i]; r.Problem != nil {
					r.Problem.isFromBroker, r.Problem.retryAfter = true, time.Duration(r.RetryAfter)*time.Second
				}
			}
			for _, b := range line {
				b.miss, b.missURL = r.Problem, o.url
				if n := len(b.lines); len(r.Acks) >= n {
					b.acks, r.Acks = r.Acks[:n:n], r.Acks[n:]
				} else if b.miss == nil || b.miss.mayHaveTakenEffect() {
					b.sentAt = sentAt
				}
			}
		}
		return nil
	})
}

func encodeLines(lines [][]*batch, size int) []byte {
	body := make([]byte, 0, size)
	for _, line := range lines {
		body, _ = jsontext.AppendQuote(append(body, `{"topic":`...), line[0].topic) // checkName has excluded its error.
		body = append(body, `,"messages":[`...)
		for _, b := range line {
			for _, message := range b.lines {
				body = append(append(body, message...), ',')
			}
		}
		body = append(body[:len(body)-1], "]}\n"...)
	}
	return body
}
