package repl

import (
	"context"
	"time"
)

// retryTimeout limits a call whose context has no deadline.
const retryTimeout = 30 * time.Second

// A scope is the time that an operation has: until its caller's context ends, the client is closed, or it gives up.
type scope struct {
	ctx    context.Context // Ends for any of these reasons.
	cancel context.CancelCauseFunc

	caller       context.Context
	lifetime     context.Context // The client's.
	stopWatching func() bool     // Detaches ctx from lifetime.

	giveUp *time.Timer // Nil unless the retry timeout applies.
}

// newScope returns a scope, which the caller must release.
func newScope(caller, lifetime context.Context) *scope {
	ctx, cancel := context.WithCancelCause(caller)
	return &scope{
		ctx:          ctx,
		cancel:       cancel,
		caller:       caller,
		lifetime:     lifetime,
		stopWatching: context.AfterFunc(lifetime, func() { cancel(ErrClosed) }),
	}
}

// startRetryTimeout ends the scope at retryTimeout after calledAt.
func (s *scope) startRetryTimeout(calledAt time.Time) {
	left := retryTimeout - time.Since(calledAt)
	s.giveUp = time.AfterFunc(left, func() { s.cancel(context.DeadlineExceeded) })
}

// restartRetryTimeout lets the retry timeout, if any, begin again after the wait.
func (s *scope) restartRetryTimeout(wait time.Duration) {
	if s.giveUp != nil {
		s.giveUp.Reset(wait + retryTimeout)
	}
}

// err returns why the operation must end, or nil.
func (s *scope) err() error {
	// The cause is read first. If it comes from the caller's context, that context has then ended too.
	cause := context.Cause(s.ctx)

	// Close counts at once, although it cancels ctx a moment later.
	if err := context.Cause(s.lifetime); err != nil {
		return err
	}

	// The cause of the caller's context is left out: in an errgroup it is another call's error, such as a rejection.
	if err := s.caller.Err(); err != nil {
		return err
	}
	return cause
}

func (s *scope) release() {
	if s.giveUp != nil {
		s.giveUp.Stop()
	}
	s.stopWatching()
	s.cancel(nil)
}
