package repl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"time"
)

// An operation is the series of attempts of one call, or of one loop over a subscription. It carries out the retry
// policy: where each attempt goes, with which token, and when. Only one goroutine uses it.
type operation struct {
	client   *Client
	kind     operationKind
	scope    *scope
	timeouts timeouts

	route   route
	renewal renewal
	history history
	latest  attempt // The latest attempt that has got as far as sending.
}

// An operationKind tells a call from a loop over a subscription.
type operationKind int

const (
	kindCall   operationKind = iota // Needs a permit for each attempt, and may give up.
	kindStream                      // Lasts as long as its context.
)

// A history has the failures of an operation since it began, or since its stream last made progress.
type history struct {
	lastFailure error
	backoffs    int
	timeouts    int
	rejections  int // How many rejections in a row came from a proxy, while a probe reached the broker.
}

// call runs the operation of a call that begins now.
func (c *Client) call(ctx context.Context, send func(*attempt) error) error {
	o := c.newCall(ctx, time.Now())
	defer o.release()
	return o.run(send)
}

// newCall returns the operation of a call, which the caller must release.
func (c *Client) newCall(ctx context.Context, calledAt time.Time) *operation {
	o := c.newOperation(ctx, kindCall, calledAt)
	if _, hasDeadline := ctx.Deadline(); !hasDeadline {
		o.scope.startRetryTimeout(calledAt)
	}
	return o
}

// newOperation returns an operation without a retry timeout, which the caller must release.
func (c *Client) newOperation(ctx context.Context, kind operationKind, calledAt time.Time) *operation {
	return &operation{
		client:   c,
		kind:     kind,
		scope:    newScope(ctx, c.lifetime),
		timeouts: c.newTimeouts(ctx, calledAt),
		route:    newRoute(c.addresses),
		renewal:  renewal{tokens: c.tokens},
	}
}

func (o *operation) release() {
	o.scope.release()
}

// run repeats send until it succeeds or is rejected, or the operation is interrupted. An [*Error] from send goes to the
// retry policy, and any other error is final.
func (o *operation) run(send func(*attempt) error) error {
	for {
		if err := o.interruption(); err != nil {
			return err
		}

		err := o.try(send)
		if err == nil {
			return nil
		}
		if err := o.prepareRetry(err); err != nil {
			return err
		}
	}
}

// noteProgress forgets all failures, since the stream has delivered an event.
func (o *operation) noteProgress() {
	o.history = history{}
	o.renewal.resetCount()
}

// try gets a token, a permit and an address, and then calls send.
func (o *operation) try(send func(*attempt) error) error {
	ctx := o.scope.ctx
	token, err := o.client.tokens.get(ctx, o.renewal.staleFetches)
	if err != nil {
		return err
	}

	var releasePermit func()
	if o.kind == kindCall {
		if err := o.client.permits.acquire(ctx); err != nil {
			return err
		}
		releasePermit = sync.OnceFunc(o.client.permits.release)
		defer releasePermit()
	}

	o.latest = attempt{
		client:          o.client,
		ctx:             ctx,
		address:         o.route.choose(),
		releasePermit:   releasePermit,
		token:           token,
		fetchesBegun:    o.client.tokens.fetchesBegun.Load(),
		timeouts:        o.timeouts,
		earlierTimeouts: o.history.timeouts,
	}
	return send(&o.latest)
}

// prepareRetry returns nil when the attempt after a failed one is due, or else the error of the operation.
func (o *operation) prepareRetry(attemptErr error) error {
	failure, ok := errors.AsType[*Error](attemptErr)
	if !ok {
		return cmp.Or(o.interruption(), attemptErr)
	}

	s := situation{
		requestBytes: o.latest.requestBytes,
		hasMetBroker: o.client.addresses.hasMetBroker.Load(),
		canRenew:     o.renewal.mayHelp(&o.latest, failure, o.kind),
		rejections:   o.history.rejections,
	}
	next := decide(failure, s)
	for next.action == actionProbe {
		s.probes = append(s.probes, o.latest.probe())
		next = decide(failure, s)
	}

	// An attempt that was cut short says less than the one before it, so its failure is not recorded.
	if err := o.interruption(); err != nil {
		return err
	}
	if next.action == actionFail {
		return fmt.Errorf("%w: %w", ErrRejected, failure)
	}
	o.history.lastFailure = failure

	if s.canRenew {
		o.renewal.renew(&o.latest)
	}
	if next.action == actionRetry {
		o.history.countRejection(failure, s.probes)
		o.backOff(failure, next)
	}
	return nil
}

// backOff chooses the address of the next attempt, and waits.
func (o *operation) backOff(failure *Error, next decision) {
	failedHost := o.route.address.host
	if next.failover {
		o.route.failOver()
	} else if failure.Code == codeStreamEnded {
		o.route.pinNext()
	}

	// Retry-After doesn't concern another address, unless that has failed too.
	wait := backoff(o.history.backoffs)
	changesAddress := next.failover || o.route.isPinned
	haveAllFailed := o.history.backoffs+1 >= len(o.client.addresses.all)
	if !changesAddress || haveAllFailed {
		wait = max(wait, failure.retryAfter)
	}

	switch failure.Code {
	case codeTimeout:
		wait = 0 // The timeout was wait enough.
		o.history.timeouts++
	case codePublishRate:
		o.scope.restartRetryTimeout(wait)
	}

	// A single failure is routine: a node is restarted, or a token expires.
	level := slog.LevelWarn
	if o.history.backoffs == 0 {
		level = slog.LevelDebug
	}
	o.client.logger().Log(o.scope.ctx, level, "repl: retrying", "host", failedHost, "error", failure, "wait", wait)

	o.history.backoffs++
	o.renewal.resetCount()
	sleep(o.scope.ctx, wait)
}

// interruption returns why the operation must end, with its last failure, or nil if it may go on.
func (o *operation) interruption() error {
	err := o.scope.err()
	if err == nil || o.history.lastFailure == nil {
		return err
	}
	return fmt.Errorf("%w: %w", err, o.history.lastFailure)
}

// countRejection counts a failure that one probe has confirmed, and starts again after any other. A 401 never counts.
func (h *history) countRejection(failure *Error, probes []bool) {
	isConfirmed := len(probes) == 1 && probes[0]
	if isConfirmed && failure.Status != http.StatusUnauthorized {
		h.rejections++
	} else {
		h.rejections = 0
	}
}
