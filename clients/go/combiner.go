package repl

import (
	"sync"
	"time"
)

const (
	// slotHoldMax is the longest time that a publish waits for others.
	slotHoldMax = 5 * time.Millisecond

	pauseMin = 5 * time.Second
	pauseMax = 5 * time.Minute
)

// A combiner puts concurrent publishes into one request, like a group commit. It is safe for concurrent use.
//
// It has one slot. A lone publish takes the slot and is sent at once. It holds the slot until its response arrives, or
// for slotHoldMax. The publishes that come meanwhile form a combined request, which takes the slot next.
type combiner struct {
	send func(*combinedRequest) // Returns when the request is done.

	mu          sync.Mutex
	isSlotTaken bool
	waiting     *combinedRequest // The request that takes the slot next, or nil.

	// Combining pauses when it fails where the topics' own routes work.
	pause       time.Duration
	pausedUntil time.Time
}

// join returns the combined request that will carry the batch, or nil if the caller has to send it. If the caller has
// taken the slot for that, it must call holdSlot.
func (c *combiner) join(b *batch) (combined *combinedRequest, hasSlot bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if b.calledAt.Before(c.pausedUntil) {
		return nil, false
	}
	if !c.isSlotTaken {
		c.isSlotTaken = true
		return nil, true
	}

	// A request that is full gains nothing by waiting for the slot.
	if c.waiting != nil && !c.waiting.hasRoomFor(b) {
		go c.send(c.waiting)
		c.waiting = nil
	}

	if c.waiting == nil {
		c.waiting = newCombinedRequest()
	}
	c.waiting.add(b)
	return c.waiting, false
}

// holdSlot passes the slot on after slotHoldMax, or when release is called, whichever comes first.
func (c *combiner) holdSlot() (release func()) {
	passSlot := sync.OnceFunc(c.passSlot)
	timer := time.AfterFunc(slotHoldMax, passSlot)
	return func() {
		timer.Stop()
		passSlot()
	}
}

// passSlot gives the slot to the waiting request, or else frees it.
func (c *combiner) passSlot() {
	c.mu.Lock()
	defer c.mu.Unlock()

	next := c.waiting
	if next == nil {
		c.isSlotTaken = false
		return
	}

	c.waiting = nil
	go func() {
		release := c.holdSlot()
		defer release()
		c.send(next)
	}()
}

// beginPause stops combining for twice as long as the last time, or for pauseMin if the last pause was long ago.
func (c *combiner) beginPause() {
	c.mu.Lock()
	defer c.mu.Unlock()

	// Calls that fail together count once.
	sinceLastPause := time.Since(c.pausedUntil)
	if sinceLastPause <= 0 {
		return
	}

	if sinceLastPause > pauseMax {
		c.pause = pauseMin
	} else {
		c.pause = min(2*c.pause, pauseMax)
	}
	c.pausedUntil = time.Now().Add(c.pause)
}
