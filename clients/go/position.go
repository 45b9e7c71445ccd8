package repl

import (
	"cmp"
	"strings"
	"sync"
	"time"
)

// A position is a message's place in the cluster's order.
type position struct {
	cursor    string    // Has the form EPOCH-NUMBER.
	createdAt time.Time // Zero if the position is from an Ack, which has no time.
}

// covers reports whether other is at or before p. Positions of different epochs have no order.
func (p position) covers(other position) bool {
	epoch, number, ok := strings.Cut(p.cursor, "-")
	if !ok {
		return false
	}
	otherNumber, isSameEpoch := strings.CutPrefix(other.cursor, epoch+"-")
	if !isSameEpoch {
		return false
	}

	// The times count too, since a node whose disk was rolled back uses old cursors again.
	if other.createdAt.After(p.createdAt) {
		return false
	}
	return compareDecimals(otherNumber, number) <= 0
}

// compareDecimals compares two decimal numbers that have no leading zeros.
func compareDecimals(a, b string) int {
	if len(a) != len(b) {
		return cmp.Compare(len(a), len(b))
	}
	return cmp.Compare(a, b)
}

// A highWaterMark is the newest of the positions that it was given. It is safe for concurrent use.
type highWaterMark struct {
	mu     sync.Mutex
	newest position
}

func (m *highWaterMark) load() position {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.newest
}

func (m *highWaterMark) advance(to position) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if to.cursor != "" && !m.newest.covers(to) {
		m.newest = to
	}
}
