package repl

import (
	"fmt"
	"time"
)

// A start makes a subscription begin at the call of Subscribe, however much later its stream opens. A first stream
// only tells the cluster's time, in the header Repl-Time. The next one asks for the messages since the call.
type start struct {
	calledAt    time.Time
	clusterTime time.Time     // calledAt on the cluster's clock. It may be early by the transit time of a response.
	margin      time.Duration // Allows for the transit time of the request, if a gateway hides the header.
}

// after returns the query parameter of that name for the next stream: the cluster's time if known, or else an age.
func (s *start) after() string {
	if !s.clusterTime.IsZero() {
		return s.clusterTime.UTC().Format(time.RFC3339Nano)
	}

	age := elapsed(s.calledAt) + s.margin
	return fmt.Sprintf("%dms", age.Milliseconds()+1)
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
