package repl

import (
	"context"
	"math/rand/v2"
	"time"
)

const (
	backoffMin = 200 * time.Millisecond
	backoffMax = 15 * time.Second

	// doublingsMax keeps a doubled duration from overflowing.
	doublingsMax = 10
)

// backoff returns the wait after the given number of earlier failures. It is exponential, with full jitter.
func backoff(failures int) time.Duration {
	return rand.N(doubled(backoffMin, failures, backoffMax))
}

// doubled returns base, doubled the given number of times, and at most limit.
func doubled(base time.Duration, times int, limit time.Duration) time.Duration {
	return min(base<<min(times, doublingsMax), limit)
}

// sleep returns after the duration, or as soon as ctx ends.
func sleep(ctx context.Context, duration time.Duration) {
	select {
	case <-time.After(duration):
	case <-ctx.Done():
	}
}

// elapsed is time.Since on the clock that has advanced more: the monotonic one stops while the machine is suspended.
func elapsed(since time.Time) time.Duration {
	monotonic := time.Since(since)
	wall := time.Since(since.Round(0)) // Round(0) strips the monotonic reading.
	return max(monotonic, wall)
}
