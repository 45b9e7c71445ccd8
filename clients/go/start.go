package repl

import (
	"cmp"
	"fmt"
	"strings"
	"sync"
	"time"
)

// A start makes a subscription begin at the call of Subscribe, however much later its stream opens. A first stream
// only tells the cluster's time, in the header Repl-Time. The next one asks for the messages since the call.
type start struct {
	calledAt    time.Time
	clusterTime time.Time     // calledAt on the cluster's clock. It may be early by the transit time of a response.
	margin      time.Duration // Allows for the transit time of the request, if a gateway hides the header.
}

func (s *start) after() string {
	if s.clusterTime.IsZero() {
		return fmt.Sprintf("%dms", (elapsed(s.calledAt)+s.margin).Milliseconds()+1)
	}
	return s.clusterTime.UTC().Format(time.RFC3339Nano)
}

// accept reports whether a stream has certainly begun by the time of the call. If not, the next one may.
func (s *start) accept(replTime string, roundTrip time.Duration) bool {
	if !s.clusterTime.IsZero() || roundTrip < s.margin {
		return true
	}
	s.margin = 2*roundTrip + time.Millisecond
	if openedAt, err := time.Parse(time.RFC3339, replTime); err == nil {
		s.clusterTime = openedAt.Add(-elapsed(s.calledAt)).Truncate(time.Millisecond)
	}
	return false
}

// A position is a message's place in the cluster's order. That of an Ack has no time.
type position struct {
	cursor    string
	createdAt time.Time
}

// covers reports whether other is at or before p. Cursors have the form EPOCH-NUMBER, and epochs have no order.
// The times count too, since a node whose disk was rolled back uses old cursors again.
func (p position) covers(other position) bool {
	epoch := other.cursor[:strings.IndexByte(other.cursor, '-')+1]
	isBefore := cmp.Or(cmp.Compare(len(other.cursor), len(p.cursor)), cmp.Compare(other.cursor, p.cursor)) <= 0
	return epoch != "" && strings.HasPrefix(p.cursor, epoch) && isBefore && !other.createdAt.After(p.createdAt)
}

// newest is the last message that a client has published or delivered, which a subscription that starts now skips.
type newest struct {
	sync.Mutex
	position position
}

// advance returns the newest position.
func (n *newest) advance(to position) position {
	n.Lock()
	defer n.Unlock()
	if to.cursor != "" && !n.position.covers(to) {
		n.position = to
	}
	return n.position
}
