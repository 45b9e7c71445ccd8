package repl

import "context"

// A semaphore has a fixed number of permits. Unlike with a sync.Mutex, the wait for one can be cancelled.
type semaphore chan struct{}

func newSemaphore(permits int) semaphore {
	return make(semaphore, permits)
}

// acquire takes a permit, unless ctx ends first.
func (s semaphore) acquire(ctx context.Context) error {
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s semaphore) release() {
	<-s
}
