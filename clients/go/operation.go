package repl

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strings"
	"time"
)

const (
	retryTimeout = 30 * time.Second // Limits a call whose context has no deadline.
	expiryGrace  = 15 * time.Second // How long a stream keeps asking while Config.Token returns expired tokens.
)

// An operation is a call's series of attempts: which node each goes to, with which token, and when.
type operation struct {
	*Client
	caller, ctx context.Context // ctx also ends at Close and with giveUp.
	isStream    bool
	giveUp      *time.Timer   // Ends a request whose context has no deadline.
	nodeTimeout time.Duration // Keeps one silent node from using up a deadline.

	// These are of the latest attempt.
	url          int64 // An index of urls.
	token        string
	tokenAt      int64 // How many token fetches had begun.
	requestBytes int

	keepsURL       bool  // Whether the next attempt goes to url, whichever the client uses.
	staleFetches   int64 // The next attempt needs a token from a later fetch.
	firstRenewalAt time.Time
	failure        *Error

	failures, timeouts, rejections, renewals int
}

// run repeats send until it succeeds or is rejected, or the call is interrupted. A stream has no calledAt.
func (c *Client) run(caller context.Context, calledAt time.Time, send func(*operation) *Error) error {
	ctx, cancel := context.WithCancelCause(caller)
	defer cancel(nil)
	defer context.AfterFunc(c.lifetime, func() { cancel(ErrClosed) })()

	o := &operation{Client: c, caller: caller, ctx: ctx, isStream: calledAt.IsZero(), nodeTimeout: math.MaxInt64}
	if deadline, ok := ctx.Deadline(); ok && len(c.urls) > 1 {
		o.nodeTimeout = time.Until(deadline) / 2
	} else if !ok && !o.isStream {
		o.giveUp = time.AfterFunc(retryTimeout-time.Since(calledAt), func() { cancel(context.DeadlineExceeded) })
		defer o.giveUp.Stop()
	}

	for {
		failure := o.attempt(send)
		if failure == nil {
			return nil
		}
		if err := o.recover(failure); err != nil {
			return err
		}
	}
}

// attempt gets a token, a permit and a node, and then calls send.
func (o *operation) attempt(send func(*operation) *Error) (failure *Error) {
	if o.interruption() != nil {
		return o.timeout()
	}
	if o.token, failure = o.tokens.get(o.ctx, o.staleFetches); failure != nil {
		return failure
	}
	if !o.isStream {
		select {
		case o.permits <- struct{}{}:
			defer func() { <-o.permits }()
		case <-o.ctx.Done():
			return o.timeout()
		}
	}
	if !o.keepsURL {
		o.url = o.node.Load()
	}
	o.keepsURL, o.tokenAt = false, o.tokens.fetches.Load()
	return send(o)
}

// recover carries out the retry policy. It returns nil when the next attempt is due.
func (o *operation) recover(failure *Error) error {
	s := situation{o.requestBytes, o.hasMetBroker.Load(), failure.isAboutToken() && o.canRenew(failure), nil, o.rejections}
	next, failover := decide(failure, s)
	for ; next == probe; next, failover = decide(failure, s) {
		s.probes = append(s.probes, o.probe())
	}
	// An attempt that was cut short says less than the one before it.
	if err := o.interruption(); err != nil && o.failure != nil {
		return fmt.Errorf("%w: %w", err, o.failure)
	} else if err != nil {
		return err
	}
	if next == fail {
		return fmt.Errorf("%w: %w", ErrRejected, failure)
	}

	o.failure = failure
	if s.newToken {
		o.renewToken()
	}
	if next == retry {
		o.rejections++
		if !slices.Equal(s.probes, []bool{true}) || failure.Status == 401 {
			o.rejections = 0
		}
		o.backOff(failure, failover)
	}
	return nil
}

// backOff chooses the node of the next attempt, and waits.
func (o *operation) backOff(failure *Error, failover bool) {
	host, wait := o.host(), backoff(o.failures)
	if failover {
		o.failOver()
	} else if failure.Code == codeEnded {
		o.url, o.keepsURL = o.nextURL(), true
	}
	// Retry-After doesn't concern another node, unless that has failed too.
	if !failover && !o.keepsURL || o.failures+1 >= len(o.urls) {
		wait = max(wait, failure.retryAfter)
	}
	if failure.Code == codeTimeout {
		wait = 0 // The timeout was wait enough.
		o.timeouts++
	} else if failure.Code == "publish-rate" && o.giveUp != nil {
		o.giveUp.Reset(wait + retryTimeout)
	}

	level := slog.LevelWarn
	if o.failures == 0 {
		level = slog.LevelDebug // A single failure is routine: a node is restarted, or a token expires.
	}
	cmp.Or(o.config.Logger, slog.Default()).Log(o.ctx, level, "repl: retrying", "host", host, "error", failure, "wait", wait)
	o.failures, o.renewals = o.failures+1, 0
	sleep(o.ctx, wait)
}

// failOver moves the client to the next node, unless another operation has done so.
func (o *operation) failOver()      { o.node.CompareAndSwap(o.url, o.nextURL()) }
func (o *operation) nextURL() int64 { return (o.url + 1) % int64(len(o.urls)) }
func (o *operation) host() string   { return o.urls[o.url].Host }

func (o *operation) canRenew(failure *Error) bool {
	if failure.Code != "invalid-token" {
		return o.config.Token != nil && o.renewals == 0 && (o.isStream || !o.tokens.isThrottled(o.tokenAt))
	}
	// The second token may have waited in the client's cache. Expiry has no code of its own.
	isInGrace := o.isStream && strings.Contains(failure.Detail, "has expired") && time.Since(o.firstRenewalAt) < expiryGrace
	return o.config.Token != nil && (o.renewals < 2 || isInGrace)
}

// renewToken makes the next attempt use a token with all permissions that were granted before the latest one.
func (o *operation) renewToken() {
	if o.renewals == 0 {
		o.firstRenewalAt = time.Now()
	}
	o.renewals, o.staleFetches = o.renewals+1, o.tokenAt
}

// interruption returns why the operation must end, or nil. Close counts at once, although it cancels ctx a moment later.
// The cause of the caller's context is left out: in an errgroup it is another call's error, such as a rejection.
func (o *operation) interruption() error {
	cause := context.Cause(o.ctx) // Read first, since the caller's context ends first.
	return cmp.Or(context.Cause(o.lifetime), o.caller.Err(), cause)
}

func sleep(ctx context.Context, duration time.Duration) {
	select {
	case <-time.After(duration):
	case <-ctx.Done():
	}
}

// elapsed is time.Since on the clock that has advanced more: the monotonic one stops while the machine is suspended.
func elapsed(since time.Time) time.Duration {
	return max(time.Since(since), time.Since(since.Round(0)))
}
