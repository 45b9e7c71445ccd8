package repl

import (
	"context"
	"errors"
	"regexp"
	"strings"
	"sync/atomic"
	"time"
)

// Config.Token is called at most once in fetchInterval, after a burst of fetchBurst calls.
const (
	fetchInterval = time.Second
	fetchBurst    = 4
)

var (
	// With --auth-url, a token is any word of printable ASCII. An error page begins like HTML or JSON.
	tokenForm = regexp.MustCompile(`^[^<{\["[:^graph:]][[:graph:]]*$`)
	jwtForm   = regexp.MustCompile(`^eyJ[\w-]*\.[\w-]+\.[\w-]*$`)

	errNotAToken = errors.New("it has returned what can't be a token, such as nothing or an error page")
)

// A tokenCache calls Config.Token for all operations of a client: one call at a time, and at a bounded rate.
//
// Each call is a fetch, and fetches are numbered from 1. An operation whose token was rejected asks for a token from a
// fetch that began after its request, since only that is sure to have every permission that was granted before.
type tokenCache struct {
	source  func(context.Context) (string, error) // Nil if the client sends no token.
	timeout time.Duration

	fetchLock    semaphore // Held during a fetch, and to replace state.
	fetchesBegun atomic.Int64
	state        atomic.Pointer[tokenState]
}

// A tokenState is what the fetches so far have left. It is replaced as a whole, so that reading it needs no lock.
type tokenState struct {
	token       string // From the last fetch that has succeeded.
	fetchNumber int64  // The number of that fetch.

	err         error     // Why the latest fetch has failed, or nil.
	failures    int       // How many fetches in a row have failed.
	nextFetchAt time.Time // The end of the rate limit's wait or, after a failure, of the backoff.
}

func newTokenCache(source func(context.Context) (string, error), timeout time.Duration) *tokenCache {
	t := &tokenCache{
		source:    source,
		timeout:   timeout,
		fetchLock: newSemaphore(1),
	}
	t.state.Store(&tokenState{})
	return t
}

// get returns a token from a fetch after the first staleFetches, or "" if the client has no source of tokens.
func (t *tokenCache) get(ctx context.Context, staleFetches int64) (string, error) {
	if t.source == nil {
		return "", nil
	}
	if state := t.state.Load(); state.fetchNumber > staleFetches {
		return state.token, nil
	}

	if err := t.fetchLock.acquire(ctx); err != nil {
		return "", err
	}
	defer t.fetchLock.release()

	// Another operation may have fetched a token, or failed to, while this one waited for the lock.
	state := t.state.Load()
	if state.fetchNumber > staleFetches {
		return state.token, nil
	}
	if state.err != nil && time.Now().Before(state.nextFetchAt) {
		return "", state.err
	}

	sleep(ctx, time.Until(state.nextFetchAt))
	state = t.fetch(ctx, state)
	t.state.Store(state)
	if state.err != nil {
		return "", state.err
	}
	return state.token, nil
}

// isThrottled reports whether get would wait for the rate limit.
func (t *tokenCache) isThrottled(staleFetches int64) bool {
	state := t.state.Load()
	needsFetch := state.fetchNumber <= staleFetches
	return needsFetch && state.err == nil && time.Now().Before(state.nextFetchAt)
}

// fetch calls the source once, and returns the state that follows previous.
func (t *tokenCache) fetch(caller context.Context, previous *tokenState) *tokenState {
	// The token serves all callers, so it must not depend on the values of this one's context.
	timeout := doubled(t.timeout, previous.failures, timeoutFactorMax*t.timeout)
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	stopWatching := context.AfterFunc(caller, cancel)
	defer stopWatching()

	number := t.fetchesBegun.Add(1)
	text, err := t.source(ctx)
	if err != nil {
		return previous.afterFailure(caller, err)
	}

	token := strings.TrimSpace(text)
	if !isPlausibleToken(token, previous.token) {
		return previous.afterFailure(caller, errNotAToken)
	}
	return previous.afterSuccess(token, number)
}

// afterSuccess returns the state with a new token.
func (s *tokenState) afterSuccess(token string, fetchNumber int64) *tokenState {
	// Each fetch moves nextFetchAt on by one interval. Time without fetches is a credit, up to that of one burst.
	const creditMax = (fetchBurst - 1) * fetchInterval
	wait := max(time.Until(s.nextFetchAt), -creditMax) + fetchInterval

	return &tokenState{
		token:       token,
		fetchNumber: fetchNumber,
		nextFetchAt: time.Now().Add(wait),
	}
}

// afterFailure returns the state after a failed fetch, which keeps the token.
func (s *tokenState) afterFailure(caller context.Context, cause error) *tokenState {
	next := *s
	next.err = &Error{
		Code:   codeTokenFailed,
		Detail: "Config.Token has failed: " + cause.Error(),
		cause:  cause,
	}

	// A caller that has left has cancelled the fetch, which is no reason to delay the others.
	if caller.Err() == nil {
		next.nextFetchAt = time.Now().Add(backoff(s.failures))
		next.failures++
	}
	return &next
}

// isPlausibleToken tells a token from an error message. Once the source has returned a JWT, only JWTs count.
func isPlausibleToken(token, previous string) bool {
	if jwtForm.MatchString(previous) {
		return jwtForm.MatchString(token)
	}
	return tokenForm.MatchString(token)
}
