package access

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tercet.dev/tercet/internal/errs"
)

func TestLeaseIsRenewedOnlyWhileUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var loads atomic.Int32
		l := NewLease(func(context.Context) error {
			time.Sleep(time.Millisecond)
			loads.Add(1)
			return nil
		})
		for i := range 100 {
			if covered := l.Use(time.Now()); covered != (i > 0) {
				t.Errorf("request %d: covered is %t", i, covered)
			}
			time.Sleep(MaxAge / 10)
		}
		time.Sleep(time.Hour)
		if loads.Load() != 20 || l.Covers(time.Now()) {
			t.Errorf("%d loads, want 20 and an expired lease", loads.Load())
		}
	})
}

func TestDelayedResponseDoesNotCoverLaterRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		responses := make(chan error)
		l := NewLease(func(context.Context) error { return <-responses })
		l.Use(time.Now())
		time.Sleep(MaxAge)
		var waiters sync.WaitGroup
		for range 3 {
			waiters.Go(func() {
				if err := l.Await(t.Context(), time.Now()); errs.CodeOf(err) != errs.Draining {
					t.Errorf("got %v, want the second load's error", err)
				}
			})
		}
		synctest.Wait()
		responses <- nil
		responses <- errs.Of(errs.Draining)
		waiters.Wait()
	})
}

func TestRenewalOutlastsAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		healed := time.After(time.Minute - time.Second)
		var up bool
		l := NewLease(func(ctx context.Context) error {
			if !up {
				select {
				case <-healed:
					up = true
				case <-ctx.Done():
				}
			}
			return ctx.Err()
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute-2*time.Second)
		defer cancel()
		if err := l.Await(ctx, time.Now()); errs.CodeOf(err) != errs.NoLeader {
			t.Errorf("during the outage: %v", err)
		}
		login := time.Now()
		l.Use(login)
		time.Sleep(time.Hour)
		if !l.Covers(login) {
			t.Error("a login during the outage is still unconfirmed")
		}
	})
}

func TestCheckRunsUntilItHasPassed(t *testing.T) {
	calls := 0
	ctx := Defer(t.Context(), func(context.Context) error {
		calls++
		if calls != 2 {
			return errs.Of(errs.Unauthorized)
		}
		return nil
	})
	for i, want := range []errs.Code{errs.Unauthorized, errs.OK, errs.OK} {
		if err := Check(ctx); errs.CodeOf(err) != want {
			t.Errorf("check %d: %v", i, err)
		}
	}
}
