package bench

import (
	"cmp"
	"context"
	"strconv"
	"sync"
	"time"

	"tercet.dev/tercet/internal/syncutil"
)

// CounterReport is the result of CountThroughKill.
type CounterReport struct {
	// Acknowledged and Errors count the replies to INCR, and broken connections as errors.
	Acknowledged int64 `json:"acknowledged"`
	Errors       int64 `json:"errors"`
	// Lost counts the acknowledged increments that the counters lack, and Repeated those beyond all that were sent.
	Lost     int64 `json:"lost"`
	Repeated int64 `json:"repeated"`
	// Pause is the longest time that one command took.
	Pause time.Duration `json:"pause"`
}

// CountThroughKill has each client increment a counter of its own at one address, such as a connector's. It kills the
// leader after a third of the duration. The caller must restart nodes that exit.
func CountThroughKill(ctx context.Context, s *Subject, addr string, clients int, duration time.Duration) (*CounterReport, error) {
	cluster, err := s.waitInSync(ctx)
	if err != nil {
		return nil, err
	}
	driver := &RESPDriver{Addrs: []string{addr}, Timeout: leaderTimeout}
	end := time.Now().Add(duration)
	reports, failures := make([]CounterReport, clients), make([]error, clients+1)
	var counting sync.WaitGroup
	for i := range reports {
		counting.Go(func() { failures[i] = reports[i].count(ctx, newRESPConn(driver, i), "counter:"+strconv.Itoa(i), end) })
	}
	if syncutil.Sleep(ctx, duration/3) {
		failures[clients] = inject(ctx, s, FaultDone{Kind: FaultKill, Victims: []string{cluster.Leader}}, s.Pids(), nil)
	}
	counting.Wait()
	sum := new(CounterReport)
	for _, r := range reports {
		sum.Acknowledged, sum.Errors = sum.Acknowledged+r.Acknowledged, sum.Errors+r.Errors
		sum.Lost, sum.Repeated, sum.Pause = sum.Lost+r.Lost, sum.Repeated+r.Repeated, max(sum.Pause, r.Pause)
	}
	if err := cmp.Or(failures...); err != nil {
		return nil, err
	}
	_, err = s.waitInSync(ctx)
	return sum, err
}

func (r *CounterReport) count(ctx context.Context, c *respConn, key string, end time.Time) error {
	defer c.Close()
	var value int64
	add := func(n string) error {
		return c.do(ctx, appendCommand(nil, "INCRBY", key, n), 1, func(_ int, v respValue) error {
			value = v.n
			return nil
		})
	}
	for ctx.Err() == nil && time.Now().Before(end) {
		began := time.Now()
		if add("1") == nil {
			r.Acknowledged++
		} else {
			r.Errors++
		}
		r.Pause = max(r.Pause, time.Since(began))
	}
	err := add("0")
	r.Lost, r.Repeated = max(0, r.Acknowledged-value), max(0, value-r.Acknowledged-r.Errors)
	return err
}
