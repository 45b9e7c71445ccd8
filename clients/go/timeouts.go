package repl

import (
	"context"
	"math"
	"time"
)

const (
	// timeoutFactorMax bounds how far timeouts in a row lengthen Config.Timeout.
	timeoutFactorMax = 3

	// uploadTimePerByte allows for an upload of 64 kbit/s.
	uploadTimePerByte = time.Second / 8000
)

// timeouts says how long the attempts of one operation wait for a node.
type timeouts struct {
	base  time.Duration // Config.Timeout.
	limit time.Duration // Keeps one silent node from using up a deadline.
}

// newTimeouts returns the timeouts of an operation that began at calledAt.
func (c *Client) newTimeouts(ctx context.Context, calledAt time.Time) timeouts {
	t := timeouts{base: c.config.Timeout, limit: math.MaxInt64}
	if deadline, ok := ctx.Deadline(); ok && len(c.addresses.all) > 1 {
		t.limit = deadline.Sub(calledAt) / 2
	}
	return t
}

// forHeaders returns how long to wait for the headers of a response. Each earlier timeout doubles it, up to a bound.
func (t timeouts) forHeaders(bodyBytes, earlierTimeouts int) time.Duration {
	forResponse := doubled(t.base, earlierTimeouts, timeoutFactorMax*t.base)

	// Buffers accept a body at once, so a slow upload looks like a slow response.
	forUpload := doubled(t.base, earlierTimeouts, time.Duration(bodyBytes)*uploadTimePerByte)

	return min(forResponse+forUpload, t.limit)
}

// forBody returns how long the body of a response other than a stream may be silent.
func (t timeouts) forBody() time.Duration {
	return min(t.base, t.limit)
}

// A watchdog cancels a request whose node stays silent.
type watchdog struct {
	ctx    context.Context // The request's context.
	cancel context.CancelFunc
	timer  *time.Timer
}

// startWatchdog returns a watchdog that is armed with the timeout. The caller must cancel it.
func startWatchdog(parent context.Context, timeout time.Duration) *watchdog {
	ctx, cancel := context.WithCancel(parent)
	return &watchdog{
		ctx:    ctx,
		cancel: cancel,
		timer:  time.AfterFunc(timeout, cancel),
	}
}

func (w *watchdog) arm(timeout time.Duration) {
	w.timer.Reset(timeout)
}

func (w *watchdog) disarm() {
	w.timer.Stop()
}
