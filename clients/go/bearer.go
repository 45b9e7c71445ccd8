package repl

import (
	"cmp"
	"context"
	"errors"
	"regexp"
	"strings"
	"sync/atomic"
	"time"
)

// Config.Token is called at most once in fetchInterval, after a burst of fetchBurst calls.
const fetchInterval, fetchBurst = time.Second, 4

var (
	// With --auth-url, a token is any word of printable ASCII. An error page begins like HTML or JSON.
	tokenForm = regexp.MustCompile(`^[^<{\["[:^graph:]][[:graph:]]*$`)
	jwtForm   = regexp.MustCompile(`^eyJ[\w-]*\.[\w-]+\.[\w-]*$`)
)

// A tokenCache calls Config.Token for all operations of a client: one call at a time, and at a bounded rate.
type tokenCache struct {
	source    func(context.Context) (string, error)
	timeout   time.Duration
	fetchLock chan struct{} // A lock for fetching, which guards failures.
	fetches   atomic.Int64  // How many have begun.
	latest    atomic.Pointer[fetched]
	failures  int
}

// fetched is the state after a fetch. One that has failed keeps the token before it.
type fetched struct {
	token   string
	number  int64 // Which fetch has returned the token.
	failure *Error
	nextAt  time.Time // The earliest time for another fetch.
}

// get returns a token from a fetch after the first staleFetches.
func (t *tokenCache) get(ctx context.Context, staleFetches int64) (string, *Error) {
	if latest := t.load(); t.source == nil || latest.number > staleFetches {
		return latest.token, nil
	}
	select {
	case t.fetchLock <- struct{}{}:
		defer func() { <-t.fetchLock }()
	case <-ctx.Done():
		return "", &Error{Code: codeNoToken, Detail: "Config.Token did not answer in time"}
	}

	latest := t.load()
	if latest.number > staleFetches {
		return latest.token, nil
	}
	if latest.failure != nil && time.Now().Before(latest.nextAt) {
		return "", latest.failure
	}
	sleep(ctx, time.Until(latest.nextAt))
	t.fetch(ctx, &latest)
	t.latest.Store(&latest)
	return latest.token, latest.failure
}

func (t *tokenCache) fetch(caller context.Context, state *fetched) {
	// The token serves all callers, so it must not depend on the values of this one's context.
	ctx, cancel := context.WithTimeout(context.Background(), doubled(t.timeout, t.failures, 3*t.timeout))
	defer cancel()
	defer context.AfterFunc(caller, cancel)()
	number := t.fetches.Add(1)
	token, err := t.source(ctx)

	// Once the function has returned a JWT, any other text is probably an error message.
	token = strings.TrimSpace(token)
	if err == nil && (!tokenForm.MatchString(token) || jwtForm.MatchString(state.token) && !jwtForm.MatchString(token)) {
		err = errors.New("it has returned what can't be a token, such as nothing or an error page")
	}
	if err == nil {
		wait := max(time.Until(state.nextAt), (1-fetchBurst)*fetchInterval) + fetchInterval
		*state, t.failures = fetched{token, number, nil, time.Now().Add(wait)}, 0
		return
	}
	state.failure = &Error{Code: codeNoToken, Detail: "Config.Token has failed: " + err.Error(), cause: err}
	if caller.Err() == nil { // A caller that has left doesn't delay the others.
		state.nextAt, t.failures = time.Now().Add(backoff(t.failures)), t.failures+1
	}
}

// isThrottled reports whether get would wait for the rate limit.
func (t *tokenCache) isThrottled(staleFetches int64) bool {
	latest := t.load()
	return latest.number <= staleFetches && latest.failure == nil && time.Now().Before(latest.nextAt)
}

func (t *tokenCache) load() fetched { return *cmp.Or(t.latest.Load(), &fetched{}) }
